//! The parts of the kubelet that volume tasks use to find pods, freeze them, run their hooks and avoid evictions.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api_client::Api;
use container_runtime::ContainerRuntime;
use kubelet::node::node_info::SharedNodeInfo;
use kubelet::pods::pauses::Pauses;
use kubelet::pods::pod_manager::PodManager;
use kubelet::{KubeletContext, host_info};
use kubelet_core::eviction_thresholds::Signal;
use tokio::sync::{Mutex, OnceCell};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How long a task waits for the sizes of the disks. The previous thresholds apply after that.
const THRESHOLDS_TIMEOUT: Duration = Duration::from_secs(2);

/// The kubelet's parts that volume tasks use.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct KubeletHandles {
    pub api: Api,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub pods: Arc<PodManager>,
    pub(super) pauses: Pauses,
    pub node_info: SharedNodeInfo,
    /// Has a directory for each pod, named by its UID.
    pub(super) pods_dir: PathBuf,
    images_dir: Arc<OnceCell<Option<PathBuf>>>,
    /// Held while the disks are measured, so that a hung one blocks only one thread.
    measuring: Arc<Mutex<()>>,
}

impl KubeletHandles {
    /// Clones the handles from the kubelet.
    pub fn of(kubelet: &KubeletContext) -> Self {
        Self {
            api: kubelet.api.clone(),
            runtime: kubelet.runtime.client.clone(),
            pods: kubelet.pods.manager.clone(),
            pauses: kubelet.pods.pauses.clone(),
            node_info: kubelet.node.info.clone(),
            pods_dir: kubelet.paths.pods.clone(),
            images_dir: kubelet.images.dir.clone(),
            measuring: Arc::default(),
        }
    }

    /// Makes copies stop before they cause an eviction under the current settings.
    pub(super) async fn apply_eviction_thresholds(&self) -> io::Result<()> {
        let applying = async {
            let exclusive = self.measuring.clone().lock_owned().await;
            let kubelet = self.clone();
            spawn_blocking(move || {
                let _exclusive = exclusive;
                kubelet.set_eviction_thresholds()
            })
            .await?
        };

        // A hung image disk must not keep a volume on another disk from being copied.
        timeout(THRESHOLDS_TIMEOUT, applying).await.unwrap_or(Ok(()))
    }

    fn set_eviction_thresholds(&self) -> io::Result<()> {
        let node_info = self.node_info.get();
        let images_dir = self.images_dir.get().and_then(Option::as_ref);

        // If both are on one file system, only the threshold of the second applies.
        for (signal, dir) in [(Signal::ImageDisk, images_dir), (Signal::Disk, Some(&self.pods_dir))] {
            let Some(dir) = dir.and_then(|dir| dir.ancestors().find(|path| path.exists())) else { continue };
            let Some(disk) = host_info::disk(dir) else { continue };

            let threshold = node_info.config.eviction_thresholds.threshold(signal, disk.bytes);
            volume_data::set_eviction_threshold(dir, threshold.unsigned_abs())?;
        }

        Ok(())
    }
}
