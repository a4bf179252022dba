//! The contract that every runtime must satisfy. Each case uses its own pod. The observer is a second, independent
//! client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::{
    Container, ContainerId, ContainerRuntime, ContainerSpec, ContainerState, ExecSpec, Exit, FakeProgram,
    MemoryRuntime, Namespaces, PodRef, Resources, RuntimeError, SandboxId, SandboxSpec, Security,
};
use futures::StreamExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

/// The commands that the tests run.
const EXIT_3: &[&str] = &["/bin/sh", "-c", "exit 3"];
const FOREVER: &[&str] = &["/bin/sh", "-c", "trap 'exit 5' TERM; > /ready; while true; do sleep 0.1; done"];
const STUBBORN: &[&str] = &["/bin/sh", "-c", "trap '' TERM; > /ready; while true; do sleep 0.1; done"];
/// Exits once one of the two commands above has set its trap. Before that, an init process ignores signals.
const UNTIL_READY: &[&str] = &["/bin/sh", "-c", "until [ -e /ready ]; do usleep 10000; done"];
const HUNGRY: &[&str] = &["/bin/sh", "-c", "x=xxxxxxxxxxxxxxxx; while true; do x=$x$x; done"];
const MISSING: &[&str] = &["/bin/no-such-program"];
const HELLO: &[&str] = &["/bin/sh", "-c", "echo hello; exit 4"];
const CAT: &[&str] = &["/bin/cat"];

/// A timeout longer than any container needs to exit, so that a hanging suite fails.
const LONG: Duration = Duration::from_secs(60);

/// Long enough for a shell to set its trap on a busy machine.
const GRACE: Duration = Duration::from_secs(2);

/// Configures the fake runtime to behave like the shell commands.
pub(crate) fn configure_fake(fake: &MemoryRuntime) {
    let default = FakeProgram::default;
    fake.set_program(EXIT_3, FakeProgram { exits: Some(3), ..default() });
    fake.set_program(FOREVER, FakeProgram { exits_when_stopped: Some(5), ..default() });
    fake.set_program(STUBBORN, FakeProgram { ignores_stop: true, ..default() });
    fake.set_program(HUNGRY, FakeProgram { runs_out_of_memory: true, ..default() });
    fake.set_program(MISSING, FakeProgram { cannot_start: Some("no such file or directory".into()), ..default() });
    fake.set_program(HELLO, FakeProgram { prints: "hello\n".into(), exits: Some(4), ..default() });
    fake.set_program(CAT, FakeProgram { echoes: true, ..default() });
}

type Runtime = Arc<dyn ContainerRuntime>;

/// Runs all cases in sequence.
pub(crate) async fn all(runtime: Runtime, observer: Runtime) {
    eprintln!("runtime under test: {runtime:?}");
    images_are_found_by_any_name(&runtime).await;
    operations_are_idempotent(&runtime).await;
    exit_codes_are_stored(&runtime, &observer).await;
    stop_signals_before_killing(&runtime).await;
    oom_kills_are_reported(&runtime, &observer).await;
    start_failures_report_cause(&runtime).await;
    a_new_client_finds_everything(&runtime, &observer).await;
    commands_run_in_containers(&runtime).await;
    clients_attach_to_container(&runtime).await;
    container_events_are_delivered(&runtime).await;
    a_stopped_sandbox_takes_no_containers(&runtime).await;
}

pub(crate) struct Pod {
    pub(crate) runtime: Runtime,
    pub(crate) sandbox: SandboxId,
}

pub(crate) fn sandbox_spec(name: &str) -> SandboxSpec {
    SandboxSpec {
        pod: PodRef { uid: format!("uid-{name}"), namespace: "default".into(), name: name.into() },
        attempt: 0,
        hostname: name.into(),
        namespaces: Namespaces::default(),
        sysctls: BTreeMap::new(),
        handler: String::new(),
        cgroup_parent: format!("/mesh-test-{}-{name}", std::process::id()).into(),
        labels: BTreeMap::from([("team/name".into(), "blue".into())]),
        ..SandboxSpec::default()
    }
}

impl Pod {
    pub(crate) async fn new(runtime: &Runtime, name: &str) -> Self {
        let sandbox = runtime.run_sandbox(&sandbox_spec(name)).await.expect("a sandbox");
        Self { runtime: runtime.clone(), sandbox }
    }

    pub(crate) fn spec(&self, name: &str, command: &[&str]) -> ContainerSpec {
        ContainerSpec {
            sandbox: self.sandbox.clone(),
            name: name.into(),
            image: "mesh.test/busybox:1".into(),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            security: Security { user: Some(0), ..Security::default() },
            labels: BTreeMap::from([("spec".into(), "1234".into())]),
            ..ContainerSpec::default()
        }
    }

