//! Tests that need real containers and processes: logs, limits and namespaces.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::log::{LogReader, LogWatcher, ReadOptions, log_path};
use container_runtime::{
    ContainerId, ContainerRuntime, ContainerSpec, ContainerState, ExecSpec, Resources, RuntimeError, SandboxSpec,
};
use tokio::io::AsyncReadExt;

use crate::fixture::Host;
use crate::image;
use crate::suite::{Pod, exit};

/// A script that prints 1 MiB per second for four seconds.
const CHATTY: &str =
    "i=0; while [ $i -lt 40 ]; do seq $((i*16384)) $((i*16384+16383)); usleep 100000; i=$((i+1)); done";
const CHATTY_LINES: usize = 40 * 16384;

pub(crate) async fn pod(host: &Host, name: &str) -> Pod {
    let client = host.connect().await;
    client.import(&image::write(host.dir())).await.expect("imports");
    let client: Arc<dyn ContainerRuntime> = Arc::new(client);
    Pod::new(&client, name).await
}

pub(crate) async fn read_all(path: &Path, options: ReadOptions, watcher: &LogWatcher) -> String {
    let mut reader = LogReader::open(path, options, watcher).await.expect("a log");
    let mut text = Vec::new();
    while let Some(part) = reader.next().await.expect("reads") {
        text.extend_from_slice(&part);
    }
    String::from_utf8(text).expect("text")
}

