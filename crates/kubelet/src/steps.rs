//! Executes the individual steps of a plan. It makes no decisions.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::POD;
use api_json::json;
use api_views::Pod;
use container_runtime::ContainerId;
use kubelet_core::probe::{Check, ProbeKind, ProbeResult};
use kubelet_core::step::{Outcome, Step, Target};

use self::error::StepError;
use self::termination_message::read_termination_message;
use crate::context::KubeletContext;
use crate::pods::pod_worker::PodWorker;
use crate::prober::Prober;
use crate::until;

mod containers;
mod env_files;
mod error;
mod image_volumes;
mod network;
mod pull;
mod termination_message;
mod user_namespaces;
mod volumes;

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

impl<'a> StepExecutor<'a> {
    /// Creates an executor for one sequence.
    pub fn new(kubelet: &'a Arc<KubeletContext>, worker: &'a Arc<PodWorker>) -> Self {
        Self { kubelet, worker, created: None }
    }

    /// Executes a step.
    pub async fn run(&mut self, step: &Step) -> Outcome {
        self.try_run(step).await.unwrap_or_else(|error| Outcome::Failed { message: error.to_string() })
    }

    async fn try_run(&mut self, step: &Step) -> Result<Outcome, StepError> {
        let runtime = &self.kubelet.runtime.client;
        match step {
            Step::PrepareVolume(volume) => self.prepare_volume(volume).await?,
            Step::RemoveVolumes => self.remove_volumes().await?,
            Step::PrepareClaims => self.prepare_claims().await?,
            Step::ReleaseClaims => self.kubelet.plugins.claims.release(&self.worker.uid).await?,
            Step::AttachNetwork => self.attach().await?,
            Step::DetachNetwork => self.detach().await?,

            Step::SetPodResources { cgroup, resources } => runtime.set_cgroup_limits(cgroup, resources).await?,
            Step::ResizePod { cgroup, resources, .. } => self.resize_pod(cgroup, resources).await?,
            Step::RunSandbox { spec, runtime_class } => self.run_sandbox(spec, runtime_class).await?,
            Step::StopSandbox { id } => runtime.stop_sandbox(id).await?,
            Step::RemoveSandbox { id } => runtime.remove_sandbox(id).await?,
            Step::ConfirmDeletion { uid } => self.confirm_deletion(uid).await?,

            Step::PrepareContainer { prepare, .. } => self.prepare_container(prepare).await?,
            Step::CreateContainer(spec) => self.created = Some(self.create_container(spec).await?),
            Step::StartContainer(target) => {
                self.pass_volume_gate().await?;
                runtime.start(&self.id(target)?).await?;
            }
            Step::ResizeContainer { target, resources, label } => {
                self.resize_container(target, resources, label.as_ref()).await?;
            }
            Step::StopContainer { target, deadline, grace_min } => {
                runtime.stop(&self.id(target)?, until(*deadline).max(*grace_min)).await?;
            }
            Step::RemoveContainer { target, log } => self.remove_container(target, log.as_deref()).await?,

            // The remaining steps have a result of their own.
            Step::PullImage { reference, container, secrets, any, .. } => {
                return Ok(Outcome::Pulled(self.pull_for(container, reference, secrets, *any).await?));
            }
            Step::Probe { target, probe_kind, check, timeout } => {
                return Ok(Outcome::Probed(self.probe(target, *probe_kind, check, *timeout).await));
            }
            Step::RunHook { target, action, timeout, .. } => {
                return Ok(self.prober(target).hook(action, *timeout).await);
            }
            Step::ReadTerminationMessage { file, bytes_max, log, .. } => {
                return Ok(read_termination_message(file.clone(), *bytes_max, log.clone()).await);
            }
            Step::ReadEnvFiles { files, .. } => return Ok(Outcome::Files(env_files::read(files.clone()).await)),
        }

        Ok(Outcome::Done)
    }

    /// Returns a target's ID. A plan cannot know that of a container which the same sequence creates.
    fn id(&self, target: &Target) -> Result<ContainerId, StepError> {
        let id = target.id.as_ref().or(self.created.as_ref());
        id.cloned().ok_or_else(|| StepError::NotCreated { container: target.name.clone() })
    }

    fn prober(&self, target: &Target) -> Prober<'_> {
        Prober { runtime: &*self.kubelet.runtime.client, container: self.id(target).unwrap_or_default() }
    }

    /// Runs a probe and counts its result. A failure while the pod was frozen is retried instead of reported.
    async fn probe(&self, target: &Target, kind: ProbeKind, check: &Check, timeout: Duration) -> ProbeResult {
        let prober = self.prober(target);
        let is_success = |result: &ProbeResult| *result == ProbeResult::Success;
        let result =
            self.kubelet.pods.pauses.around(&self.worker.uid, || prober.probe(check, timeout), is_success).await;

        let pod = self.worker.pod_ref();
        self.kubelet.counters.probes.lock().count(pod, &target.name, kind, &result);
        result
    }

    async fn prepare_claims(&self) -> Result<(), StepError> {
        let pod = self.kubelet.pod(&self.worker.uid).ok_or(StepError::PodGone)?;
        Ok(self.kubelet.plugins.claims.prepare(&self.kubelet.api, Pod::of(&pod)).await?)
    }

    /// Deletes the pod's API object, now that nothing of the pod is left on the node.
    async fn confirm_deletion(&self, uid: &str) -> Result<(), StepError> {
        let pod = self.worker.pod_ref();
        let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } });

        match self.kubelet.api.delete(&POD, &pod.namespace, &pod.name, &options).await {
            Ok(_) => Ok(()),
            // The pod is already gone, or was replaced by another with the same name.
            Err(error) if [404, 409].contains(&error.code()) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
