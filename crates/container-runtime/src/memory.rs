//! An in-memory fake runtime for tests. It satisfies the same contract but runs nothing.
//!
//! A container's behaviour is a [`FakeProgram`], looked up by its command. Time follows Tokio's clock.

mod fake_registry;
mod program;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::{broadcast, oneshot, watch};
use tokio::time::timeout;

use self::fake_registry::FakeRegistry;
pub use self::program::FakeProgram;
use self::program::run;
use crate::{
    BlobSource, BlobStream, Container, ContainerEvent, ContainerId, ContainerRuntime, ContainerSpec, ContainerState,
    Credentials, Events, Exec, ExecSpec, Exit, Image, ImageConfig, PullError, Resources, RuntimeError, Sandbox,
    SandboxId, SandboxSpec, Version, oci,
};

/// The event buffer size. A lagging subscriber loses the oldest events, which the contract allows.
const EVENTS_MAX: usize = 1024;

/// The first fake PID, chosen to avoid confusion with real processes.
const FIRST_PID: u32 = 1_000_000;

/// Exit codes for signals: 128 plus the signal number.
const KILLED: i32 = 128 + 9;
const TERMINATED: i32 = 128 + 15;

/// The exit code of a container that failed to start.
const NOT_STARTED: i32 = 128;

/// A fake runtime. Clones share their state, like several clients of one runtime.
#[derive(Clone, Debug)]
pub struct MemoryRuntime {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// A change counter for waiters.
    changed: watch::Sender<u64>,
    events: broadcast::Sender<ContainerEvent>,
}

#[derive(Debug, Default)]
struct State {
    programs: HashMap<Vec<String>, FakeProgram>,
    images: BTreeMap<String, Image>,
    registry: FakeRegistry,
    sandboxes: BTreeMap<SandboxId, Sandbox>,
    containers: BTreeMap<ContainerId, FakeContainer>,
    last_pid: u32,
}

#[derive(Debug)]
struct FakeContainer {
    container: Container,
    program: FakeProgram,
    /// Whether stdin is open, and whether it closes after the first client.
    stdin: bool,
    stdin_once: bool,
}

impl Default for MemoryRuntime {
    fn default() -> Self {
        let state = State { last_pid: FIRST_PID, ..State::default() };
        let (changed, _) = watch::channel(0);
        let (events, _) = broadcast::channel(EVENTS_MAX);
        Self { shared: Arc::new(Shared { state: Mutex::new(state), changed, events }) }
    }
}

impl MemoryRuntime {
    /// Sets the behaviour of a command, both as a container and with exec.
    pub fn set_program(&self, command: &[&str], program: FakeProgram) {
        let command = command.iter().map(|word| (*word).to_owned()).collect();
        self.shared.state.lock().programs.insert(command, program);
    }

    /// Adds a local image. The reference can be in any form.
    ///
    /// # Panics
    /// Panics if the reference is invalid.
    pub fn add_image(&self, reference: &str, config: ImageConfig) {
        let image = fake_image(reference, config);
        self.shared.state.lock().images.insert(image.reference.clone(), image);
    }

    /// Adds an image to the fake registry, optionally requiring credentials.
    ///
    /// # Panics
    /// Panics if the reference is invalid.
    pub fn publish(&self, reference: &str, config: ImageConfig, credentials: Option<Credentials>) {
        self.shared.state.lock().registry.add(fake_image(reference, config), credentials);
    }

    /// Makes a running container exit with `code`.
    pub fn exit(&self, id: &ContainerId, code: i32) {
        self.end(id, Some(code), false);
    }

    /// Simulates a reboot: the records remain, but nothing is running.
    pub fn reboot(&self) {
        let containers: Vec<ContainerId> = {
            let mut state = self.shared.state.lock();
            for sandbox in state.sandboxes.values_mut() {
                sandbox.ready = false;
            }
            state.containers.keys().cloned().collect()
        };

        for id in &containers {
            self.end(id, None, false);
        }
    }

    /// Makes a running container exit. Does nothing if it is not running.
    fn end(&self, id: &ContainerId, code: Option<i32>, oom_killed: bool) {
        let mut state = self.shared.state.lock();
        let Some(entry) = state.containers.get_mut(id) else { return };
        let ContainerState::Running { started_at, .. } = entry.container.state else { return };

        let exit = Exit { code, oom_killed, started_at, finished_at: clock::now(), message: None };
        entry.container.state = ContainerState::Exited(exit);
        drop(state);

        self.notify(id);
    }

