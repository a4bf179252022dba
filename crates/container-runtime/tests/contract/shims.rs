//! Tests of shims that need a sandbox container, like gVisor's and Kata's. The runc shim under another name stands in
//! for them.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::log::log_path;
use container_runtime::{ContainerRuntime, ContainerSpec, SandboxSpec};

use crate::fixture::{Host, find};
use crate::image;
use crate::real::exec_output;
use crate::suite::{Pod, exit, sandbox_spec};

const NAMED: &str =
    "[plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.boxed]\nruntime_type = \"io.containerd.boxed.v1\"\n";

async fn pod(host: &Host, shared_pid: bool) -> Pod {
    let bin = host.dir().join("bin");
    fs::create_dir_all(&bin).expect("a directory");
    // The symlink may exist from an earlier call.
    let _ = symlink(
        find("containerd-shim-runc-v2").expect("containerd ships the runc shim"),
        bin.join("containerd-shim-boxed-v1"),
    );

    let config = host.dir().join("config.toml");
    let existing = fs::read_to_string(&config).expect("reads");
    if !existing.contains(NAMED) {
        fs::write(&config, existing + NAMED).expect("writes");
    }

    let client = host.connect().await;
    client.import(&image::write(host.dir())).await.expect("imports");

    let mut spec = SandboxSpec { handler: "boxed".into(), ..sandbox_spec(&format!("boxed-{shared_pid}")) };
    spec.namespaces.shared_pid = shared_pid;
    let sandbox = client.run_sandbox(&spec).await.expect("a sandbox");
    assert_eq!(client.run_sandbox(&spec).await.expect("the same sandbox"), sandbox);
    Pod { runtime: Arc::new(client), sandbox }
}

fn logged(host: &Host, pod: &Pod, name: &str, script: &str) -> ContainerSpec {
    let path = log_path(&host.dir().join("logs"), &sandbox_spec("boxed").pod, name, 0);
    ContainerSpec { log_path: Some(path), ..pod.spec(name, &["/bin/sh", "-c", script]) }
}

/// Waits until the log contains `text`.
async fn has_logged(path: &Path, text: &str) {
    while !fs::read_to_string(path).unwrap_or_default().contains(text) {
        // awaited: the log file, because the logger sends no notification.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shim_gets_a_sandbox_container() {
    let host = Host::start().await;
    for shared_pid in [false, true] {
        let pod = pod(&host, shared_pid).await;
        let spec = logged(&host, &pod, "short", "echo out; echo err >&2; exit 3");
        let short = pod.run(&spec).await;
        assert_eq!(exit(&pod.runtime, &short).await.code, Some(3));

        let log = spec.log_path.expect("a log");
        has_logged(&log, "stdout F out").await;
        has_logged(&log, "stderr F err").await;

        let terminal = ContainerSpec { tty: true, ..logged(&host, &pod, "terminal", "tty; sleep 60") };
        let long = pod.run(&terminal).await;
        has_logged(&terminal.log_path.expect("a log"), "stdout F /dev/").await;
        let seen = exec_output(&pod, &long, "cat /proc/1/cmdline").await;
        assert_eq!(seen.starts_with("/pause"), shared_pid, "{seen}");

        // Another client finds the sandbox. It stops being ready when its init process, which stands in for the sandbox
        // kernel, exits.
        let observer = host.connect().await;
        let is_ready = async || {
            let all = observer.sandboxes().await.expect("lists");
            all.iter().any(|sandbox| sandbox.id == pod.sandbox && sandbox.ready)
        };

        assert!(is_ready().await);
        observer.stop_sandbox(&pod.sandbox).await.expect("stops");
        assert!(!is_ready().await);
        pod.end().await;
    }
    host.stop().await;
}