    pub(crate) async fn run(&self, spec: &ContainerSpec) -> ContainerId {
        let id = self.runtime.create(spec).await.expect("a container");
        self.runtime.start(&id).await.expect("starts");
        id
    }

    async fn until_ready(&self, id: &ContainerId) {
        let command = UNTIL_READY.iter().map(|word| (*word).to_owned()).collect();
        let ready = self.runtime.exec(id, &ExecSpec { command, ..ExecSpec::default() }).await.expect("runs");
        assert_eq!(ready.exit.await.expect("ends"), 0);
    }

    pub(crate) async fn end(self) {
        self.runtime.remove_sandbox(&self.sandbox).await.expect("removes");
        let left = self.runtime.containers().await.expect("lists");
        assert!(!left.iter().any(|container| container.sandbox == self.sandbox));
    }
}

async fn container(runtime: &Runtime, id: &ContainerId) -> Container {
    let all = runtime.containers().await.expect("lists");
    all.into_iter().find(|container| container.id == *id).expect("the container is listed")
}

/// Waits for a container to exit, using runtime events.
pub(crate) async fn exit(runtime: &Runtime, id: &ContainerId) -> Exit {
    let mut events = runtime.events().await.expect("events");
    let ended = async {
        loop {
            if let ContainerState::Exited(exit) = container(runtime, id).await.state {
                return exit;
            }
            events.next().await.expect("the event stream stays open");
        }
    };
    tokio::time::timeout(LONG, ended).await.expect("the container exits")
}

async fn images_are_found_by_any_name(runtime: &Runtime) {
    let found = runtime.image("mesh.test/busybox:1").await.expect("answers").expect("the image exists");
    assert_eq!(found.reference, "mesh.test/busybox:1");
    assert!(runtime.images().await.expect("lists").contains(&found));

    assert_eq!(runtime.image("mesh.test/other").await.expect("answers"), None);
    assert!(matches!(runtime.image("Not A Name").await, Err(RuntimeError::Invalid { field: "image", .. })));
    runtime.remove_image("mesh.test/other").await.expect("removing a missing image succeeds");
}

async fn operations_are_idempotent(runtime: &Runtime) {
    let pod = Pod::new(runtime, "repeated").await;
    assert_eq!(Pod::new(runtime, "repeated").await.sandbox, pod.sandbox);

    let spec = pod.spec("web", FOREVER);
    let id = pod.run(&spec).await;
    assert_eq!(pod.run(&spec).await, id);
    pod.until_ready(&id).await;

    for _ in 0..2 {
        runtime.stop(&id, LONG).await.expect("stops");
    }
    for _ in 0..2 {
        runtime.remove(&id).await.expect("removes");
    }

    runtime.stop(&id, LONG).await.expect("stopping a missing container succeeds");
    assert!(matches!(runtime.start(&id).await, Err(RuntimeError::NotFound { .. })));

    for _ in 0..2 {
        runtime.stop_sandbox(&pod.sandbox).await.expect("stops");
    }
    runtime.remove_sandbox(&pod.sandbox).await.expect("removes");
    pod.end().await;
}

async fn exit_codes_are_stored(runtime: &Runtime, observer: &Runtime) {
    let pod = Pod::new(runtime, "codes").await;
    let id = pod.run(&pod.spec("three", EXIT_3)).await;

    let seen = exit(runtime, &id).await;
    assert_eq!((seen.code, seen.oom_killed, &seen.message), (Some(3), false, &None));
    assert!(seen.finished_at >= seen.started_at);

    runtime.start(&id).await.expect("starting an exited container does nothing");
    assert_eq!(exit(observer, &id).await, seen);
    pod.end().await;
}

async fn stop_signals_before_killing(runtime: &Runtime) {
    let pod = Pod::new(runtime, "stops").await;
    let check = async |name: &str, command: &[&str], grace: Duration, expected_code: i32| {
        let id = pod.run(&pod.spec(name, command)).await;
        pod.until_ready(&id).await;

        let started = std::time::Instant::now();
        runtime.stop(&id, grace).await.expect("stops");
        assert_eq!(exit(runtime, &id).await.code, Some(expected_code), "{name}");
        started.elapsed()
    };

    assert!(check("polite", FOREVER, LONG, 5).await < LONG);
    assert!(check("stubborn", STUBBORN, GRACE, 137).await >= GRACE);
    assert!(check("at-once", FOREVER, Duration::ZERO, 137).await < LONG);
    pod.end().await;
}

async fn oom_kills_are_reported(runtime: &Runtime, observer: &Runtime) {
    let pod = Pod::new(runtime, "memory").await;
    let mut spec = pod.spec("hungry", HUNGRY);
    spec.resources = Resources { memory_bytes_max: Some(16 << 20), ..Resources::default() };
    let id = pod.run(&spec).await;

    let seen = exit(runtime, &id).await;
    assert_eq!((seen.code, seen.oom_killed), (Some(137), true));
    assert!(exit(observer, &id).await.oom_killed);
    pod.end().await;
}

