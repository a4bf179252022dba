//! Mounts a CSI volume: stages it once per node, then publishes it for each pod.

use std::collections::{BTreeMap, HashMap};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::read::entries;
use api::kinds::secret::SECRET;
use api_json::json;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use container_runtime::PodRef;
use kubelet_core::model::Pod;
use kubelet_core::volume::{CsiDriverSpec, CsiVolume, EXPANSION_FAILED, Expansion, TokenRequest, Volume};

use super::expand::expand;
use super::record::{Record, State};
use super::wire::{
    Access, EXPAND_VOLUME, Empty, ExpandRequest, MountVolume, PublishRequest, SINGLE_NODE_MULTI_WRITER,
    STAGE_UNSTAGE_VOLUME, StageRequest, VOLUME_MOUNT_GROUP, VolumeCapability,
};
use super::{Csi, Driver, Key, attachment, is_final, set_state};
use crate::context::KubeletContext;
use crate::plugins::grpc::client::format_status;
use crate::volumes::mounts::blocking;
use crate::volumes::{mounts, persistent, tokens};

/// The token lifetime in seconds if the driver requests none.
const TOKEN_SECONDS: i64 = 3_600;

/// A mount operation in progress.
struct Mounting {
    kubelet: Arc<KubeletContext>,
    pod: PodRef,
    volume: Volume,
    csi_volume: CsiVolume,
    record: Record,
    key: Key,
    driver_spec: CsiDriverSpec,
    /// The publish context from the controller that attached the volume.
    publish_context: HashMap<String, String>,
}

impl Csi {
    /// Mounts a volume for a pod. With `republish`, an already mounted volume is published again. A started operation
    /// completes even if the caller is dropped, because the driver would continue too.
    ///
    /// # Errors
    /// Returns the message for upstream's `FailedMount` Event.
    pub async fn mount(
        kubelet: &Arc<KubeletContext>,
        pod: &PodRef,
        volume: &Volume,
        csi_volume: &CsiVolume,
        republish: bool,
    ) -> Result<(), String> {
        let failed = |why: String| format!("MountVolume.SetUp failed for volume {:?} : {why}", csi_volume.name);
        let key = (pod.uid.clone(), csi_volume.name.clone());
        let record = {
            let mut volumes = kubelet.csi.volumes.lock();
            if republish && !volumes.contains_key(&key) {
                return Ok(());
            }
            volumes.entry(key.clone()).or_insert_with(|| Record::of(csi_volume, &pod.uid, &kubelet.name)).clone()
        };
        let mounted = record.state == State::Mounted && is_mounted(&volume.path).await.map_err(failed)?;
        let is_large = |expansion: &Expansion| expansion.is_reported && record.bytes >= expansion.bytes;
        if mounted && !republish && csi_volume.expansion.as_ref().is_none_or(is_large) {
            return Ok(());
        }
        let driver = kubelet.csi.driver(&csi_volume.driver).await;
        let driver = driver
            .map_err(|why| failed(format!("kubernetes.io/csi: mounter.SetUpAt failed to get CSI client: {why}")))?;
        let driver_spec = driver_spec(kubelet, &csi_volume.driver).await.map_err(failed)?;
        driver_spec.permit(csi_volume).map_err(failed)?;
        let attached = match driver_spec.attach_required && !csi_volume.is_ephemeral() {
            true => attachment::wait(kubelet, &key).await.map_err(failed)?,
            false => {
                attachment::stop_waiting(&kubelet.csi, &key);
                HashMap::new()
            }
        };
        let mounting = Mounting {
            kubelet: kubelet.clone(),
            pod: pod.clone(),
            volume: volume.clone(),
            csi_volume: csi_volume.clone(),
            record,
            key,
            driver_spec,
            publish_context: attached,
        };
        tokio::spawn(mounting.run(driver, mounted, republish)).await.map_err(|panic| panic.to_string())?
    }
}

async fn is_mounted(path: &Path) -> Result<bool, String> {
    let path = path.to_owned();
    blocking(move || mounts::is_mounted(&path)).await
}

async fn driver_spec(kubelet: &KubeletContext, driver: &str) -> Result<CsiDriverSpec, String> {
    match kubelet.api.get(&CSI_DRIVER, "", driver).await {
        Ok(driver) => Ok(CsiDriverSpec::read(&driver)),
        Err(error) if error.code() == 404 => Ok(CsiDriverSpec::default()),
        Err(error) => Err(error.to_string()),
    }
}

