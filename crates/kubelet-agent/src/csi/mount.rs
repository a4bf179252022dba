//! Mounts a CSI volume: stages it once per node, then publishes it for each pod.

use std::collections::{BTreeMap, HashMap};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use api::kinds::{csi_driver::CSI_DRIVER, read::entries, secret::SECRET};
use base64::{Engine, engine::general_purpose::STANDARD};
use kubelet::model::Pod;
use kubelet::volume::{Driven, GROWTH_FAILED, Growth, Manner, TokenRequest, Volume};
use runtime::PodRef;
use serde_json::json;

use super::grow::grow;
use super::record::{Record, State};
use super::wire::{
    Access, Empty, Expand, GIVES_TO_GROUP, GROWS, MountUse, Publish, STAGES, Stage, TELLS_WRITERS_APART, Use,
};
use super::{Csi, Driver, Key, attached, note};
use crate::context::KubeletContext;
use crate::grpc::client::refusal;
use crate::volumes::{kept, mounts, mounts::blocking, tokens};

/// The token lifetime in seconds if the driver requests none.
const TOKEN_SECONDS: i64 = 3_600;

/// A mount operation in progress.
struct Mounting {
    kubelet: Arc<KubeletContext>,
    pod: PodRef,
    volume: Volume,
    driven: Driven,
    record: Record,
    key: Key,
    manner: Manner,
    /// The publish context from the controller that attached the volume.
    attached: HashMap<String, String>,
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
        driven: &Driven,
        again: bool,
    ) -> Result<(), String> {
        let failed = |why: String| format!("MountVolume.SetUp failed for volume {:?} : {why}", driven.name);
        let key = (pod.uid.clone(), driven.name.clone());
        let record = {
            let mut volumes = kubelet.csi.volumes.lock();
            if again && !volumes.contains_key(&key) {
                return Ok(());
            }
            volumes.entry(key.clone()).or_insert_with(|| Record::of(driven, &pod.uid, &kubelet.name)).clone()
        };
        let is_there = record.state == State::Mounted && is_mounted(&volume.path).await.map_err(failed)?;
        let is_large = |growth: &Growth| growth.is_told && record.bytes >= growth.bytes;
        if is_there && !again && driven.growth.as_ref().is_none_or(is_large) {
            return Ok(());
        }
        let driver = kubelet.csi.driver(&driven.driver).await;
        let driver = driver
            .map_err(|why| failed(format!("kubernetes.io/csi: mounter.SetUpAt failed to get CSI client: {why}")))?;
        let manner = manner(kubelet, &driven.driver).await.map_err(failed)?;
        manner.permit(driven).map_err(failed)?;
        let attached = match manner.attaches && !driven.is_ephemeral() {
            true => attached::wait(kubelet, &key).await.map_err(failed)?,
            false => HashMap::new(),
        };
        let mounting = Mounting {
            kubelet: kubelet.clone(),
            pod: pod.clone(),
            volume: volume.clone(),
            driven: driven.clone(),
            record,
            key,
            manner,
            attached,
        };
        tokio::spawn(mounting.run(driver, is_there, again)).await.map_err(|panic| panic.to_string())?
    }
}

async fn is_mounted(path: &Path) -> Result<bool, String> {
    let path = path.to_owned();
    blocking(move || mounts::is_mounted(&path)).await
}

async fn manner(kubelet: &KubeletContext, driver: &str) -> Result<Manner, String> {
    match kubelet.api.get(&CSI_DRIVER, "", driver).await {
        Ok(driver) => Ok(Manner::read(&driver)),
        Err(error) if error.code() == 404 => Ok(Manner::default()),
        Err(error) => Err(error.to_string()),
    }
}

