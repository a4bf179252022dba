//! Executes the individual steps of a plan. It makes no decisions.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::POD;
use api::kinds::runtime_class::RUNTIME_CLASS;
use api_json::json;
use api_views::RuntimeClass;
use container_runtime::{ContainerId, Propagation, Resources, RuntimeError};
use kubelet_core::model::Pod;
use kubelet_core::observed::{Network, start_error};
use kubelet_core::probe::ProbeResult;
use kubelet_core::step::{Outcome, START_INTERRUPTED, Step, Target};
use termination_message::{read_termination_message, remove_log};
use tokio::time::timeout;
use tracing::warn;

use crate::context::KubeletContext;
use crate::logs::{log_archive, log_links};
use crate::network::error_chain;
use crate::pods::pod_worker::PodWorker;
use crate::prober::Prober;
use crate::runtime::security_profiles;
use crate::until;
use crate::volumes::mounts;

mod env_files;
mod image_volumes;
mod pull;
mod termination_message;
mod user_namespaces;
mod volumes;

/// How long a pod waits for the data plane before that is reported.
const POLICIES_TIMEOUT: Duration = Duration::from_secs(15);

/// Executes the steps of one sequence.
pub struct StepExecutor<'a> {
    kubelet: &'a Arc<KubeletContext>,
    worker: &'a Arc<PodWorker>,
    /// The container that an earlier step of this sequence created.
    created: Option<ContainerId>,
}

impl std::fmt::Debug for StepExecutor<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StepExecutor").field("pod", &self.worker.uid).finish_non_exhaustive()
    }
}

/// A step failure, with the message that users see.
struct Failure(String);

