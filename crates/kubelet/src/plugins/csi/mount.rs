//! Mounts a CSI volume: stages it once per node, then publishes it for each pod.

use std::collections::{BTreeMap, HashMap};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::secret::SECRET;
use api_client::Api;
use api_common::ApiError;
use api_json::json;
use api_views::{CSIDriver, Pod, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use container_runtime::PodRef;
use kubelet_core::volume::{CsiDriverSpec, CsiVolume, Expansion, TokenRequest, Volume};
use tracing::Instrument;

use super::expand::expand;
use super::record::{Record, State};
use super::wire::{
    Access, EXPAND_VOLUME, Empty, ExpandRequest, MountVolume, PublishRequest, SINGLE_NODE_MULTI_WRITER,
    STAGE_UNSTAGE_VOLUME, StageRequest, VOLUME_MOUNT_GROUP, VolumeCapability,
};
use super::{Csi, CsiError, Driver, OperationError, VolumeKey, attachment, is_final};
use crate::volumes::mounts::blocking;
use crate::volumes::{mounts, persistent, tokens};

/// The token lifetime in seconds if the driver requests none.
const TOKEN_SECONDS: i64 = 3_600;

/// The key of the pod's tokens in a request's attributes or secrets.
const TOKENS_KEY: &str = "csi.storage.k8s.io/serviceAccount.tokens";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountMode {
    /// Mounts the volume unless it is mounted.
    Ensure,
    /// Publishes the volume again, if the pod still has it.
    Republish,
}

/// CSI's `VolumeCapability.AccessMode.Mode`.
enum Mode {
    SingleNodeWriter = 1,
    MultiNodeReaderOnly = 3,
    MultiNodeMultiWriter = 5,
    SingleNodeSingleWriter = 6,
    SingleNodeMultiWriter = 7,
}

/// A mount operation in progress.
struct Mounting {
    csi: Arc<Csi>,
    driver: Driver,
    mode: MountMode,
    was_mounted: bool,
    pod: PodRef,
    volume: Volume,
    csi_volume: CsiVolume,
    record: Record,
    key: VolumeKey,
    driver_spec: CsiDriverSpec,
    /// The publish context from the controller that attached the volume.
    publish_context: HashMap<String, String>,
}

impl Csi {
    /// Mounts a volume for a pod. A started operation completes even if the caller is dropped, because the driver would
    /// continue too.
    pub(crate) async fn mount(
        self: &Arc<Self>,
        pod: &PodRef,
        volume: &Volume,
        csi_volume: &CsiVolume,
        mode: MountMode,
    ) -> Result<(), OperationError> {
        match self.prepare_mount(pod, volume, csi_volume, mode).await {
            Ok(Some(mounting)) => tokio::spawn(mounting.run().in_current_span()).await?,
            Ok(None) => Ok(()),
            Err(cause) => Err(OperationError::SetUp { volume: csi_volume.name.clone(), cause }),
        }
    }

    /// Finds the driver and waits for the attachment. Returns `None` if the volume needs no operation.
    async fn prepare_mount(
        self: &Arc<Self>,
        pod: &PodRef,
        volume: &Volume,
        csi_volume: &CsiVolume,
        mode: MountMode,
    ) -> Result<Option<Mounting>, CsiError> {
        let key = VolumeKey { pod: pod.uid.clone(), volume: csi_volume.name.clone() };
        let record = {
            let mut volumes = self.volumes.lock();
            if mode == MountMode::Republish && !volumes.contains_key(&key) {
                return Ok(None);
            }
            volumes.entry(key.clone()).or_insert_with(|| Record::of(csi_volume, &pod.uid, &self.handles.name)).clone()
        };

        let was_mounted = record.state == State::Mounted && is_mounted(&volume.path).await?;
        let is_complete = |expansion: &Expansion| expansion.is_reported && record.bytes >= expansion.bytes;
        if was_mounted && mode == MountMode::Ensure && csi_volume.expansion.as_ref().is_none_or(is_complete) {
            return Ok(None);
        }

        let driver = self.driver(&csi_volume.driver).await.map_err(CsiError::NoDriverToMount)?;
        let driver_spec = driver_spec(&self.handles.api, &csi_volume.driver).await?;
        driver_spec.permit(csi_volume)?;

        let publish_context = if driver_spec.attach_required && !csi_volume.is_ephemeral() {
            attachment::wait(self, &key).await?
        } else {
            attachment::stop_waiting(self, &key);
            HashMap::new()
        };

        Ok(Some(Mounting {
            csi: self.clone(),
            driver,
            mode,
            was_mounted,
            pod: pod.clone(),
            volume: volume.clone(),
            csi_volume: csi_volume.clone(),
            record,
            key,
            driver_spec,
            publish_context,
        }))
    }
}

async fn is_mounted(path: &Path) -> io::Result<bool> {
    let path = path.to_owned();
    blocking(move || mounts::is_mounted(&path)).await
}

async fn driver_spec(api: &Api, driver: &str) -> Result<CsiDriverSpec, ApiError> {
    match api.get(&CSI_DRIVER, "", driver).await {
        Ok(driver) => Ok(CsiDriverSpec::read(CSIDriver::of(&driver))),
        Err(error) if error.code() == 404 => Ok(CsiDriverSpec::default()),
        Err(error) => Err(error),
    }
}

impl Mounting {
    /// Stages, publishes and expands the volume, as far as each is needed, under the volume's lock.
    async fn run(self) -> Result<(), OperationError> {
        let set_up_failed = |cause| OperationError::SetUp { volume: self.key.volume.clone(), cause };
        let stage_failed = |cause| OperationError::Stage { volume: self.key.volume.clone(), cause };

        let volume_lock = self.csi.volume_lock(&self.record);
        let _guard = volume_lock.lock().await;

        // The pod may have been deleted while this task waited for the lock.
        let Some(before) = self.csi.record(&self.key) else { return Err(set_up_failed(CsiError::NotNeeded)) };
        let capabilities = self.driver.capabilities().await.map_err(|status| set_up_failed(status.into()))?;

        if !self.was_mounted {
            self.save_state(State::Mounting).await.map_err(set_up_failed)?;
            if self.needs_staging(&capabilities) {
                self.stage(&capabilities, before.state).await.map_err(stage_failed)?;
            }
            self.publish(&capabilities).await.map_err(set_up_failed)?;
            self.save_state(State::Mounted).await.map_err(set_up_failed)?;
        } else if self.mode == MountMode::Republish {
            self.publish(&capabilities).await.map_err(set_up_failed)?;
        }

        if let Some(expansion) = &self.csi_volume.expansion {
            self.expand_if_due(&capabilities, expansion).await.map_err(|cause| self.expansion_failed(cause))?;
            if self.record.bytes != expansion.bytes {
                self.save_size(expansion.bytes).await.map_err(set_up_failed)?;
            }
        }
        Ok(())
    }

    /// Calls `NodeExpandVolume` if the driver supports it and the volume still has to grow on this node.
    async fn expand_if_due(&self, capabilities: &[i32], expansion: &Expansion) -> Result<(), CsiError> {
        if !capabilities.contains(&EXPAND_VOLUME) || self.csi_volume.read_only {
            return Ok(());
        }

        // A volume that another node expanded already has its full size when it is first mounted.
        let has_old_size = self.was_mounted && self.record.bytes < expansion.bytes;
        if expansion.is_reported && !has_old_size {
            return Ok(());
        }

        let request = ExpandRequest {
            volume: self.record.handle.clone(),
            path: self.driver_path(&self.volume.path),
            range: None,
            staging_path: self.staging(capabilities),
            capability: Some(self.capability(capabilities)),
            secrets: self.secrets(self.csi_volume.secrets.expand.as_ref(), "NodeExpandSecretRef").await?,
        };
        expand(&self.csi.handles, &self.driver, request, &self.key, expansion).await
    }

    fn expansion_failed(&self, cause: CsiError) -> OperationError {
        let volume = self.key.volume.clone();
        if self.was_mounted {
            OperationError::ExpandInUse { volume, cause }
        } else {
            OperationError::ExpandAtMount { volume, cause }
        }
    }

    async fn save_size(&self, bytes: i64) -> Result<(), CsiError> {
        if let Some(record) = self.csi.volumes.lock().get_mut(&self.key) {
            record.bytes = bytes;
        }
        self.save_state(State::Mounted).await
    }

    async fn save_state(&self, state: State) -> Result<(), CsiError> {
        if let Some(record) = self.csi.volumes.lock().get_mut(&self.key) {
            record.requires_republish = self.driver_spec.requires_republish;
        }
        self.csi.set_state(&self.key, state).await
    }

    fn needs_staging(&self, capabilities: &[i32]) -> bool {
        !self.csi_volume.is_ephemeral() && capabilities.contains(&STAGE_UNSTAGE_VOLUME)
    }

    /// Returns the staging path as the driver sees it, or an empty string if the driver does not stage.
    fn staging(&self, capabilities: &[i32]) -> String {
        if self.needs_staging(capabilities) { self.driver_path(&self.csi.staging(&self.record)) } else { String::new() }
    }

    /// Stages the volume. `before` is its state before this attempt.
    async fn stage(&self, capabilities: &[i32], before: State) -> Result<(), CsiError> {
        let path = self.csi.staging(&self.record);
        if self.csi.is_mounted_by_other(&self.key, &self.record) && is_mounted(&path).await? {
            return Ok(());
        }

        create_dir(&path).await?;
        let request = StageRequest {
            volume: self.record.handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_path: self.driver_path(&path),
            capability: Some(self.capability(capabilities)),
            secrets: self.secrets(self.csi_volume.secrets.stage.as_ref(), "NodeStageSecretRef").await?,
            attributes: self.csi_volume.attributes.clone().into_iter().collect(),
        };
        let staged: Result<Empty, _> = self.driver.call("/csi.v1.Node/NodeStageVolume", request).await;
        let Err(status) = staged else { return Ok(()) };

        if before == State::Pending && is_final(&status) {
            // Nothing was staged. Deleting the pod must not depend on a driver that rejects the volume.
            self.csi.set_state(&self.key, State::Pending).await?;
            self.csi.remove_unused_dirs(&self.key, &self.record).await?;
        }
        Err(status.into())
    }

    /// Calls `NodePublishVolume` to mount the volume for the pod, then applies `fsGroup`.
    async fn publish(&self, capabilities: &[i32]) -> Result<(), CsiError> {
        // The driver creates the last path component.
        let target = &self.volume.path;
        create_dir(target.parent().unwrap_or(target)).await?;

        let mut attributes = self.csi_volume.attributes.clone();
        let mut secrets = self.secrets(self.csi_volume.secrets.publish.as_ref(), "NodePublishSecretRef").await?;

        let object = self.csi.handles.pods.desired(&self.pod.uid).ok_or(CsiError::PodGone)?;
        let pod = Pod::of(&object);
        attributes.extend(self.driver_spec.pod_info(pod, &self.csi_volume));

        if !self.driver_spec.tokens.is_empty() {
            let tokens = self.tokens(pod).await?;
            if self.driver_spec.has_secret_tokens {
                secrets.insert(TOKENS_KEY.to_owned(), tokens);
            } else {
                attributes.insert(TOKENS_KEY.to_owned(), tokens);
            }
        }

        let request = PublishRequest {
            volume: self.record.handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_path: self.staging(capabilities),
            target_path: self.driver_path(target),
            capability: Some(self.capability(capabilities)),
            read_only: self.csi_volume.read_only,
            secrets,
            attributes: attributes.into_iter().collect(),
        };
        let _: Empty = self.driver.call("/csi.v1.Node/NodePublishVolume", request).await?;

        self.apply_fs_group(capabilities).await
    }

    /// Applies `fsGroup` to the volume, unless the driver does so itself.
    async fn apply_fs_group(&self, capabilities: &[i32]) -> Result<(), CsiError> {
        let Some(group) = self.volume.fs_group else { return Ok(()) };
        if !self.driver_spec.applies_fs_group(&self.csi_volume) || capabilities.contains(&VOLUME_MOUNT_GROUP) {
            return Ok(());
        }

        let marker = self.csi.handles.pods_dir.join(&self.pod.uid).join("volumes").join(&self.volume.name);
        let path = self.volume.path.clone();
        let on_root_mismatch = self.csi_volume.on_root_mismatch;

        let applied = blocking(move || persistent::prepare(&path, &marker, false, on_root_mismatch, Some(group))).await;
        applied.map_err(|cause| CsiError::FsGroup { handle: self.record.handle.clone(), cause })
    }

    fn driver_path(&self, path: &Path) -> String {
        self.csi.root.container_path(path).display().to_string()
    }

    /// Returns the CSI `VolumeCapability` that describes how the pod uses the volume. `capabilities` are the driver's.
    fn capability(&self, capabilities: &[i32]) -> VolumeCapability {
        let mode = mode(&self.csi_volume.access_modes, capabilities.contains(&SINGLE_NODE_MULTI_WRITER));
        let access = Some(Access { mode: mode as i32 });
        if self.csi_volume.is_device {
            return VolumeCapability { device: Some(Empty {}), mount: None, access };
        }

        // `fsGroupPolicy` restricts only the kubelet. A driver that applies the group itself always receives it.
        let group = match self.volume.fs_group {
            Some(group) if capabilities.contains(&VOLUME_MOUNT_GROUP) => group.to_string(),
            _ => String::new(),
        };
        let mount =
            MountVolume { fs_type: self.csi_volume.fs_type.clone(), options: self.csi_volume.options.clone(), group };
        VolumeCapability { device: None, mount: Some(mount), access }
    }

    /// Returns the data of the Secret that the volume references in `field`.
    async fn secrets(
        &self,
        reference: Option<&(String, String)>,
        field: &'static str,
    ) -> Result<HashMap<String, String>, CsiError> {
        let Some((namespace, name)) = reference else { return Ok(HashMap::new()) };
        let secret = match self.csi.handles.api.get(&SECRET, namespace, name).await {
            Ok(secret) => Secret::from(secret),
            Err(cause) => return Err(CsiError::FetchSecret { field, secret: format!("{namespace}/{name}"), cause }),
        };

        let decoded = secret.data().iter().filter_map(|(key, value)| {
            let bytes = STANDARD.decode(value.as_str()?).ok()?;
            Some((key.to_owned(), String::from_utf8_lossy(&bytes).into_owned()))
        });
        Ok(decoded.collect())
    }

    /// Returns the service account tokens that the driver requests, as JSON keyed by audience.
    async fn tokens(&self, pod: &Pod) -> Result<String, CsiError> {
        let mut by_audience = BTreeMap::new();
        for (audience, seconds) in &self.driver_spec.tokens {
            let request = TokenRequest {
                key: String::new(),
                service_account: pod.spec().service_account_name().to_owned(),
                audience: Some(audience.clone()).filter(|audience| !audience.is_empty()),
                expiration_seconds: seconds.unwrap_or(TOKEN_SECONDS),
                renew: true,
            };
            let token = tokens::request_token(&self.csi.handles.api, &self.pod, &request).await?;

            let text = String::from_utf8_lossy(&token.bytes).into_owned();
            let expires = api::meta::time(token.validity.expires_at);
            by_audience.insert(audience.clone(), json!({ "token": text, "expirationTimestamp": expires }));
        }

        Ok(json!(by_audience).to_string())
    }
}

async fn create_dir(path: &Path) -> io::Result<()> {
    let path = path.to_owned();
    blocking(move || DirBuilder::new().recursive(true).mode(0o750).create(path)).await
}

/// Maps the volume's first access mode to CSI's.
fn mode(modes: &[String], has_multi_writer_capability: bool) -> Mode {
    match modes.first().map_or("", String::as_str) {
        "ReadOnlyMany" => Mode::MultiNodeReaderOnly,
        "ReadWriteMany" => Mode::MultiNodeMultiWriter,
        "ReadWriteOncePod" if has_multi_writer_capability => Mode::SingleNodeSingleWriter,
        // An inline volume has no access mode.
        "ReadWriteOnce" | "" if has_multi_writer_capability => Mode::SingleNodeMultiWriter,
        _ => Mode::SingleNodeWriter,
    }
}