impl Mounting {
    async fn run(self, driver: Driver, is_there: bool, again: bool) -> Result<(), String> {
        let turn = self.kubelet.csi.turn(&self.record);
        let _turn = turn.lock().await;
        let name = &self.driven.name;
        let failed = |what: &str, why: String| format!("MountVolume.{what} failed for volume {name:?} : {why}");
        let set_up = |why| failed("SetUp", why);
        // The pod may have been deleted while this task waited for the lock.
        if !self.kubelet.csi.volumes.lock().contains_key(&self.key) {
            return Err(set_up("the pod no longer needs the volume".to_owned()));
        }
        let can = driver.capabilities().await.map_err(|status| set_up(refusal(&status)))?;
        let stages = !self.driven.is_ephemeral() && can.contains(&STAGES);
        if !is_there {
            self.note(State::Mounting).await.map_err(set_up)?;
            if stages {
                self.stage(&driver, &can).await.map_err(|why| failed("MountDevice", why))?;
            }
        }
        if !is_there || again {
            self.publish(&driver, &can, stages).await.map_err(set_up)?;
        }
        if !is_there {
            self.note(State::Mounted).await.map_err(set_up)?;
        }
        if let Some(growth) = &self.driven.growth {
            // A volume that another node expanded already has its full size when it is first mounted.
            let is_due = !growth.is_told || is_there && self.record.bytes < growth.bytes;
            if is_due && can.contains(&GROWS) && !self.driven.read_only {
                let what = if is_there { GROWTH_FAILED } else { "MountVolume.Setup failed while expanding volume" };
                let grown = self.grow(&driver, &can, stages, growth).await;
                grown.map_err(|why| format!("{what} for volume {name:?} : {why}"))?;
            }
            if self.record.bytes != growth.bytes {
                self.note_size(growth.bytes).await.map_err(set_up)?;
            }
        }
        Ok(())
    }

    async fn grow(&self, driver: &Driver, can: &[i32], stages: bool, growth: &Growth) -> Result<(), String> {
        let question = Expand {
            volume: self.record.handle.clone(),
            path: self.told(&self.volume.path),
            range: None,
            staging_path: self.staging(stages),
            usage: Some(self.usage(can)),
            secrets: self.secrets(self.driven.secrets.expand.as_ref(), "NodeExpandSecretRef").await?,
        };
        grow(&self.kubelet, driver, question, (&self.driven.name, &self.pod.uid), growth).await
    }

    async fn note_size(&self, bytes: i64) -> Result<(), String> {
        if let Some(record) = self.kubelet.csi.volumes.lock().get_mut(&self.key) {
            record.bytes = bytes;
        }
        self.note(State::Mounted).await
    }

    async fn note(&self, state: State) -> Result<(), String> {
        if let Some(record) = self.kubelet.csi.volumes.lock().get_mut(&self.key) {
            record.is_asked_again = self.manner.is_asked_again;
        }
        note(&self.kubelet, &self.key, state).await
    }

    /// Returns the staging path as the driver sees it, or an empty string if the driver does not stage.
    fn staging(&self, stages: bool) -> String {
        if stages { self.told(&self.kubelet.csi.staging(&self.record)) } else { String::new() }
    }

    async fn stage(&self, driver: &Driver, can: &[i32]) -> Result<(), String> {
        let path = self.kubelet.csi.staging(&self.record);
        if self.kubelet.csi.is_elsewhere(&self.key, &self.record) && is_mounted(&path).await? {
            return Ok(());
        }
        folder(&path).await?;
        let question = Stage {
            volume: self.record.handle.clone(),
            attached: self.attached.clone(),
            staging_path: self.told(&path),
            usage: Some(self.usage(can)),
            secrets: self.secrets(self.driven.secrets.stage.as_ref(), "NodeStageSecretRef").await?,
            attributes: self.driven.attributes.clone().into_iter().collect(),
        };
        let staged: Result<Empty, _> = driver.ask("/csi.v1.Node/NodeStageVolume", question).await;
        staged.map(drop).map_err(|status| refusal(&status))
    }