impl From<RuntimeError> for Failure {
    fn from(error: RuntimeError) -> Self {
        match &error {
            RuntimeError::Start { message } => Self(start_error(message)),
            RuntimeError::Interrupted(_) => Self(START_INTERRUPTED.to_owned()),
            other => Self(error_chain(other)),
        }
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

impl<'a> StepExecutor<'a> {
    /// Creates an executor for one sequence.
    pub fn new(kubelet: &'a Arc<KubeletContext>, worker: &'a Arc<PodWorker>) -> Self {
        Self { kubelet, worker, created: None }
    }

    /// Executes a step.
    pub async fn run(&mut self, step: &Step) -> Outcome {
        let done = match step {
            Step::PullImage { reference, container, secrets, any, .. } => {
                return self.pull_for(container, reference, secrets, *any).await;
            }
            Step::Probe { target, probe_kind, check, timeout } => {
                let (prober, pauses) = (self.prober(target), &self.kubelet.pauses);
                let is_success = |result: &ProbeResult| *result == ProbeResult::Success;
                let result = pauses.around(&self.worker.uid, || prober.probe(check, *timeout), is_success).await;
                let pod = self.worker.inner.lock().pod.clone();
                self.kubelet.probes.lock().count(pod, &target.name, *probe_kind, &result);
                return Outcome::Probed(result);
            }
            Step::ReadTerminationMessage { file, bytes_max, log, .. } => {
                return read_termination_message(file.clone(), *bytes_max, log.clone()).await;
            }
            Step::ReadEnvFiles { files, .. } => return Outcome::Files(env_files::read(files.clone()).await),
            Step::PrepareVolume(volume) => self.prepare_volume(volume).await,
            Step::RemoveVolumes => self.remove_volumes().await,
            Step::PrepareContainer { prepare, .. } => self.prepare_container(prepare).await,
            Step::PrepareClaims => match self.kubelet.pod(&self.worker.uid) {
                Some(pod) => self.kubelet.claims.prepare(self.kubelet, &pod).await.map_err(Failure),
                None => Err(Failure("the pod is gone".to_owned())),
            },
            Step::ReleaseClaims => self.kubelet.claims.release(&self.worker.uid).await.map_err(Failure),
            Step::AttachNetwork => self.attach().await,
            Step::DetachNetwork => self.detach().await,
            Step::RunHook { target, action, timeout, .. } => return self.prober(target).hook(action, *timeout).await,
            Step::ConfirmDeletion { uid } => self.confirm_deletion(uid).await,
            runtime => self.call_runtime(runtime).await,
        };
        match done {
            Ok(()) => Outcome::Done,
            Err(Failure(message)) => Outcome::Failed { message },
        }
    }

    /// Returns the runtime handler of a RuntimeClass.
    async fn handler(&self, class: &str) -> Result<String, Failure> {
        if class.is_empty() {
            return Ok(String::new());
        }
        if let Some(cached) = self.kubelet.references.cached(&RUNTIME_CLASS, "", class) {
            return Ok(RuntimeClass::of(&cached).handler().to_owned());
        }

        let found = self.kubelet.api.get(&RUNTIME_CLASS, "", class).await;
        let found = found.map_err(|error| Failure(format!("failed to get runtime class {class:?}: {error}")))?;
        Ok(RuntimeClass::of(&found).handler().to_owned())
    }

    async fn call_runtime(&mut self, step: &Step) -> Result<(), Failure> {
        let runtime = &self.kubelet.runtime;
        match step {
            Step::RunSandbox { spec, runtime_class } => {
                let mut spec = spec.clone();
                spec.handler = self.handler(runtime_class).await?;
                spec.namespaces.users = self.users().await?;
                drop(runtime.run_sandbox(&spec).await?);
            }
            Step::CreateContainer(spec) => {
                if let Some(log_path) = &spec.log_path {
                    log_links::prepare(&self.kubelet.paths.collected, log_path)?;
                }
                let mut runtime_spec = spec.clone();
                let root = self.kubelet.node_info().root.clone();
                runtime_spec.security.seccomp =
                    security_profiles::seccomp(&self.kubelet.paths.seccomp, &root, &spec.security.seccomp).await?;
                runtime_spec.security.app_armor =
                    security_profiles::resolve_app_armor(&spec.security.app_armor).await?;
                if let Some(object) = self.kubelet.pod(&self.worker.uid)
                    && let Ok(pod) = Pod::read(&object)
                {
                    self.kubelet.devices.allocate(self.kubelet, &pod, &mut runtime_spec).await?;
                    self.kubelet.claims.apply_devices(&object, &mut runtime_spec)?;
                }
                if runtime_spec.mounts.iter().any(|mount| mount.propagation != Propagation::Private) {
                    let root = self.kubelet.node_info().root.join("");
                    mounts::blocking(move || mounts::share(&root)).await?;
                }
                let created = runtime.create(&runtime_spec).await;
                if matches!(created, Err(RuntimeError::ImageMissing(_))) {
                    self.kubelet.cache.forget_images();
                }
                let id = created?;
                let pod = self.worker.pod_ref();
                let of = [&pod.name, &pod.namespace, &spec.name, id.as_str()];
                if let Some(log_path) = &spec.log_path
                    && let Err(error) = log_links::link(&self.kubelet.paths.collected, log_path, of)
                {
                    warn!(%error, "cannot link the container log; log collectors will not find it");
                }
                self.created = Some(id);
            }
            Step::StartContainer(target) => runtime.start(&self.id(target)?).await?,
            Step::StopContainer { target, deadline, grace_min } => {
                runtime.stop(&self.id(target)?, until(*deadline).max(*grace_min)).await?;
            }
            Step::ResizeContainer { target, resources, label } => {
                let labels = label.iter().cloned().collect();
                runtime.update(&self.id(target)?, resources, &labels).await?;
                // A resize produces no runtime event, so relist explicitly.
                crate::pods::sync_triggers::list(
                    self.kubelet,
                    crate::runtime::runtime_cache::Scope::Pod(&self.worker.uid),
                )
                .await?;
            }
            Step::SetPodResources { cgroup, resources } => runtime.set_cgroup_limits(cgroup, resources).await?,
            Step::ResizePod { cgroup, resources, .. } => self.resize_pod(cgroup, resources).await?,
            Step::RemoveContainer { target, log } => {
                runtime.remove(&self.id(target)?).await?;
                if let Some(log) = log {
                    log_archive::archive_attempt(self.kubelet, log).await;
                    remove_log(log)?;
                }
            }
            Step::StopSandbox { id } => runtime.stop_sandbox(id).await?,
            Step::RemoveSandbox { id } => runtime.remove_sandbox(id).await?,
            other => return Err(Failure(format!("not a runtime step: {other:?}"))),
        }
        Ok(())
    }

    async fn resize_pod(&self, cgroup: &Path, resources: &Resources) -> Result<(), Failure> {
        let runtime = &self.kubelet.runtime;
        // On cgroup v2, a limit below the usage would invoke the OOM killer.
        let used = runtime.usage(vec![cgroup.to_owned()]).await?.get(cgroup).map(|usage| usage.memory);
        if let Some((used, limit)) = used.zip(resources.memory_bytes_max).filter(|(used, limit)| used > limit) {
            return Err(format!("attempting to set pod memory limit ({limit}) below current usage ({used})").into());
        }
        Ok(runtime.set_cgroup_limits(cgroup, resources).await?)
    }

    fn id(&self, target: &Target) -> Result<ContainerId, Failure> {
        let created = || self.created.clone();
        let id = target.id.clone().or_else(created);
        id.ok_or_else(|| Failure(format!("container {:?} has not been created", target.name)))
    }

    fn prober(&self, target: &Target) -> Prober<'_> {
        let id = target.id.clone().or_else(|| self.created.clone()).unwrap_or_default();
        Prober { runtime: &*self.kubelet.runtime, container: id }
    }

    fn network(&self) -> Result<Arc<dyn crate::network::Network>, Failure> {
        let network = self.kubelet.network.borrow().clone();
        network.ok_or_else(|| Failure("the pod network is not ready".to_owned()))
    }

    async fn attach(&self) -> Result<(), Failure> {
        // After a reboot the kernel has no rules, and would let every packet through.
        let mut enforced = self.kubelet.policies_enforced.subscribe();
        if timeout(POLICIES_TIMEOUT, enforced.wait_for(|enforced| *enforced)).await.is_err() {
            let reason = "the data plane has not loaded the network policies";
            warn!(pod = %self.worker.uid, reason, "cannot attach a pod");
            return Err(Failure(format!("{reason}: run `mesh check` on the node")));
        }

        let (cni, uid) = (&self.kubelet.cni, &self.worker.uid);
        // A reboot or a crash can have left the state of an earlier attempt.
        if cni.has(uid) {
            self.detach().await?;
        }
        let pod = self.kubelet.pod(uid).ok_or_else(|| Failure("the pod is gone".to_owned()))?;
        let attached = self.attach_network(cni.begin(&pod)?).await;
        // An attached pod would start without its plugins.
        if attached.is_err() && cni.is_interrupted(uid) {
            self.detach().await?;
        }
        let attachment = attached?;
        let network = Network { namespace: attachment.netns, addresses: attachment.addresses };
        self.worker.inner.lock().network = Some(network);
        Ok(())
    }

    async fn detach(&self) -> Result<(), Failure> {
        self.kubelet.detach(&self.worker.uid).await?;
        self.worker.inner.lock().network = None;
        Ok(())
    }

    async fn confirm_deletion(&self, uid: &str) -> Result<(), Failure> {
        let pod = self.worker.pod_ref();
        let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } });
        match self.kubelet.api.delete(&POD, &pod.namespace, &pod.name, &options).await {
            Ok(_) => Ok(()),
            // The pod is already gone, or was replaced by another with the same name.
            Err(error) if [404, 409].contains(&error.code()) => Ok(()),
            Err(error) => Err(Failure(error.to_string())),
        }
    }
}
