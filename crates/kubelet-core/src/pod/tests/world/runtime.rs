//! Executes steps on the simulated node.

use std::collections::BTreeMap;

use container_types::{ContainerSpec, PodRef, SandboxId, SandboxSpec};

use super::{Behavior, World};
use crate::env::file::{EnvFile, EnvFiles, FileText};
use crate::observed::{Container, ContainerState, Exit, Image, Network, Sandbox, Token};
use crate::probe::{Check, ProbeResult};
use crate::step::{START_INTERRUPTED, Target};
use crate::text::{later, seconds};
use crate::volume::Volume;
use crate::{Outcome, Step};

fn ended(
    code: i32,
    (started_at, finished_at): (jiff::Timestamp, jiff::Timestamp),
    message: Option<String>,
) -> ContainerState {
    ContainerState::Exited(Exit { code: Some(code), oom_killed: false, started_at, finished_at, message })
}

impl World {
    pub(super) fn step(&mut self, step: &Step) -> Outcome {
        let name = format!("{step:?}");
        if self.broken.iter().any(|broken| name.starts_with(broken)) {
            return Outcome::Failed { message: "it is broken".into() };
        }
        match step {
            Step::PrepareVolume(volume) => self.prepare(volume),
            Step::PrepareClaims => self.observed.has_devices = true,
            Step::ReleaseClaims => self.observed.has_devices = false,
            Step::AttachNetwork => {
                let network = Network { namespace: "/netns/u".into(), addresses: vec![[10, 0, 0, 2].into()] };
                self.observed.network = Some(network);
            }
            Step::RunSandbox { spec, .. } => self.run_sandbox(spec),
            Step::PullImage { reference, .. } => return self.pull(reference),
            Step::CreateContainer(spec) => self.create(spec),
            Step::StartContainer(target) => return self.start(target),
            Step::StopContainer { target, .. } => self.stop(target),
            Step::ResizeContainer { target, label, resources } => {
                self.container(target).labels.extend(label.clone());
                self.quotas.insert(target.name.clone(), resources.cpu_quota);
            }
            Step::SetPodResources { resources, .. } | Step::ResizePod { resources, .. } => {
                self.pod_quota = resources.cpu_quota;
            }
            Step::RemoveContainer { target, .. } => {
                self.observed.containers.retain(|one| (&one.name, one.attempt) != (&target.name, target.attempt));
            }
            Step::StopSandbox { id } => self.stop_sandbox(id),
            Step::RemoveSandbox { id } => {
                self.observed.sandboxes.retain(|one| one.id != *id);
                self.observed.containers.retain(|one| one.sandbox != *id);
            }
            Step::DetachNetwork => self.observed.network = None,
            Step::RemoveVolumes => self.observed.volumes.clear(),
            Step::ConfirmDeletion { .. } | Step::PrepareContainer { .. } => {}
            Step::RunHook { action, timeout, .. } => return super::timing::hook_outcome(action, *timeout),
            Step::Probe { check: Check::Impossible { message }, .. } => {
                return Outcome::Probed(ProbeResult::Error(message.clone()));
            }
            Step::Probe { target, check, .. } => {
                let good = self.passes(target, check);
                return Outcome::Probed(if good { ProbeResult::Success } else { ProbeResult::Failure("no".into()) });
            }
            Step::ReadEnvFiles { files, .. } => {
                let read = |file: &EnvFile| {
                    let text = self.files.get(file.path.as_str());
                    (file.clone(), text.map_or(FileText::Missing, |text| FileText::Read((*text).to_owned())))
                };
                return Outcome::Files(EnvFiles(files.iter().map(read).collect()));
            }
            Step::ReadTerminationMessage { target, .. } => {
                return Outcome::Text(format!("last words of {}", target.name));
            }
        }
        self.check_quotas();
        Outcome::Done
    }

    /// Checks the rule of cgroup v1 that a container's CPU quota cannot exceed its pod's.
    fn check_quotas(&self) {
        for name in self.running() {
            let quotas = self.quotas.get(name).copied().flatten().zip(self.pod_quota);
            assert!(quotas.is_none_or(|(own, of_pod)| own <= of_pod), "{name} exceeds the pod's quota: {quotas:?}");
        }
    }

    fn prepare(&mut self, volume: &Volume) {
        for request in volume.tokens() {
            if request.renew || !self.observed.tokens.contains_key(&request.key) {
                let expires_at = later(self.now, seconds(request.expiration_seconds));
                self.observed.tokens.insert(request.key.clone(), Token { issued_at: self.now, expires_at });
            }
        }

        self.observed.volumes.insert(volume.name.clone(), volume.fingerprint());
    }