    async fn publish(&self, driver: &Driver, can: &[i32], staged: bool) -> Result<(), String> {
        let target = &self.volume.path;
        // The driver creates the last path component.
        folder(target.parent().unwrap_or(target)).await?;
        let mut attributes = self.driven.attributes.clone();
        let mut secrets = self.secrets(self.driven.secrets.publish.as_ref(), "NodePublishSecretRef").await?;
        let object = self.kubelet.pod(&self.pod.uid).ok_or("the pod is gone")?;
        let pod = Pod::read(&object).map_err(|error| error.to_string())?;
        attributes.extend(self.manner.about(&pod, &self.driven));
        match self.tokens(&pod).await? {
            Some((key, tokens)) if self.manner.has_secret_tokens => _ = secrets.insert(key, tokens),
            Some((key, tokens)) => _ = attributes.insert(key, tokens),
            None => {}
        }
        let question = Publish {
            volume: self.record.handle.clone(),
            attached: self.attached.clone(),
            staging_path: self.staging(staged),
            target_path: self.told(target),
            usage: Some(self.usage(can)),
            read_only: self.driven.read_only,
            secrets,
            attributes: attributes.into_iter().collect(),
        };
        let published: Result<Empty, _> = driver.ask("/csi.v1.Node/NodePublishVolume", question).await;
        published.map_err(|status| refusal(&status))?;
        self.give(can).await
    }

    /// Applies `fsGroup` to the volume, unless the driver does so itself.
    async fn give(&self, can: &[i32]) -> Result<(), String> {
        let group = self.volume.group.filter(|_| self.manner.gives_to_group(&self.driven));
        let Some(group) = group.filter(|_| !can.contains(&GIVES_TO_GROUP)) else { return Ok(()) };
        let marker = self.kubelet.pod_dir(&self.pod.uid).join("volumes").join(&self.volume.name);
        let (path, root_only) = (self.volume.path.clone(), self.driven.root_only);
        let given = blocking(move || kept::prepare(&path, &marker, false, root_only, Some(group))).await;
        given.map_err(|why| format!("applyFSGroup failed for vol {}: {why}", self.record.handle))
    }

    fn told(&self, path: &Path) -> String {
        self.kubelet.csi.root.told(path).display().to_string()
    }

    fn usage(&self, can: &[i32]) -> Use {
        let access = Some(Access { mode: mode(&self.driven.access_modes, can.contains(&TELLS_WRITERS_APART)) });
        if self.driven.is_device {
            return Use { device: Some(Empty {}), mount: None, access };
        }
        let group =
            self.volume.group.filter(|_| can.contains(&GIVES_TO_GROUP) && self.manner.gives_to_group(&self.driven));
        let mount = MountUse {
            fs_type: self.driven.fs_type.clone(),
            options: self.driven.options.clone(),
            group: group.map(|group| group.to_string()).unwrap_or_default(),
        };
        Use { device: None, mount: Some(mount), access }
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
        for (audience, seconds) in &self.manner.tokens {
            let request = TokenRequest {
                key: String::new(),
                service_account: pod.spec.service_account_name.clone(),
                audience: Some(audience.clone()).filter(|audience| !audience.is_empty()),
                expiration_seconds: seconds.unwrap_or(TOKEN_SECONDS),
                renew: true,
            };
            let (token, times) = tokens::ask(&self.kubelet.api, &self.pod, &request).await?;
            let expires = api::meta::time(times.expires_at);
            let token = String::from_utf8_lossy(&token).into_owned();
            all.insert(audience.clone(), json!({ "token": token, "expirationTimestamp": expires }));
        }
        let text = || ("csi.storage.k8s.io/serviceAccount.tokens".to_owned(), json!(all).to_string());
        Ok((!all.is_empty()).then(text))
    }
}

async fn folder(path: &Path) -> Result<(), String> {
    let path = path.to_owned();
    blocking(move || DirBuilder::new().recursive(true).mode(0o750).create(path)).await
}

/// Maps the volume's first access mode to CSI's `AccessMode.Mode` number.
fn mode(modes: &[String], tells_writers_apart: bool) -> i32 {
    match modes.first().map_or("", String::as_str) {
        "ReadOnlyMany" => 3,
        "ReadWriteMany" => 5,
        "ReadWriteOncePod" if tells_writers_apart => 6,
        // An inline volume has no access mode.
        "ReadWriteOnce" | "" if tells_writers_apart => 7,
        _ => 1,
    }
}