impl Mounting {
    async fn run(self, driver: Driver, mounted: bool, republish: bool) -> Result<(), String> {
        let volume_lock = self.kubelet.csi.volume_lock(&self.record);
        let _guard = volume_lock.lock().await;
        let name = &self.csi_volume.name;
        let failed = |what: &str, why: String| format!("MountVolume.{what} failed for volume {name:?} : {why}");
        let set_up = |why| failed("SetUp", why);
        // The pod may have been deleted while this task waited for the lock.
        let state = self.kubelet.csi.volumes.lock().get(&self.key).map(|record| record.state);
        let state = state.ok_or_else(|| set_up("the pod no longer needs the volume".to_owned()))?;
        let capabilities = driver.capabilities().await.map_err(|status| set_up(format_status(&status)))?;
        let stages = !self.csi_volume.is_ephemeral() && capabilities.contains(&STAGE_UNSTAGE_VOLUME);
        if !mounted {
            self.save_state(State::Mounting).await.map_err(set_up)?;
            if stages {
                self.stage(&driver, &capabilities, state).await.map_err(|why| failed("MountDevice", why))?;
            }
        }
        if !mounted || republish {
            self.publish(&driver, &capabilities, stages).await.map_err(set_up)?;
        }
        if !mounted {
            self.save_state(State::Mounted).await.map_err(set_up)?;
        }
        if let Some(expansion) = &self.csi_volume.expansion {
            // A volume that another node expanded already has its full size when it is first mounted.
            let is_due = !expansion.is_reported || mounted && self.record.bytes < expansion.bytes;
            if is_due && capabilities.contains(&EXPAND_VOLUME) && !self.csi_volume.read_only {
                let what = if mounted { EXPANSION_FAILED } else { "MountVolume.Setup failed while expanding volume" };
                let expanded = self.expand(&driver, &capabilities, stages, expansion).await;
                expanded.map_err(|why| format!("{what} for volume {name:?} : {why}"))?;
            }
            if self.record.bytes != expansion.bytes {
                self.save_size(expansion.bytes).await.map_err(set_up)?;
            }
        }
        Ok(())
    }

    async fn expand(
        &self,
        driver: &Driver,
        capabilities: &[i32],
        stages: bool,
        expansion: &Expansion,
    ) -> Result<(), String> {
        let request = ExpandRequest {
            volume: self.record.handle.clone(),
            path: self.driver_path(&self.volume.path),
            range: None,
            staging_path: self.staging(stages),
            capability: Some(self.capability(capabilities)),
            secrets: self.secrets(self.csi_volume.secrets.expand.as_ref(), "NodeExpandSecretRef").await?,
        };
        expand(&self.kubelet, driver, request, (&self.csi_volume.name, &self.pod.uid), expansion).await
    }

    async fn save_size(&self, bytes: i64) -> Result<(), String> {
        if let Some(record) = self.kubelet.csi.volumes.lock().get_mut(&self.key) {
            record.bytes = bytes;
        }
        self.save_state(State::Mounted).await
    }

    async fn save_state(&self, state: State) -> Result<(), String> {
        if let Some(record) = self.kubelet.csi.volumes.lock().get_mut(&self.key) {
            record.requires_republish = self.driver_spec.requires_republish;
        }
        set_state(&self.kubelet, &self.key, state).await
    }

    /// Returns the staging path as the driver sees it, or an empty string if the driver does not stage.
    fn staging(&self, stages: bool) -> String {
        if stages { self.driver_path(&self.kubelet.csi.staging(&self.record)) } else { String::new() }
    }