    fn run_sandbox(&mut self, spec: &SandboxSpec) {
        assert!(
            self.observed.sandboxes.iter().all(|one| one.attempt != spec.attempt && !one.ready),
            "only one sandbox is ready at a time"
        );
        let own = self.observed.network.as_ref().map(|network| network.namespace.clone());
        assert_eq!(spec.namespaces.network, own, "the sandbox uses the attached network");
        let id = format!("s{}", spec.attempt).into();
        let attempt = spec.attempt;
        let created_at = self.now;
        self.observed.sandboxes.push(Sandbox {
            id,
            pod: spec.pod.clone(),
            attempt,
            ready: true,
            created_at,
            labels: BTreeMap::new(),
        });
    }

    fn pull(&mut self, reference: &str) -> Outcome {
        if !self.registry.contains(reference) {
            return Outcome::Failed { message: "not found".into() };
        }
        let full = format!("reg/{reference}");
        let digest = "sha256:1".to_owned();
        let image = Image { reference: full, digest, size: 7, user: String::new(), withheld: false };
        self.observed.images.insert(reference.to_owned(), image.clone());
        Outcome::Pulled(image)
    }

    fn create(&mut self, spec: &ContainerSpec) {
        let can_run = |one: &Container| !matches!(self.behavior(&one.name, one.attempt), Behavior::Interrupted);
        let alive =
            |one: &Container| one.name == spec.name && !matches!(one.state, ContainerState::Exited(_)) && can_run(one);
        assert!(!self.observed.containers.iter().any(alive), "{} runs twice", spec.name);
        assert!(
            self.observed.sandboxes.iter().any(|one| one.id == spec.sandbox && one.ready),
            "the container's sandbox is ready"
        );
        self.quotas.insert(spec.name.clone(), spec.resources.cpu_quota);
        self.observed.containers.push(Container {
            id: format!("{}-{}", spec.name, spec.attempt).into(),
            pod: PodRef::default(),
            sandbox: spec.sandbox.clone(),
            name: spec.name.clone(),
            attempt: spec.attempt,
            image: spec.image.clone(),
            image_digest: "sha256:1".into(),
            repo_digest: "sha256:1".into(),
            created_at: self.now,
            state: ContainerState::Created,
            user: spec.security.user.map(|uid| container_types::ProcessUser {
                uid,
                gid: spec.security.group.unwrap_or_default(),
                additional_gids: spec.security.groups.clone(),
            }),
            labels: spec.labels.clone(),
        });
    }

    fn start(&mut self, target: &Target) -> Outcome {
        let now = self.now;
        let behavior = self.behavior(&target.name, target.attempt);
        let one = self.container(target);
        if !matches!(one.state, ContainerState::Created) {
            return Outcome::Done;
        }
        if matches!(behavior, Behavior::Interrupted) {
            return Outcome::Failed { message: START_INTERRUPTED.to_owned() };
        }
        if matches!(behavior, Behavior::Unstartable) {
            let message = "exec: \"/no\": no such file".to_owned();
            one.state = ended(128, (now, now), Some(message.clone()));
            return Outcome::Failed { message };
        }
        one.state = ContainerState::Running { started_at: now, pid: 1 };
        self.check_quotas();
        Outcome::Done
    }

    fn stop(&mut self, target: &Target) {
        let is_killed = self.doomed.remove(&target.name);
        if is_killed {
            self.note("kill", target);
        }

        let now = self.now;
        let container = self.container(target);
        if let ContainerState::Running { started_at, .. } = container.state {
            container.state = ended(if is_killed { 137 } else { 0 }, (started_at, now), None);
        }
    }

    fn stop_sandbox(&mut self, id: &SandboxId) {
        let now = self.now;
        self.observed.sandboxes.iter_mut().filter(|one| one.id == *id).for_each(|one| one.ready = false);
        for one in self.observed.containers.iter_mut().filter(|one| one.sandbox == *id) {
            if let ContainerState::Running { started_at, .. } = one.state {
                one.state = ended(137, (started_at, now), None);
            }
        }
    }

    pub(super) fn container(&mut self, target: &Target) -> &mut Container {
        let is = |one: &&mut Container| one.name == target.name && one.attempt == target.attempt;
        self.observed.containers.iter_mut().find(is).expect("the container exists")
    }
}
