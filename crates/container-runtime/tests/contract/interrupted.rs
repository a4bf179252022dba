//! Tests of calls that end early, because their future is dropped or their process dies.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use container_runtime::log::{LogWatcher, ReadOptions};
use container_runtime::{ContainerId, ContainerRuntime, ContainerSpec, RuntimeError};
use tokio::time::timeout;

use crate::fixture::{Host, shims};
use crate::real::{exec_output, pod, read_all, with_log};
use crate::suite::{Pod, exit};

/// Waits until `count` shims are running.
async fn assert_shims(host: &Host, count: usize) {
    let exited = async {
        while shims(host.dir()).len() != count {
            // awaited: the exit of processes that are not our children.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(Duration::from_secs(20), exited).await.is_ok(), "expected {count}: {:?}", shims(host.dir()));
}

/// Starts a container from a client that dies after `lifetime`, with all its tasks and connections.
fn start_and_die(host: &Host, id: &ContainerId, lifetime: Duration) {
    let client = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let _ = runtime.block_on(async { timeout(lifetime, host.connect().await.start(id)).await });
    };

    std::thread::scope(|scope| scope.spawn(client).join()).expect("no panic");
}

/// Starts a shim that containerd does not know, as a cancelled task creation can.
fn leak_shim(host: &Host, namespace: &str) {
    let bundle = tempfile::tempdir_in(host.dir()).expect("a directory").keep();
    fs::write(bundle.join("config.json"), "{}").expect("writes");
    fs::write(bundle.join("log"), "").expect("writes");

    let mut shim = Command::new("containerd-shim-runc-v2");
    shim.args(["-namespace", namespace, "-id", "leaked", "-address"]).arg(host.socket()).arg("start");
    shim.env("TTRPC_ADDRESS", host.dir().join("c.sock.ttrpc")).current_dir(bundle);
    assert!(shim.output().expect("runs").status.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_that_is_removed_while_it_starts_leaves_nothing() {
    let host = Host::start().await;
    let runtime = pod(&host, "first").await.runtime;

    for round in 0..30 {
        let pod = Pod::new(&runtime, &format!("removed-{round}")).await;
        // Each round is cancelled at a later point.
        let _ = timeout(Duration::from_millis(4 * round), pod.run(&pod.spec("c", &["/bin/sleep", "60"]))).await;
        pod.end().await;
    }

    assert_shims(&host, 0).await;
    assert_eq!(runtime.containers().await.expect("lists"), []);
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collection_removes_only_what_has_leaked() {
    let host = Host::start().await;
    let pod = pod(&host, "collected").await;

    // The shim of this pod is named after a container that no longer exists.
    let first = pod.run(&pod.spec("first", &["/bin/sleep", "600"])).await;
    let second = pod.run(&pod.spec("second", &["/bin/sleep", "600"])).await;
    pod.runtime.remove(&first).await.expect("removes");

    leak_shim(&host, &format!("mesh-test-{}", std::process::id()));
    leak_shim(&host, "another-node");
    let orphans = ["pods/io/orphan", "pods/sandboxes/orphan"].map(|dir| host.dir().join(dir));
    orphans.iter().try_for_each(fs::create_dir).expect("creates");
    assert_shims(&host, 3).await;

    host.connect().await.collect_leaks().await.expect("collects");

    assert_shims(&host, 2).await;
    assert!(!orphans.iter().any(|dir| dir.exists()));
    assert_eq!(exec_output(&pod, &second, "echo alive").await, "alive\n");
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_and_concurrent_stops_leave_no_shim() {
    let host = Host::start().await;
    let pod = pod(&host, "cancelled").await;

    for round in 0..40 {
        let id = pod.run(&pod.spec(&format!("c{round}"), &["/bin/sleep", "60"])).await;
        let stop = || timeout(Duration::from_millis(4 * round), pod.runtime.stop(&id, Duration::ZERO));
        // Each round is cancelled at a later point. Only the final removal has to succeed.
        let _ = tokio::join!(stop(), stop());
        pod.runtime.remove(&id).await.expect("removes");
    }

    pod.end().await;
    assert_shims(&host, 0).await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_or_its_replacement_runs_after_a_cancelled_start() {
    const ROUNDS: u32 = 8;
    let host = Host::start().await;
    let watcher = LogWatcher::new().expect("inotify");
    let pod = pod(&host, "restarted").await;

    let create = async |name: &str, attempt: u32| {
        let spec = with_log(&host, ContainerSpec { attempt, ..pod.spec(name, &["/bin/sh", "-c", "echo ran; exit 3"]) });
        (pod.runtime.create(&spec).await.expect("creates"), spec.log_path.expect("a log"))
    };

    let mut duration = Duration::MAX;
    for name in ["cold", "warm"] {
        let (id, _) = create(name, 0).await;
        let began = Instant::now();
        pod.runtime.start(&id).await.expect("starts");
        duration = duration.min(began.elapsed());
        exit(&pod.runtime, &id).await;
    }

    for round in 1..=ROUNDS {
        let name = format!("c{round}");
        let (mut id, mut log) = create(&name, 0).await;

        // Each round is cancelled at a later point. A client that shares no state with the first one continues.
        start_and_die(&host, &id, duration * round / ROUNDS);
        let second = host.connect().await.start(&id).await;
        if matches!(second, Err(RuntimeError::Interrupted(_))) {
            (id, log) = create(&name, 1).await;
            pod.runtime.start(&id).await.expect("the replacement starts");
        }

        assert_eq!(exit(&pod.runtime, &id).await.code, Some(3), "round {round}: {second:?}");
        assert_eq!(read_all(&log, ReadOptions::default(), &watcher).await, "ran\n", "round {round}");
    }

    pod.end().await;

    // A shim is spared while it has a child, and containerd may still be undoing the last start.
    let collect = async {
        loop {
            host.connect().await.collect_leaks().await.expect("collects");
        }
    };
    tokio::select! {
        () = assert_shims(&host, 0) => {}
        () = collect => {}
    }
    host.stop().await;
}

/// A reboot leaves the old sandbox, which is removed once its last container has been pruned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_another_sandbox_of_a_pod_spares_its_containers() {
    let host = Host::start().await;
    let pod = pod(&host, "rebooted").await;

    let mut spec = crate::suite::sandbox_spec("rebooted");
    spec.attempt += 1;
    let other = pod.runtime.run_sandbox(&spec).await.expect("creates a sandbox");

    let id = pod.run(&pod.spec("app", &["/bin/sleep", "600"])).await;
    pod.runtime.remove_sandbox(&other).await.expect("removes");
    assert_eq!(exec_output(&pod, &id, "echo alive").await, "alive\n");

    let runtime = pod.runtime.clone();
    pod.end().await;
    assert!(runtime.usage(vec![spec.cgroup_parent]).await.expect("responds").is_empty(), "the cgroup is left");
    host.stop().await;
}