    /// Stages the volume. `before` is its state before this attempt.
    async fn stage(&self, driver: &Driver, capabilities: &[i32], before: State) -> Result<(), String> {
        let path = self.kubelet.csi.staging(&self.record);
        if self.kubelet.csi.is_mounted_by_other(&self.key, &self.record) && is_mounted(&path).await? {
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
        let staged: Result<Empty, _> = driver.call("/csi.v1.Node/NodeStageVolume", request).await;
        let Err(status) = staged else { return Ok(()) };
        if before == State::Pending && is_final(&status) {
            // Nothing was staged. Deleting the pod must not depend on a driver that rejects the volume.
            set_state(&self.kubelet, &self.key, State::Pending).await?;
            self.kubelet.csi.remove_unused_dirs(&self.key, &self.record).await?;
        }
        Err(format_status(&status))
    }

    async fn publish(&self, driver: &Driver, capabilities: &[i32], staged: bool) -> Result<(), String> {
        let target = &self.volume.path;
        // The driver creates the last path component.
        create_dir(target.parent().unwrap_or(target)).await?;
        let mut attributes = self.csi_volume.attributes.clone();
        let mut secrets = self.secrets(self.csi_volume.secrets.publish.as_ref(), "NodePublishSecretRef").await?;
        let object = self.kubelet.pod(&self.pod.uid).ok_or("the pod is gone")?;
        let pod = Pod::read(&object).map_err(|error| error.to_string())?;
        attributes.extend(self.driver_spec.pod_info(&pod, &self.csi_volume));
        match self.tokens(&pod).await? {
            Some((key, tokens)) if self.driver_spec.has_secret_tokens => _ = secrets.insert(key, tokens),
            Some((key, tokens)) => _ = attributes.insert(key, tokens),
            None => {}
        }
        let request = PublishRequest {
            volume: self.record.handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_path: self.staging(staged),
            target_path: self.driver_path(target),
            capability: Some(self.capability(capabilities)),
            read_only: self.csi_volume.read_only,
            secrets,
            attributes: attributes.into_iter().collect(),
        };
        let published: Result<Empty, _> = driver.call("/csi.v1.Node/NodePublishVolume", request).await;
        published.map_err(|status| format_status(&status))?;
        self.apply_fs_group(capabilities).await
    }

    /// Applies `fsGroup` to the volume, unless the driver does so itself.
    async fn apply_fs_group(&self, capabilities: &[i32]) -> Result<(), String> {
        let group = self.volume.fs_group.filter(|_| self.driver_spec.applies_fs_group(&self.csi_volume));
        let Some(group) = group.filter(|_| !capabilities.contains(&VOLUME_MOUNT_GROUP)) else { return Ok(()) };
        let marker = self.kubelet.pod_dir(&self.pod.uid).join("volumes").join(&self.volume.name);
        let (path, on_root_mismatch) = (self.volume.path.clone(), self.csi_volume.on_root_mismatch);
        let given = blocking(move || persistent::prepare(&path, &marker, false, on_root_mismatch, Some(group))).await;
        given.map_err(|why| format!("applyFSGroup failed for vol {}: {why}", self.record.handle))
    }

    fn driver_path(&self, path: &Path) -> String {
        self.kubelet.csi.root.container_path(path).display().to_string()
    }

    fn capability(&self, capabilities: &[i32]) -> VolumeCapability {
        let access = Some(Access {
            mode: mode(&self.csi_volume.access_modes, capabilities.contains(&SINGLE_NODE_MULTI_WRITER)),
        });
        if self.csi_volume.is_device {
            return VolumeCapability { device: Some(Empty {}), mount: None, access };
        }

        // `fsGroupPolicy` restricts only the kubelet. A driver that applies the group itself always receives it.
        let group = self.volume.fs_group.filter(|_| capabilities.contains(&VOLUME_MOUNT_GROUP));
        let mount = MountVolume {
            fs_type: self.csi_volume.fs_type.clone(),
            options: self.csi_volume.options.clone(),
            group: group.map(|group| group.to_string()).unwrap_or_default(),
        };
        VolumeCapability { device: None, mount: Some(mount), access }
    }

    async fn secrets(&self, of: Option<&(String, String)>, what: &str) -> Result<HashMap<String, String>, String> {
        let Some((namespace, name)) = of else { return Ok(HashMap::new()) };
        let secret = self.kubelet.api.get(&SECRET, namespace, name).await;
        let secret = secret.map_err(|error| format!("fetching {what} {namespace}/{name} failed: {error}"))?;
        let decoded = entries(&secret, "/data").filter_map(|(key, value)| {
            Some((key.to_owned(), String::from_utf8_lossy(&STANDARD.decode(value.as_str()?).ok()?).into_owned()))
        });
        Ok(decoded.collect())
    }

    /// Returns the service account tokens that the driver requests, as JSON keyed by audience.
    async fn tokens(&self, pod: &Pod) -> Result<Option<(String, String)>, String> {
        let mut all = BTreeMap::new();
        for (audience, seconds) in &self.driver_spec.tokens {
            let request = TokenRequest {
                key: String::new(),
                service_account: pod.spec.service_account_name.clone(),
                audience: Some(audience.clone()).filter(|audience| !audience.is_empty()),
                expiration_seconds: seconds.unwrap_or(TOKEN_SECONDS),
                renew: true,
            };
            let (token, times) = tokens::request_token(&self.kubelet.api, &self.pod, &request)
                .await
                .map_err(|error| error.to_string())?;
            let expires = api::meta::time(times.expires_at);
            let token = String::from_utf8_lossy(&token).into_owned();
            all.insert(audience.clone(), json!({ "token": token, "expirationTimestamp": expires }));
        }
        let text = || ("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), json!(all).to_string());
        Ok((!all.is_empty()).then(text))
    }
}

async fn create_dir(path: &Path) -> Result<(), String> {
    let path = path.to_owned();
    blocking(move || DirBuilder::new().recursive(true).mode(0o750).create(path)).await
}

/// Maps the volume's first access mode to CSI's `AccessMode.Mode` number.
fn mode(modes: &[String], has_multi_writer_capability: bool) -> i32 {
    match modes.first().map_or("", String::as_str) {
        "ReadOnlyMany" => 3,
        "ReadWriteMany" => 5,
        "ReadWriteOncePod" if has_multi_writer_capability => 6,
        // An inline volume has no access mode.
        "ReadWriteOnce" | "" if has_multi_writer_capability => 7,
        _ => 1,
    }
}
