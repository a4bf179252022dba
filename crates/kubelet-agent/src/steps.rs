//! Executes the individual steps of a plan. It makes no decisions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::{pod::POD, read::text, runtime_class::RUNTIME_CLASS};
use kubelet::model::Pod;
use kubelet::observed::{Image, Network, Volumes, start_error};
use kubelet::step::{HookAction, Outcome, Step, Target};
use kubelet::volume::VolumeSet;
use runtime::{ContainerId, Credentials, Propagation, PullError, RuntimeError};
use serde_json::json;
use tokio::time::timeout;
use tracing::warn;

use super::checks::Checks;
use super::context::KubeletContext;
use super::csi::Csi;
use super::network::told;
use super::providers::Asker;
use super::pulled::Standing;
use super::worker::PodWorker;
use super::{collected, kept_logs, profiles, until, volumes};
use words::{last_words, remove_log};

mod env_files;
mod images;
mod users;
mod words;

/// Executes the steps of one sequence.
pub struct Steps<'a> {
    kubelet: &'a Arc<KubeletContext>,
    worker: &'a Arc<PodWorker>,
    /// The container that an earlier step of this sequence created.
    made: Option<ContainerId>,
}

impl std::fmt::Debug for Steps<'_> {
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
            other => Self(told(other)),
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

impl<'a> Steps<'a> {
    /// Creates an executor for one sequence.
    pub fn new(kubelet: &'a Arc<KubeletContext>, worker: &'a Arc<PodWorker>) -> Self {
        Self { kubelet, worker, made: None }
    }