async fn start_failures_report_cause(runtime: &Runtime) {
    let pod = Pod::new(runtime, "cannot").await;
    let id = runtime.create(&pod.spec("missing", MISSING)).await.expect("a container");
    let error = runtime.start(&id).await.expect_err("no such program");
    assert!(matches!(&error, RuntimeError::Start { message } if message.contains("no such file")), "{error:?}");

    let seen = exit(runtime, &id).await;
    assert_eq!(seen.code, Some(128));
    assert!(seen.message.expect("a message").contains("no such file"));

    let mut spec = pod.spec("imageless", EXIT_3);
    spec.image = "mesh.test/absent".into();
    assert!(matches!(runtime.create(&spec).await, Err(RuntimeError::ImageMissing(_))));
    pod.end().await;
}

async fn a_new_client_finds_everything(runtime: &Runtime, observer: &Runtime) {
    let pod = Pod::new(runtime, "adopted").await;
    let made = pod.spec("made", EXIT_3);
    let running = ContainerSpec { attempt: 2, ..pod.spec("running", FOREVER) };
    let made = runtime.create(&made).await.expect("a container");
    let running = pod.run(&running).await;

    let sandboxes = observer.sandboxes().await.expect("lists");
    let sandbox = sandboxes.iter().find(|sandbox| sandbox.id == pod.sandbox).expect("the sandbox is listed");
    let spec = sandbox_spec("adopted");
    assert_eq!((&sandbox.pod, sandbox.ready, &sandbox.labels), (&spec.pod, true, &spec.labels));

    assert_eq!(container(observer, &made).await.state, ContainerState::Created);
    let found = container(observer, &running).await;
    assert!(matches!(found.state, ContainerState::Running { .. }));
    assert_eq!((&found.pod, found.name.as_str(), found.attempt), (&spec.pod, "running", 2));

    let of_pod = observer.containers_of_pod(&spec.pod.uid).await.expect("lists");
    assert!(of_pod.len() == 2 && of_pod.contains(&found), "{of_pod:?}");
    assert_eq!(observer.sandboxes_of_pod(&spec.pod.uid).await.expect("lists"), std::slice::from_ref(sandbox));

    for other in ["other", "", "a\",labels.x~=\".\\\né"] {
        assert_eq!(observer.containers_of_pod(other).await.expect("lists"), [], "{other}");
        assert_eq!(observer.sandboxes_of_pod(other).await.expect("lists"), [], "{other}");
    }

    assert_eq!(found.labels.get("spec").map(String::as_str), Some("1234"));
    assert_eq!(found.image, "mesh.test/busybox:1");

    pod.until_ready(&running).await;
    observer.stop(&running, LONG).await.expect("another client can stop the container");
    assert_eq!(exit(runtime, &running).await.code, Some(5));
    pod.end().await;
}

async fn commands_run_in_containers(runtime: &Runtime) {
    let pod = Pod::new(runtime, "exec").await;
    let id = pod.run(&pod.spec("web", FOREVER)).await;
    let command = |args: &[&str]| args.iter().map(|word| (*word).to_owned()).collect();

    let mut hello =
        runtime.exec(&id, &ExecSpec { command: command(HELLO), ..ExecSpec::default() }).await.expect("runs");
    let mut output = String::new();
    hello.stdout.read_to_string(&mut output).await.expect("reads");
    assert_eq!((output.as_str(), hello.exit.await.expect("ends")), ("hello\n", 4));

    let mut cat =
        runtime.exec(&id, &ExecSpec { command: command(CAT), stdin: true, ..ExecSpec::default() }).await.expect("runs");
    let mut input = cat.stdin.take().expect("stdin");
    // More data than the stream buffers hold.
    let text = "0123456789abcdef".repeat(32 * 1024);
    let copied = text.clone();
    let writing = tokio::spawn(async move {
        input.write_all(copied.as_bytes()).await.expect("writes");
        input.shutdown().await.expect("ends");
    });

    let mut output = String::new();
    cat.stdout.read_to_string(&mut output).await.expect("reads");
    writing.await.expect("writes");
    assert!(output == text, "{} of {} bytes", output.len(), text.len());
    assert_eq!(cat.exit.await.expect("ends"), 0);

    let missing = runtime.exec(&id, &ExecSpec { command: command(MISSING), ..ExecSpec::default() }).await;
    assert!(matches!(missing, Err(RuntimeError::Exec { .. })), "{missing:?}");

    runtime.stop(&id, Duration::ZERO).await.expect("stops");
    let late = runtime.exec(&id, &ExecSpec { command: command(HELLO), ..ExecSpec::default() }).await;
    assert!(matches!(late, Err(RuntimeError::Conflict { .. })), "{late:?}");
    pod.end().await;
}

