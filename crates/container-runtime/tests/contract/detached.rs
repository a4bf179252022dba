//! Tests of commands that outlive their caller.

use std::fs;
use std::time::Duration;

use container_runtime::{ContainerId, ContainerRuntime, ExecSpec};
use tokio::time::timeout;

use crate::fixture::Host;
use crate::real::{exec_output, pod};
use crate::suite::Pod;

/// A command that writes more than the FIFOs hold. Without a terminal, it first waits for the end of its input.
fn migration(tty: bool) -> ExecSpec {
    let script = format!("test -t 0 || cat; seq 100000 && seq 100000 >&2 && echo done > /dev/shm/{tty}");
    ExecSpec { command: vec!["/bin/sh".into(), "-c".into(), script], tty, stdin: true, outlives_caller: true }
}

async fn assert_migrations_finish(host: &Host, pod: &Pod, id: &ContainerId) {
    let deleted = async {
        while fs::read_dir(host.dir().join("pods/exec")).expect("lists").next().is_some() {
            // awaited: the clean-up after commands that have no caller to notify.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), deleted).await.expect("the commands end");

    assert_eq!(exec_output(pod, id, "cat /dev/shm/true /dev/shm/false").await, "done\ndone\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_finishes_after_its_caller_leaves() {
    let host = Host::start().await;
    let pod = pod(&host, "left").await;
    let id = pod.run(&pod.spec("app", &["/bin/sleep", "600"])).await;

    for tty in [false, true] {
        drop(pod.runtime.exec(&id, &migration(tty)).await.expect("runs"));
    }

    assert_migrations_finish(&host, &pod, &id).await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_finishes_after_a_restart_of_the_node_process() {
    let host = Host::start().await;
    let pod = pod(&host, "restarted").await;
    let id = pod.run(&pod.spec("app", &["/bin/sleep", "600"])).await;

    let earlier_process = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = runtime.block_on(host.connect());
        drop([false, true].map(|tty| runtime.block_on(client.exec(&id, &migration(tty))).expect("runs")));
    };
    std::thread::scope(|scope| scope.spawn(earlier_process).join()).expect("no panic");

    host.connect().await.collect_leaks().await.expect("collects");
    assert_migrations_finish(&host, &pod, &id).await;
    host.stop().await;
}