pub(crate) fn with_log(host: &Host, spec: ContainerSpec) -> ContainerSpec {
    let pod = crate::suite::sandbox_spec("logs").pod;
    let path = log_path(&host.dir().join("logs"), &pod, &spec.name, spec.attempt);
    ContainerSpec { log_path: Some(path), ..spec }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_log_line_is_lost_while_client_is_gone() {
    let host = Host::start().await;
    let pod = pod(&host, "chatty").await;
    let spec = with_log(&host, pod.spec("chatty", &["/bin/sh", "-c", CHATTY]));
    let id = pod.run(&spec).await;

    // No client is connected until the next one starts.
    drop(pod);
    // awaited: nothing; the test needs a period without a client.
    tokio::time::sleep(Duration::from_secs(2)).await;

    let client: Arc<dyn ContainerRuntime> = Arc::new(host.connect().await);
    let watcher = LogWatcher::new().expect("inotify");
    let path = spec.log_path.expect("a log");

    // A follower joins while the container prints, crosses rotations, and ends with it.
    let follow = ReadOptions { follow: true, ..ReadOptions::default() };
    let (text, ended) = tokio::join!(read_all(&path, follow, &watcher), exit(&client, &id));
    assert_eq!(ended.code, Some(0));
    assert_eq!(text.lines().count(), CHATTY_LINES);
    for (number, line) in text.lines().enumerate() {
        assert_eq!(line.parse::<usize>().ok(), Some(number));
    }

    let again = read_all(&path, ReadOptions::default(), &watcher).await;
    assert!(again == text);

    let tail = ReadOptions { tail: Some(2), timestamps: true, ..ReadOptions::default() };
    let tail = read_all(&path, tail, &watcher).await;
    assert!(tail.ends_with(&format!(" {}\n", CHATTY_LINES - 1)) && tail.lines().count() == 2, "{tail}");
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_share_pod_namespaces_with_own_limits() {
    let host = Host::start().await;
    let pod = pod(&host, "limits").await;
    let script = "hostname; id -u; id -g; id -G; echo $FROM_IMAGE $FROM_POD; echo err >&2; ls -d /dev/shm/*";
    let mut spec = with_log(&host, pod.spec("limits", &["/bin/sh", "-c", script]));
    spec.security.user = None;
    spec.env.0 = vec![("FROM_POD".into(), "too".into())];
    spec.resources = Resources {
        cpu_shares: Some(512),
        cpu_quota: Some(50_000),
        cpu_period: Some(100_000),
        memory_bytes_max: Some(64 << 20),
        pids_max: Some(16),
        huge_pages: Some(Default::default()),
        oom_score_adj: Some(-998),
    };

    let writer = pod.spec("writer", &["/bin/sh", "-c", "echo x > /dev/shm/shared; sleep 60"]);
    let writer = pod.run(&writer).await;
    let command = ["/bin/sh", "-c", "until cat /dev/shm/shared; do usleep 1000; done"].map(str::to_owned).to_vec();
    let waiting = ExecSpec { command, ..ExecSpec::default() };
    let mut output = pod.runtime.exec(&writer, &waiting).await.expect("runs");
    output.stdout.read_to_string(&mut String::new()).await.expect("reads");

    let id = pod.run(&spec).await;
    assert_eq!(exit(&pod.runtime, &id).await.code, Some(0));
    let watcher = LogWatcher::new().expect("inotify");
    let text =
        read_all(&spec.log_path.expect("a log"), ReadOptions { follow: true, ..ReadOptions::default() }, &watcher)
            .await;

    let mut lines: Vec<&str> = text.lines().collect();
    lines.retain(|line| *line != "err");
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("a name");
    assert_eq!(lines, [host_name.trim(), "33", "44", "44 7", "yes too", "/dev/shm/shared"]);
    assert!(text.contains("err\n"));

    exec_output(&pod, &writer, "echo x > /written").await;
    let written = pod.runtime.writable_layer(&writer).await.expect("answers").expect("a directory");
    assert_eq!(std::fs::read_to_string(written.join("written")).expect("the written file"), "x\n");
    assert_eq!(pod.runtime.writable_layer(&ContainerId::from("none".to_owned())).await.expect("answers"), None);
    host.stop().await;
}

/// Runs a script in a container and returns its output.
pub(crate) async fn exec_output(pod: &Pod, id: &ContainerId, script: &str) -> String {
    let command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    let mut ran = pod.runtime.exec(id, &ExecSpec { command, ..ExecSpec::default() }).await.expect("runs");
    let mut text = String::new();
    ran.stdout.read_to_string(&mut text).await.expect("reads");
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_pid_namespace_shows_all_processes() {
    let host = Host::start().await;
    let client = host.connect().await;
    client.import(&image::write(host.dir())).await.expect("imports");
    let runtime: Arc<dyn ContainerRuntime> = Arc::new(client);

    let mut shared_spec = crate::suite::sandbox_spec("shared");
    shared_spec.namespaces.shared_pid = true;
    let sandbox = runtime.run_sandbox(&shared_spec).await.expect("a sandbox");
    let pod = Pod { runtime: runtime.clone(), sandbox };

    let first = pod.run(&pod.spec("first", &["/bin/sleep", "1111"])).await;
    // This container leaves orphaned children when it exits.
    let second = pod.run(&pod.spec("second", &["/bin/sh", "-c", "sleep 2222 & sleep 3333"])).await;

    let list_processes = "cat /proc/[0-9]*/cmdline | tr '\\0' ' '; grep -h ^Uid: /proc/1/status";
    let all = exec_output(&pod, &first, list_processes).await;
    for part in ["/pause ", "sleep 1111", "sleep 2222", "sleep 3333", "65535"] {
        assert!(all.contains(part), "{part}: {all}");
    }

    assert_eq!(
        exec_output(&pod, &first, "ls /proc/1/root /proc/1/exe 2>&1; cat /proc/1/environ 2>&1")
            .await
            .matches("denied")
            .count(),
        3
    );

    // An orphan that exits is reaped.
    exec_output(&pod, &first, "(sleep 0.01 &)").await;
    let orphans = "while grep -l '^State:.Z' /proc/[0-9]*/status 2>/dev/null; do usleep 1000; done; echo none";
    assert!(exec_output(&pod, &first, orphans).await.ends_with("none\n"));

    runtime.stop(&second, Duration::ZERO).await.expect("stops");
    exit(&runtime, &second).await;
    let all = exec_output(&pod, &first, list_processes).await;
    assert!(all.contains("sleep 1111") && !all.contains("sleep 2222"), "{all}");

    // A restarted client finds the sandbox. Without its init process it is not ready and can be recreated.
    let ready =
        |all: Vec<container_runtime::Sandbox>| all.iter().any(|sandbox| sandbox.id == pod.sandbox && sandbox.ready);
    let observer = host.connect().await;
    assert!(ready(observer.sandboxes().await.expect("lists")));

    let lock_file = host.dir().join("pods/sandboxes").join(pod.sandbox.as_str()).join("pause");
    let pid = std::fs::read_to_string(&lock_file).expect("the PID file").parse().expect("a number");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL)
        .expect("the init process is alive");
    // The init process holds this lock until it exits.
    std::fs::File::open(&lock_file).and_then(|lock_file| lock_file.lock()).expect("the init process exits");
    assert!(!ready(observer.sandboxes().await.expect("lists")));
    exit(&runtime, &first).await;

    runtime.run_sandbox(&shared_spec).await.expect("the sandbox is recreated");
    assert!(ready(observer.sandboxes().await.expect("lists")));
    let third = pod.run(&pod.spec("third", &["/bin/sleep", "4444"])).await;
    let all = exec_output(&pod, &third, list_processes).await;
    assert!(all.contains("/pause ") && all.contains("sleep 4444") && !all.contains("sleep 1111"), "{all}");

    pod.end().await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_joins_pid_namespace_of_another() {
    let host = Host::start().await;
    let pod = pod(&host, "beside").await;
    let target = pod.run(&pod.spec("target", &["/bin/sleep", "1111"])).await;

    let beside =
        |name: &str| ContainerSpec { pid_target: Some(target.clone()), ..pod.spec(name, &["/bin/sleep", "2222"]) };
    let other = pod.run(&beside("other")).await;
    let all = exec_output(&pod, &other, "cat /proc/[0-9]*/cmdline | tr '\\0' ' '").await;
    assert!(all.contains("sleep 1111") && all.contains("sleep 2222"), "{all}");

    pod.runtime.stop(&target, Duration::ZERO).await.expect("stops");
    exit(&pod.runtime, &target).await;
    let late = pod.runtime.create(&beside("late")).await;
    assert!(matches!(late, Err(RuntimeError::Conflict { state: "is not running", .. })), "{late:?}");

    pod.end().await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_gets_a_real_terminal() {
    let host = Host::start().await;
    let pod = pod(&host, "terminal").await;
    let id = pod.run(&pod.spec("web", &["/bin/sleep", "60"])).await;

    let command = ["/bin/sh", "-c", "test -t 0 && test -t 1 && echo it is"].map(str::to_owned).to_vec();
    let mut shell = pod
        .runtime
        .exec(&id, &ExecSpec { command, tty: true, stdin: true, outlives_caller: true })
        .await
        .expect("runs");
    shell.control.resize(container_runtime::TerminalSize { width: 80, height: 25 }).await.expect("resizes");

    let mut output = String::new();
    shell.stdout.read_to_string(&mut output).await.expect("reads");
    assert_eq!(output, "it is\r\n");
    assert!(shell.stderr.is_none());

    // A command is killed when its caller goes away.
    let command = ["/bin/sleep", "600"].map(str::to_owned).to_vec();
    let sleeping = pod.runtime.exec(&id, &ExecSpec { command, ..ExecSpec::default() }).await.expect("runs");
    let mut stdout = sleeping.stdout;
    drop(sleeping.exit);
    let ended = tokio::time::timeout(Duration::from_secs(30), stdout.read_to_end(&mut Vec::new())).await;
    assert_eq!(ended.expect("the command is killed").expect("reads"), 0);

    let all = pod.runtime.containers().await.expect("lists");
    assert!(all.iter().all(|container| matches!(container.state, ContainerState::Running { .. })));
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_can_use_another_oci_runtime() {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    let host = Host::start().await;
    let program = host.dir().join("other-runc");
    let ran = host.dir().join("ran");
    fs::write(&program, format!("#!/bin/sh\necho \"$@\" >> {}\nexec runc \"$@\"\n", ran.display())).expect("writes");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("makes the script executable");

    let section = format!(
        "[plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.other]\nruntime_type = \"io.containerd.runc.v2\"\n\
         options = {{ BinaryName = \"{}\" }}\n",
        program.display()
    );
    let config = host.dir().join("config.toml");
    fs::write(&config, fs::read_to_string(&config).expect("reads") + &section).expect("writes");

    let client = host.connect().await;
    client.import(&image::write(host.dir())).await.expect("imports");

    let spec = |handler: &str| SandboxSpec { handler: handler.into(), ..crate::suite::sandbox_spec(handler) };
    let error = client.run_sandbox(&spec("none")).await.expect_err("the handler does not exist").to_string();
    assert!(error.contains("no runtime for \"none\" is configured: install its shim"), "{error}");

    let sandbox = client.run_sandbox(&spec("other")).await.expect("a sandbox");
    let pod = Pod { runtime: Arc::new(client.clone()), sandbox };
    let id = pod.run(&pod.spec("c", &["/bin/sh", "-c", "exit 4"])).await;
    assert_eq!(exit(&pod.runtime, &id).await.code, Some(4));

    pod.end().await;
    assert!(fs::read_to_string(&ran).expect("the runtime was invoked").contains("create"));
    host.stop().await;
}