    /// Executes a step.
    pub async fn run(&mut self, step: &Step) -> Outcome {
        let done = match step {
            Step::PullImage { reference, secrets, any, .. } => return self.pull(reference, secrets, *any).await,
            Step::Probe { target, check, timeout, .. } => {
                return Outcome::Probed(self.checks(target).probe(check, *timeout).await);
            }
            Step::ReadTerminationMessage { file, bytes_max, log, .. } => {
                return last_words(file.clone(), *bytes_max, log.clone()).await;
            }
            Step::ReadEnvFiles { files, .. } => return Outcome::Files(env_files::read(files.clone()).await),
            Step::PrepareVolumes(set) => self.prepare_volumes(set).await,
            Step::RemoveVolumes => self.remove_volumes().await,
            Step::PrepareContainer { prepare, .. } => volumes::prepare::all(prepare.clone()).await.map_err(Failure),
            Step::PrepareClaims => match self.kubelet.pod(&self.worker.uid) {
                Some(pod) => self.kubelet.claims.prepare(self.kubelet, &pod).await.map_err(Failure),
                None => Err(Failure("the pod is gone".to_owned())),
            },
            Step::ReleaseClaims => self.kubelet.claims.release(&self.worker.uid).await.map_err(Failure),
            Step::AttachNetwork => self.attach().await,
            Step::DetachNetwork => self.detach().await,
            Step::RunHook { target, action, timeout, .. } => self.hook(target, action, *timeout).await,
            Step::Confirm { uid } => self.confirm(uid).await,
            runtime => self.ask_runtime(runtime).await,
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
        let found = self.kubelet.api.get(&RUNTIME_CLASS, "", class).await;
        let found = found.map_err(|error| Failure(format!("failed to get runtime class {class:?}: {error}")))?;
        Ok(text(&found, "/handler").to_owned())
    }

    async fn ask_runtime(&mut self, step: &Step) -> Result<(), Failure> {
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
                    collected::prepare(&self.kubelet.places.collected, log_path)?;
                }
                let mut wanted = spec.clone();
                wanted.security.seccomp =
                    profiles::seccomp(&self.kubelet.places.seccomp, &spec.security.seccomp).await?;
                if let Some(object) = self.kubelet.pod(&self.worker.uid)
                    && let Ok(pod) = Pod::read(&object)
                {
                    self.kubelet.devices.give(self.kubelet, &pod, &mut wanted).await?;
                    self.kubelet.claims.give(&object, &mut wanted)?;
                }
                if wanted.mounts.iter().any(|mount| mount.propagation == Propagation::Both) {
                    let root = self.kubelet.facts().root.join("");
                    volumes::mounts::blocking(move || volumes::mounts::share(&root)).await?;
                }
                let created = runtime.create(&wanted).await;
                if matches!(created, Err(RuntimeError::ImageMissing(_))) {
                    self.kubelet.cache.forget_images();
                }
                let id = created?;
                let pod = self.worker.pod_ref();
                let of = [&pod.name, &pod.namespace, &spec.name, id.as_str()];
                if let Some(log_path) = &spec.log_path
                    && let Err(error) = collected::link(&self.kubelet.places.collected, log_path, of)
                {
                    warn!(%error, "cannot link the container log; log collectors will not find it");
                }
                self.made = Some(id);
            }
            Step::StartContainer(target) => runtime.start(&self.id(target)?).await?,
            Step::StopContainer { target, deadline, grace_min } => {
                runtime.stop(&self.id(target)?, until(*deadline).max(*grace_min)).await?;
            }
            Step::ResizeContainer { target, resources, label } => {
                let labels = label.iter().cloned().collect();
                runtime.update(&self.id(target)?, resources, &labels).await?;
                // A resize produces no runtime event, so relist explicitly.
                super::feed::list(self.kubelet, super::cache::Scope::Pod(&self.worker.uid)).await?;
            }
            Step::BoundPod { group, resources } => runtime.bound(group, resources).await?,
            Step::RemoveContainer { target, log } => {
                runtime.remove(&self.id(target)?).await?;
                if let Some(log) = log {
                    kept_logs::put_attempt(self.kubelet, log).await;
                    remove_log(log)?;
                }
            }
            Step::StopSandbox { id } => runtime.stop_sandbox(id).await?,
            Step::RemoveSandbox { id } => runtime.remove_sandbox(id).await?,
            other => return Err(Failure(format!("not a runtime step: {other:?}"))),
        }
        Ok(())
    }

    fn id(&self, target: &Target) -> Result<ContainerId, Failure> {
        let made = || self.made.clone();
        let id = target.id.clone().or_else(made);
        id.ok_or_else(|| Failure(format!("container {:?} has not been created", target.name)))
    }

    fn checks(&self, target: &Target) -> Checks<'_> {
        let id = target.id.clone().or_else(|| self.made.clone()).unwrap_or_default();
        Checks { runtime: &*self.kubelet.runtime, container: id }
    }

    async fn pull(&self, reference: &str, secrets: &[String], any: bool) -> Outcome {
        if any && let Some(image) = self.fetch(reference, Standing::Imported).await {
            return Outcome::Pulled(image);
        }
        let known = self.credentials(secrets, reference).await;
        // Without credentials, pull anonymously.
        let mut tries: Vec<Option<Credentials>> = known.into_iter().map(Some).collect();
        if tries.is_empty() {
            tries.push(None);
        }
        let (mut refusals, mut is_silent) = (Vec::new(), true);
        for credentials in tries {
            match self.pull_as(reference, credentials.as_ref()).await {
                Ok(image) => return Outcome::Pulled(image),
                Err(error) => {
                    is_silent &= matches!(error, PullError::Unreachable { .. });
                    refusals.push(told(&error));
                }
            }
        }
        if any
            && is_silent
            && let Some(image) = self.fetch(reference, Standing::Public).await
        {
            return Outcome::Pulled(image);
        }
        refusals.dedup();
        let message = refusals.join(", ");
        Outcome::Failed { message: if refusals.len() > 1 { format!("[{message}]") } else { message } }
    }

    /// Returns the credentials for an image, those from the pod's pull secrets first.
    async fn credentials(&self, secrets: &[String], reference: &str) -> Vec<Credentials> {
        let (kubelet, pod) = (self.kubelet, self.worker.pod_ref());
        let mut known = kubelet.references.credentials(&pod.namespace, secrets, reference).await;
        let object = kubelet.pod(&self.worker.uid).unwrap_or_default();
        let service_account = text(&object, "/spec/serviceAccountName");
        let asker = Asker { api: &kubelet.api, pod: &pod, service_account };
        known.extend(kubelet.providers.credentials(reference, &asker).await);
        known
    }

    /// Fetches an unrestricted image from another node, if one has it.
    async fn fetch(&self, reference: &str, standing: Standing) -> Option<Image> {
        let image = Image::from(self.kubelet.peer_images.as_ref()?.fetch(reference, standing).await?);
        self.kubelet.cache.forget_images();
        if standing == Standing::Public
            && let Err(error) = self.kubelet.pulled.came(reference, &image, None)
        {
            warn!(image = reference, %error, "cannot write the image pull record");
        }
        Some(image)
    }

    async fn pull_as(&self, reference: &str, credentials: Option<&Credentials>) -> Result<Image, PullError> {
        let pulled = &self.kubelet.pulled;
        let unwritten = PullError::unwritten(reference);
        if credentials.is_some() {
            pulled.begins(reference).map_err(&unwritten)?;
        }
        match self.kubelet.runtime.pull(reference, credentials).await {
            Ok(image) => {
                self.kubelet.cache.forget_images();
                let image = Image::from(image);
                pulled.came(reference, &image, credentials).map_err(&unwritten)?;
                Ok(image)
            }
            Err(error) => {
                pulled.failed(reference).map_err(&unwritten)?;
                Err(error)
            }
        }
    }

    async fn prepare_volumes(&self, set: &VolumeSet) -> Result<(), Failure> {
        let pod = self.worker.pod_ref();
        self.show_images(set).await?;
        let before = self.worker.inner.lock().tokens.clone();
        let mut writer = volumes::Writer { kubelet: self.kubelet, pod: &pod, tokens: before };
        writer.prepare(set).await?;
        let mut inner = self.worker.inner.lock();
        inner.tokens = writer.tokens;
        inner.volumes = Volumes::Ready { fingerprint: set.fingerprint };
        Ok(())
    }

    async fn remove_volumes(&self) -> Result<(), Failure> {
        let dir = self.kubelet.pod_dir(&self.worker.uid);
        self.release_images(&dir).await?;
        if self.kubelet.csi.has(&self.worker.uid) {
            // Keep the volumes marked as present, so that teardown is retried if a driver fails.
            self.worker.inner.lock().volumes = Volumes::Ready { fingerprint: 0 };
        }
        volumes::mounts::blocking(move || volumes::remove(&dir)).await?;
        Csi::unmount(self.kubelet, &self.worker.uid).await?;
        self.worker.inner.lock().volumes = Volumes::Absent;
        Ok(())
    }

    fn network(&self) -> Result<Arc<dyn super::network::Network>, Failure> {
        let network = self.kubelet.network.borrow().clone();
        network.ok_or_else(|| Failure("the pod network is not ready".to_owned()))
    }

    async fn attach(&self) -> Result<(), Failure> {
        let attachment = self.attach_network().await?;
        let network = Network { namespace: attachment.netns, addresses: attachment.addresses };
        self.worker.inner.lock().network = Some(network);
        Ok(())
    }

    async fn detach(&self) -> Result<(), Failure> {
        self.network()?.detach(&self.worker.uid).await?;
        self.worker.inner.lock().network = None;
        Ok(())
    }

    async fn hook(&self, target: &Target, action: &HookAction, limit: Option<Duration>) -> Result<(), Failure> {
        let run = async {
            match action {
                HookAction::Sleep(duration) => {
                    tokio::time::sleep(*duration).await;
                    Ok(())
                }
                HookAction::Check(check) => self.checks(target).hook(check).await,
            }
        };
        let ended = match limit {
            Some(limit) => timeout(limit, run).await.map_err(|_| format!("timed out after {limit:?}"))?,
            None => run.await,
        };
        Ok(ended?)
    }

    async fn confirm(&self, uid: &str) -> Result<(), Failure> {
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