/// Reads until `word` appears. Output meant for an earlier client may precede it.
async fn read_until_word(stream: &mut (impl AsyncRead + Unpin), word: &str) {
    let mut received = Vec::new();
    while !received.windows(word.len()).any(|part| part == word.as_bytes()) {
        assert_ne!(stream.read_buf(&mut received).await.expect("reads"), 0, "the stream ended after {received:?}");
    }
}

async fn clients_attach_to_container(runtime: &Runtime) {
    let pod = Pod::new(runtime, "joined").await;
    let dir = tempfile::tempdir().expect("a directory");
    let log_path = |name: &str| Some(dir.path().join(name).join("0.log"));

    for tty in [false, true] {
        let name = format!("cat-{tty}");
        let spec =
            ContainerSpec { stdin: true, stdin_once: !tty, tty, log_path: log_path(&name), ..pod.spec(&name, CAT) };
        let id = pod.run(&spec).await;

        for word in ["one", "two"] {
            // A client that detaches leaves the container running, unless `stdin_once` is set.
            let mut attached = runtime.attach(&id, true).await.expect("joins");
            let mut stdin = attached.stdin.take().expect("stdin");
            stdin.write_all(format!("{word}\n").as_bytes()).await.expect("writes");
            assert_eq!(attached.stderr.is_none(), tty || runtime.version().await.expect("a version").name == "memory");
            if tty {
                read_until_word(&mut attached.stdout, word).await;
                attached
                    .control
                    .resize(container_runtime::TerminalSize { width: 80, height: 25 })
                    .await
                    .expect("resizes");
            } else {
                // The container exits immediately, but its last output still arrives.
                stdin.shutdown().await.expect("ends");
                let mut received = String::new();
                attached.stdout.read_to_string(&mut received).await.expect("hears");
                assert_eq!(received, format!("{word}\n"));
                break;
            }
        }

        if tty {
            runtime.stop(&id, Duration::ZERO).await.expect("stops");
        }
        exit(runtime, &id).await;
        let late = runtime.attach(&id, false).await.expect_err("the container has exited");
        assert!(matches!(late, RuntimeError::Conflict { .. }), "{late:?}");
    }

    let left = ContainerSpec { stdin: true, log_path: log_path("left"), ..pod.spec("left", CAT) };
    let left = pod.run(&left).await;
    for word in ["one", "two"] {
        let mut attached = runtime.attach(&left, true).await.expect("joins");
        let mut stdin = attached.stdin.take().expect("stdin");
        stdin.write_all(format!("{word}\n").as_bytes()).await.expect("writes");
        read_until_word(&mut attached.stdout, word).await;
        stdin.shutdown().await.expect("ends");
        let ended = tokio::time::timeout(LONG, attached.exit).await.expect("the attachment ends with its input");
        assert_eq!(
            ended.expect("the attachment ends without an error"),
            0,
            "the container stays available for the next client"
        );
    }

    runtime.stop(&left, Duration::ZERO).await.expect("stops");

    let deaf = pod.run(&ContainerSpec { log_path: log_path("deaf"), ..pod.spec("deaf", FOREVER) }).await;
    pod.until_ready(&deaf).await;
    let attached = runtime.attach(&deaf, false).await.expect("joins");
    assert!(attached.stdin.is_none());
    pod.end().await;
}

async fn container_events_are_delivered(runtime: &Runtime) {
    let pod = Pod::new(runtime, "news").await;
    let id = runtime.create(&pod.spec("three", EXIT_3)).await.expect("a container");
    let mut events = runtime.events().await.expect("events");
    runtime.start(&id).await.expect("starts");

    // One event for the start and one for the exit.
    for _ in 0..2 {
        let event =
            tokio::time::timeout(LONG, events.next()).await.expect("news").expect("the event stream stays open");
        assert_eq!(event.container, id);
    }
    pod.end().await;
}

async fn a_stopped_sandbox_takes_no_containers(runtime: &Runtime) {
    let pod = Pod::new(runtime, "stopped").await;
    let id = pod.run(&pod.spec("web", FOREVER)).await;
    runtime.stop_sandbox(&pod.sandbox).await.expect("stops");
    assert_eq!(exit(runtime, &id).await.code, Some(137));

    let late = runtime.create(&pod.spec("late", EXIT_3)).await;
    assert!(matches!(late, Err(RuntimeError::Conflict { .. })), "{late:?}");

    let sandboxes = runtime.sandboxes().await.expect("lists");
    assert!(sandboxes.iter().any(|sandbox| sandbox.id == pod.sandbox && !sandbox.ready));
    pod.end().await;
}
