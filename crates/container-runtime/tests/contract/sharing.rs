//! Tests of the processes that containers share: a pod's shim and the node's logger.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::log::{LogWatcher, ReadOptions};
use container_runtime::{ContainerId, ContainerRuntime, ContainerSpec, ContainerState, RuntimeError};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Pid;

use crate::fixture::{Host, START_POLL, START_TIMEOUT};
use crate::real::{exec_output, pod, read_all, with_log};
use crate::suite::{Pod, exit};

const SLEEP: &[&str] = &["/bin/sleep", "600"];

/// Once `/go` exists, prints more than the pipes hold.
const PRINT: &[&str] = &["/bin/sh", "-c", "until [ -e /go ]; do usleep 10000; done; seq 100000"];

/// Returns a field of `/proc/PID/status`.
fn process_status(pid: impl std::fmt::Display, field: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| Some(line.strip_prefix(field)?.trim().to_owned()))
}

async fn shim_of(pod: &Pod, id: &ContainerId) -> String {
    let all = pod.runtime.containers().await.expect("lists");
    let state = all.into_iter().find(|container| container.id == *id).expect("is listed").state;
    let ContainerState::Running { pid, .. } = state else { panic!("{id} is {state:?}") };
    process_status(pid, "PPid:").expect("the process has a parent")
}

/// Returns the process that serves a container's attach socket.
fn logger_of(host: &Host, id: &ContainerId) -> Pid {
    let socket = UnixStream::connect(host.dir().join("pods/io").join(&id.as_str()[..16]).join("out"));
    Pid::from_raw(getsockopt(&socket.expect("connects"), sockopt::PeerCredentials).expect("has a peer").pid())
}

async fn wait_for_exit(pid: Pid) {
    let exited = async {
        while process_status(pid, "State:").is_some() {
            // awaited: the exit of a process that another thread reaps.
            tokio::time::sleep(START_POLL).await;
        }
    };
    tokio::time::timeout(START_TIMEOUT, exited).await.expect("the process exits");
}

async fn log_text(path: Option<&Path>) -> String {
    read_all(path.expect("a log"), ReadOptions::default(), &LogWatcher::new().expect("inotify")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_of_a_pod_share_a_shim_that_outlives_the_first() {
    let host = Host::start().await;
    let pod = pod(&host, "shim").await;
    let other_pod = Pod::new(&pod.runtime, "other").await;

    let first = pod.run(&pod.spec("first", SLEEP)).await;
    let second = pod.run(&pod.spec("second", SLEEP)).await;
    let shim = shim_of(&pod, &first).await;
    assert_ne!(shim_of(&pod, &other_pod.run(&other_pod.spec("first", SLEEP)).await).await, shim);

    pod.runtime.remove(&first).await.expect("removes");
    let broken = pod.runtime.create(&pod.spec("broken", &["/missing"])).await.expect("creates");
    assert!(matches!(pod.runtime.start(&broken).await, Err(RuntimeError::Start { .. })));

    let third = pod.run(&pod.spec("third", SLEEP)).await;
    for id in [&second, &third] {
        assert_eq!(shim_of(&pod, id).await, shim);
        assert_eq!(exec_output(&pod, id, "echo alive").await, "alive\n");
    }

    assert_eq!(
        exit(&pod.runtime, &pod.run(&pod.spec("short", &["/bin/sh", "-c", "exit 4"])).await).await.code,
        Some(4)
    );
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_starts_while_the_last_other_one_stops() {
    let host = Host::start().await;
    let pod = pod(&host, "relay").await;

    let mut last = pod.run(&pod.spec("c", SLEEP)).await;
    for attempt in 1..12 {
        let spec = ContainerSpec { attempt, ..pod.spec("c", SLEEP) };
        let (stopped, next) = tokio::join!(pod.runtime.stop(&last, Duration::ZERO), pod.run(&spec));
        stopped.expect("stops");
        assert_eq!(exec_output(&pod, &next, "echo alive").await, "alive\n");
        last = next;
    }

    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_logger_is_replaced_without_losing_output() {
    let host = Host::start().await;
    let pod = pod(&host, "killed").await;
    let specs = ["a", "b"].map(|name| with_log(&host, pod.spec(name, PRINT)));
    let ids = [pod.run(&specs[0]).await, pod.run(&specs[1]).await];

    let expected: Vec<String> = (1..=100_000).map(|number: u32| number.to_string()).collect();
    assert_eq!(logger_of(&host, &ids[0]), logger_of(&host, &ids[1]));

    let mut client = Some(pod);
    // The first logger dies while its client runs, and the second while there is no client.
    for (spec, id) in specs.iter().zip(&ids) {
        let logger = logger_of(&host, id);
        kill(logger, Signal::SIGKILL).expect("kills");
        wait_for_exit(logger).await;

        let runtime: Arc<dyn ContainerRuntime> = match client.take() {
            Some(pod) => pod.runtime,
            None => Arc::new(host.connect().await),
        };
        let pod = Pod { runtime, sandbox: spec.sandbox.clone() };
        exec_output(&pod, id, "> /go").await;
        assert_eq!(exit(&pod.runtime, id).await.code, Some(0));
        assert!(log_text(spec.log_path.as_deref()).await.lines().eq(&expected));
    }

    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logger_survives_failed_starts_and_exits_when_unused() {
    let host = Host::start().await;
    let pod = pod(&host, "unused").await;
    let logger = logger_of(&host, &pod.run(&with_log(&host, pod.spec("good", SLEEP))).await);

    let no_log = ContainerSpec { log_path: Some(host.dir().join("config.toml/0.log")), ..pod.spec("no-log", SLEEP) };
    let no_program = with_log(&host, pod.spec("no-program", &["/missing"]));
    for (spec, cause) in [(no_log, "config.toml/0.log"), (no_program, "/missing")] {
        let id = pod.runtime.create(&spec).await.expect("creates");
        let error = format!("{:?}", pod.runtime.start(&id).await.expect_err("cannot start"));
        assert!(error.contains(cause), "{error}");
    }

    assert_eq!(logger_of(&host, &pod.run(&with_log(&host, pod.spec("later", SLEEP))).await), logger);

    pod.end().await;
    wait_for_exit(logger).await;
    host.stop().await;
}

#[tokio::test]
async fn logger_accepts_the_command_line_of_the_previous_release() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = r#"{"path":"./0.log","bytesMax":1000,"filesMax":2,"audience":"./out"}"#;
    let script = r#"echo hello | "$0" logger "$1" 3<&0 4</dev/null 5>&1"#;
    let mut shell = Command::new("sh");
    shell.current_dir(&dir).args(["-c", script, env!("CARGO_BIN_EXE_container-helper"), config]);

    assert_eq!(shell.output().expect("runs").stdout, [0], "it signals readiness");
    assert_eq!(log_text(Some(&dir.path().join("0.log"))).await, "hello\n");
}