    fn notify(&self, id: &ContainerId) {
        self.shared.changed.send_modify(|count| *count += 1);
        // There may be no subscribers.
        let _ = self.shared.events.send(ContainerEvent { container: id.clone() });
    }

    fn is_running(&self, id: &ContainerId) -> bool {
        let state = self.shared.state.lock();
        let entry = state.containers.get(id);
        entry.is_some_and(|entry| matches!(entry.container.state, ContainerState::Running { .. }))
    }

    async fn wait(&self, id: &ContainerId) {
        let mut changed = self.shared.changed.subscribe();
        // This cannot fail, because `self` holds the sender.
        let _ = changed.wait_for(|_| !self.is_running(id)).await;
    }

    fn containers_of(&self, sandbox: &SandboxId) -> Vec<ContainerId> {
        let state = self.shared.state.lock();
        let entries = state.containers.values().filter(|entry| entry.container.sandbox == *sandbox);
        entries.map(|entry| entry.container.id.clone()).collect()
    }
}

fn fake_image(reference: &str, config: ImageConfig) -> Image {
    let reference = crate::containerd::full(reference).expect("the test's image reference is valid");
    let digest = image_format::spec::sha256(reference.as_bytes());
    Image { reference, digest, size: 1, config }
}

fn not_found(what: &'static str, id: impl std::fmt::Display) -> RuntimeError {
    RuntimeError::NotFound { what, id: id.to_string() }
}

#[async_trait]
impl ContainerRuntime for MemoryRuntime {
    async fn version(&self) -> Result<Version, RuntimeError> {
        Ok(Version { name: "memory".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() })
    }

    async fn images(&self) -> Result<Vec<Image>, RuntimeError> {
        Ok(self.shared.state.lock().images.values().cloned().collect())
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        let reference = crate::containerd::full(reference)?;
        Ok(self.shared.state.lock().images.get(&reference).cloned())
    }

    async fn import(&self, archive: &Path) -> Result<Vec<Image>, RuntimeError> {
        let archived = image_format::archive::read(archive)?;

        let mut images = Vec::new();
        for image in archived {
            let config = ImageConfig::from(crate::image::parse_configuration(&image.config_bytes)?);
            let size = image.manifest.layers.iter().map(|layer| layer.size).sum();
            for name in image.names {
                let reference = crate::containerd::full(&name)?;
                images.push(Image { reference, digest: image.target.digest.clone(), size, config: config.clone() });
            }
        }

        let mut state = self.shared.state.lock();
        state.images.extend(images.iter().map(|image| (image.reference.clone(), image.clone())));
        Ok(images)
    }

    async fn pull(&self, reference: &str, credentials: Option<&Credentials>) -> Result<Image, PullError> {
        let invalid = |error: RuntimeError| PullError::InvalidReference {
            reference: reference.to_owned(),
            reason: error.to_string(),
        };
        let reference = crate::containerd::full(reference).map_err(invalid)?;

        let mut state = self.shared.state.lock();
        let image = state.registry.find(reference, credentials)?;
        state.images.insert(image.reference.clone(), image.clone());
        Ok(image)
    }

    async fn blob(&self, reference: &str, digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        let image = self.image(reference).await?.filter(|image| image.digest == digest);
        Ok(image.map(|image| stream::iter([Ok(fake_registry::bytes(&image.config))]).boxed()))
    }

    async fn receive(&self, reference: &str, digest: &str, source: &dyn BlobSource) -> Result<Image, PullError> {
        let failed = |reason: String| PullError::Unreachable { reference: reference.to_owned(), reason };
        let blob = source.blob(digest).await.map_err(|error| failed(error.to_string()))?;
        let bytes: Vec<Bytes> = blob.try_collect().await.map_err(|error| failed(error.to_string()))?;

        let runtime_error = PullError::runtime(reference);
        let config = crate::image::parse_configuration(&bytes.concat()).map_err(&runtime_error)?.into();
        let full_ref = crate::containerd::full(reference).map_err(&runtime_error)?;
        let image = Image { reference: full_ref, digest: digest.to_owned(), size: 1, config };

        self.shared.state.lock().images.insert(image.reference.clone(), image.clone());
        Ok(image)
    }

