//! Obtains a pod's images from registries and other nodes, and records whose credentials were used.

use std::io;
use std::sync::Arc;

use api::kinds::secret::SECRET;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_views::{Pod, Secret, ServiceAccount};
use container_runtime::pushed::is_pushed;
use container_runtime::{Credentials, PullError};
use kubelet_core::eviction;
use kubelet_core::observed::{Image, Observed};
use kubelet_core::pod_spec::PodContainers;
use tracing::warn;

use super::{StepError, StepExecutor};
use crate::images::credential_providers::PullIdentity;
use crate::images::pull_records::{ImageSource, Login, Owner, PullRecords, logins_of};
use crate::pods::reboot;

impl StepExecutor<'_> {
    /// Pulls a container's image, unless the pod turns out to have access to the local copy. A plan sees only the
    /// pod's Secrets, not its ServiceAccount or the credential providers.
    pub(super) async fn pull_for(
        &self,
        container: &str,
        reference: &str,
        secrets: &[String],
        any: bool,
    ) -> Result<Image, StepError> {
        // A node without quorum probably cannot reach the registry either, and no controller would replace the pod.
        if let Some(image) = self.image_of_earlier_attempt(container, reference).await
            && reboot::is_cut_off(&self.kubelet.api, &self.kubelet.node.name).await
        {
            warn!(image = reference, "no quorum is reachable; restarting a container without pulling its image");
            return Ok(image);
        }

        if self.accepts_local_image(container)
            && let Ok(Some(image)) =
                self.kubelet.runtime.client.image(reference).await.map(|image| image.map(Image::from))
            && self.has_access(reference, &image, secrets).await
        {
            return Ok(image);
        }

        self.pull(reference, secrets, any).await
    }

    /// Returns the local image if this container has already run it, which proves that the pod has access to it.
    async fn image_of_earlier_attempt(&self, container: &str, reference: &str) -> Option<Image> {
        let mut observed = Observed::default();
        self.kubelet.runtime.cache.observe(&self.worker.uid, &mut observed);
        let attempts = observed.containers.iter().filter(|attempt| attempt.name == container);
        let latest = attempts.max_by_key(|attempt| attempt.attempt)?;

        let image = self.kubelet.runtime.client.image(reference).await.ok()??;
        (image.digest == latest.image_digest).then(|| image.into())
    }

    fn pulling_pod(&self) -> Option<Pod> {
        self.kubelet.pod(&self.worker.uid).map(Pod::from)
    }

    /// Returns whether a container's pull policy is `IfNotPresent`.
    fn accepts_local_image(&self, container: &str) -> bool {
        let Some(pod) = self.pulling_pod() else { return false };

        pod.container(container).is_some_and(|(_, spec)| spec.image_pull_policy() == "IfNotPresent")
    }

    /// Returns whether the pod may use a local image without contacting its registry.
    pub(super) async fn has_access(&self, reference: &str, image: &Image, secrets: &[String]) -> bool {
        let records = &self.kubelet.images.records;
        if records.may_use(reference, image, &[]) {
            return true;
        }

        // This comes before the providers, which may be down together with their registry.
        if self.service_account().await.is_some_and(|account| records.was_pulled_by(image, &account)) {
            return true;
        }

        records.may_use(reference, image, &self.logins(secrets, reference).await)
    }

    /// Pulls an image. If `any` image of that name will do, it may also come from another node.
    pub(super) async fn pull(&self, reference: &str, secrets: &[String], any: bool) -> Result<Image, StepError> {
        let is_critical = self.pulling_pod().is_some_and(|pod| eviction::is_critical(&pod));
        let pull = Box::pin(self.pull_from_any_source(reference, secrets, any));
        let Some(result) = self.kubelet.images.pulls.run(pull, is_critical).await else {
            return Err(StepError::NoSpaceForImage { reference: reference.to_owned() });
        };

        let image = result.map_err(StepError::Pull)?;
        self.kubelet.runtime.cache.forget_images();
        Ok(image)
    }

    /// Pulls an image with each matching login in turn, and returns all errors if none works. `any` means that any copy
    /// of the image will do, so it may come from another node.
    async fn pull_from_any_source(
        &self,
        reference: &str,
        secrets: &[String],
        any: bool,
    ) -> Result<Image, Vec<PullError>> {
        if is_pushed(reference)
            && let Some(peers) = &self.kubelet.images.peers
        {
            return peers.pull_pushed(reference).await.map(Image::from).map_err(|error| vec![error]);
        }
        if any && let Some(image) = self.copy_from_peer(reference, ImageSource::Imported).await {
            return Ok(image);
        }

        let mut attempts: Vec<_> = self.logins(secrets, reference).await.into_iter().map(Some).collect();
        if attempts.is_empty() {
            attempts.push(None);
        }

        let mut errors = Vec::new();
        for login in attempts {
            match self.pull_as(reference, login).await {
                Ok(image) => return Ok(image),
                Err(error) => errors.push(error),
            }
        }

        let is_registry_down = errors.iter().all(|error| matches!(error, PullError::Unreachable { .. }));
        if any
            && is_registry_down
            && let Some(image) = self.copy_from_peer(reference, ImageSource::Public).await
        {
            if let Err(error) = self.record_pull(reference, &image, None).await {
                warn!(image = reference, %error, "cannot write the image pull record");
            }
            return Ok(image);
        }

        Err(errors)
    }

    /// Copies an image from another node. Returns `None` if sharing is off or no node provides it.
    async fn copy_from_peer(&self, reference: &str, source: ImageSource) -> Option<Image> {
        self.kubelet.images.peers.as_ref()?.fetch(reference, source).await.map(Image::from)
    }

    /// Pulls an image with `login`, or else with the node's login or anonymously, and updates the pull records. Only an
    /// anonymous pull shares layers with other nodes.
    async fn pull_as(&self, reference: &str, login: Option<Login>) -> Result<Image, PullError> {
        let credentials = login.as_ref().map(|login| login.credentials.clone());
        let login = login.or_else(|| self.node_login(reference));
        if login.is_some() {
            self.record(reference, PullRecords::record_start).await?;
        }

        let pulled = match (&login, &self.kubelet.images.peers) {
            (None, Some(peers)) => self.kubelet.runtime.client.pull_shared(reference, peers.layers()).await,
            _ => self.kubelet.runtime.client.pull(reference, credentials.as_ref()).await,
        };

        let pulled = pulled.map(Image::from);
        match &pulled {
            Ok(image) => self.record_pull(reference, image, login).await?,
            Err(_) if login.is_some() => self.record(reference, PullRecords::record_failure).await?,
            // A pod without credentials must not clear the mark of another pod's pull.
            Err(_) => {}
        }

        pulled
    }

    /// Returns a login that stands for the credentials in the node's `registries.yaml`, which only the runtime reads,
    /// or `None` if there are none. An image that is pulled with a login is not shared with other nodes.
    fn node_login(&self, reference: &str) -> Option<Login> {
        let login = Login { credentials: Credentials::default(), owner: Owner::Node };
        self.kubelet.runtime.client.has_node_credentials(reference).then_some(login)
    }

    async fn record_pull(&self, reference: &str, image: &Image, login: Option<Login>) -> Result<(), PullError> {
        let image = image.clone();
        self.record(reference, move |records, reference| records.record_pull(reference, &image, login.as_ref())).await
    }

    /// Changes the records on a blocking thread, because they are synced to disk.
    async fn record(
        &self,
        reference: &str,
        change: impl FnOnce(&PullRecords, &str) -> io::Result<()> + Send + 'static,
    ) -> Result<(), PullError> {
        let records = self.kubelet.images.records.clone();
        let name = reference.to_owned();

        let written = tokio::task::spawn_blocking(move || change(&records, &name)).await;
        written.map_err(io::Error::other).flatten().map_err(PullError::record_failed(reference))
    }

    /// Returns the credentials for an image, those from the pod's pull Secrets first.
    async fn logins(&self, secrets: &[String], reference: &str) -> Vec<Login> {
        let pod = self.worker.pod_ref();
        let mut logins = Vec::new();
        for name in secrets {
            // As upstream, the pull proceeds without a Secret that is missing or invalid.
            let Some(secret) = self.pull_secret(&pod.namespace, name).await else { continue };
            match logins_of(&secret, reference) {
                Ok(matching) => logins.extend(matching),
                Err(error) => warn!(namespace = pod.namespace, secret = name, %error, "invalid image pull secret"),
            }
        }

        let service_account = &self.service_account_name();
        let identity = PullIdentity { api: &self.kubelet.api, pod: &pod, service_account };
        logins.extend(self.kubelet.images.providers.credentials(reference, &identity).await);
        logins
    }

    /// Fetches a Secret. While the API is unavailable, returns the cached one.
    async fn pull_secret(&self, namespace: &str, name: &str) -> Option<Secret> {
        match self.kubelet.api.get(&SECRET, namespace, name).await {
            Ok(secret) => Some(secret.into()),
            Err(error) if [403, 404].contains(&error.code()) => None,
            Err(_) => self
                .kubelet
                .pods
                .references
                .cached(&SECRET, namespace, name)
                .map(Arc::unwrap_or_clone)
                .map(Secret::from),
        }
    }

    fn service_account_name(&self) -> String {
        let pod = self.kubelet.pod(&self.worker.uid).unwrap_or_default();
        Pod::of(&pod).spec().service_account_name().to_owned()
    }

    /// Returns the pod's ServiceAccount as an owner of credentials, or `None` if it has none or it cannot be fetched.
    async fn service_account(&self) -> Option<Owner> {
        let name = self.service_account_name();
        if name.is_empty() {
            return None;
        }

        let account = self.kubelet.api.get(&SERVICE_ACCOUNT, &self.worker.pod_ref().namespace, &name).await.ok()?;
        Some(Owner::ServiceAccount(ServiceAccount::of(&account).metadata().uid().to_owned()))
    }
}