    async fn remove_image(&self, reference: &str) -> Result<(), RuntimeError> {
        let reference = crate::containerd::full(reference)?;
        self.shared.state.lock().images.remove(&reference);
        Ok(())
    }

    async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxId, RuntimeError> {
        oci::check_sysctls(spec.sysctls.keys(), &spec.namespaces)?;

        let id = SandboxId::of(&spec.pod.uid, spec.attempt);
        let sandbox = Sandbox {
            id: id.clone(),
            pod: spec.pod.clone(),
            attempt: spec.attempt,
            ready: true,
            created_at: clock::now(),
            labels: spec.labels.clone(),
        };

        self.shared.state.lock().sandboxes.entry(id.clone()).or_insert(sandbox).ready = true;
        Ok(id)
    }

    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        for container in self.containers_of(id) {
            self.end(&container, Some(KILLED), false);
        }

        if let Some(sandbox) = self.shared.state.lock().sandboxes.get_mut(id) {
            sandbox.ready = false;
        }
        Ok(())
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        self.stop_sandbox(id).await?;

        let mut state = self.shared.state.lock();
        state.containers.retain(|_, entry| entry.container.sandbox != *id);
        state.sandboxes.remove(id);
        Ok(())
    }

    async fn sandboxes(&self) -> Result<Vec<Sandbox>, RuntimeError> {
        Ok(self.shared.state.lock().sandboxes.values().cloned().collect())
    }

    async fn sandboxes_of_pod(&self, uid: &str) -> Result<Vec<Sandbox>, RuntimeError> {
        Ok(self.shared.state.lock().sandboxes.values().filter(|sandbox| sandbox.pod.uid == uid).cloned().collect())
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerId, RuntimeError> {
        let id = ContainerId::of(&spec.sandbox, &spec.name, spec.attempt);
        let reference = crate::containerd::full(&spec.image)?;

        let mut state = self.shared.state.lock();
        if state.containers.contains_key(&id) {
            return Ok(id);
        }

        let sandbox = state.sandboxes.get(&spec.sandbox).ok_or_else(|| not_found("sandbox", &spec.sandbox))?;
        if !sandbox.ready {
            let id = spec.sandbox.to_string();
            return Err(RuntimeError::Conflict { what: "sandbox", id, state: "is stopped" });
        }

        let image = state.images.get(&reference);
        let image = image.ok_or_else(|| RuntimeError::ImageMissing(spec.image.clone()))?;
        let command = oci::arguments(spec, &image.config)?;

        // A fake image has no `/etc/passwd`, so only a numeric user resolves.
        let user = oci::UserDatabase::default().resolve(&spec.security, &image.config.user).ok();

        let container = Container {
            id: id.clone(),
            sandbox: spec.sandbox.clone(),
            pod: sandbox.pod.clone(),
            name: spec.name.clone(),
            attempt: spec.attempt,
            image: reference,
            image_digest: image.digest.clone(),
            repo_digest: image.digest.clone(),
            created_at: clock::now(),
            state: ContainerState::Created,
            user: user.map(|user| container_types::ProcessUser {
                uid: user.uid,
                gid: user.gid,
                additional_gids: user.groups,
            }),
            labels: spec.labels.clone(),
        };

        let program = state.programs.get(&command).cloned().unwrap_or_default();
        let entry = FakeContainer { container, program, stdin: spec.stdin, stdin_once: spec.stdin_once && !spec.tty };
        state.containers.insert(id.clone(), entry);
        Ok(id)
    }

    async fn start(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        // The lock is released before `notify` and `end` run.
        let program = {
            let mut state = self.shared.state.lock();
            state.last_pid += 1;
            let pid = state.last_pid;

            let entry = state.containers.get_mut(id).ok_or_else(|| not_found("container", id))?;
            if entry.container.state != ContainerState::Created {
                return Ok(());
            }

            let now = clock::now();
            entry.container.state = match &entry.program.cannot_start {
                None => ContainerState::Running { started_at: now, pid },
                Some(message) => ContainerState::Exited(Exit {
                    code: Some(NOT_STARTED),
                    oom_killed: false,
                    started_at: now,
                    finished_at: now,
                    message: Some(message.clone()),
                }),
            };
            entry.program.clone()
        };
        self.notify(id);

        if let Some(message) = program.cannot_start {
            return Err(RuntimeError::Start { message });
        }
        if program.runs_out_of_memory {
            self.end(id, Some(KILLED), true);
        }
        if let Some(code) = program.exits {
            self.end(id, Some(code), false);
        }

        Ok(())
    }

    async fn update(
        &self,
        id: &ContainerId,
        _resources: &Resources,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        if let Some(entry) = self.shared.state.lock().containers.get_mut(id) {
            entry.container.labels.extend(labels.clone());
        }
        Ok(())
    }

    async fn stop(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        let program = self.shared.state.lock().containers.get(id).map(|entry| entry.program.clone());
        let Some(program) = program else { return Ok(()) };

        if !grace.is_zero() {
            if !program.ignores_stop {
                self.end(id, Some(program.exits_when_stopped.unwrap_or(TERMINATED)), false);
            }
            // The container may exit during the grace period.
            let _ = timeout(grace, self.wait(id)).await;
        }

        self.end(id, Some(KILLED), false);
        Ok(())
    }

    async fn remove(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.end(id, Some(KILLED), false);
        self.shared.state.lock().containers.remove(id);
        Ok(())
    }

    async fn containers(&self) -> Result<Vec<Container>, RuntimeError> {
        Ok(self.shared.state.lock().containers.values().map(|entry| entry.container.clone()).collect())
    }

    async fn containers_of_pod(&self, uid: &str) -> Result<Vec<Container>, RuntimeError> {
        let state = self.shared.state.lock();
        let containers = state.containers.values().map(|entry| &entry.container);
        Ok(containers.filter(|container| container.pod.uid == uid).cloned().collect())
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Exec, RuntimeError> {
        if !self.shared.state.lock().containers.contains_key(id) {
            return Err(not_found("container", id));
        }
        if !self.is_running(id) {
            return Err(RuntimeError::Conflict { what: "container", id: id.to_string(), state: "is not running" });
        }

        let program = self.shared.state.lock().programs.get(&spec.command).cloned().unwrap_or_default();
        match program.cannot_start.clone() {
            Some(message) => Err(RuntimeError::Exec { message }),
            None => Ok(run(program, spec)),
        }
    }

    async fn attach(&self, id: &ContainerId, stdin: bool) -> Result<Exec, RuntimeError> {
        let (program, stdin, stdin_once) = {
            let state = self.shared.state.lock();
            let entry = state.containers.get(id).ok_or_else(|| not_found("container", id))?;
            (entry.program.clone(), stdin && entry.stdin, entry.stdin_once)
        };
        if !self.is_running(id) {
            return Err(RuntimeError::Conflict { what: "container", id: id.to_string(), state: "is not running" });
        }

        // Its startup output was printed before the attach.
        let program = FakeProgram { prints: String::new(), ..program };
        // The attachment is simulated by an exec of the same program, whose exit marks the end of the input.
        let echoing = run(program, &ExecSpec { stdin, tty: true, ..ExecSpec::default() });
        let Exec { exit: input_ended, .. } = echoing;

        let (on_detach, detached) = oneshot::channel();
        if stdin {
            let runtime = self.clone();
            let id = id.clone();
            tokio::spawn(async move {
                let _ = input_ended.await;
                if stdin_once {
                    // The program exits when its input ends.
                    runtime.end(&id, Some(0), false);
                } else {
                    let _ = on_detach.send(());
                }
            });
        }

        let runtime = self.clone();
        let id = id.clone();
        let exit = async move {
            tokio::select! {
                () = runtime.wait(&id) => {}
                Ok(()) = detached => {}
            }
            Ok(0)
        };

        let Exec { stdin, stdout, stderr, control, .. } = echoing;
        Ok(Exec { stdin, stdout, stderr, control, exit: Box::pin(exit) })
    }

    async fn events(&self) -> Result<Events, RuntimeError> {
        let events = self.shared.events.subscribe();
        let stream_of_events = stream::unfold(events, |mut events| async move {
            loop {
                match events.recv().await {
                    Ok(event) => return Some((event, events)),
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return None,
                }
            }
        });
        Ok(stream_of_events.boxed())
    }
}
