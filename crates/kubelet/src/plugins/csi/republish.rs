//! Republishes the volumes of drivers with `requiresRepublish`, so that they can refresh their contents with new
//! tokens.
//!
//! See <https://kubernetes-csi.github.io/docs/csi-driver-object.html>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_views::Pod;
use container_runtime::PodRef;
use kubelet_core::env::Sources;
use kubelet_core::event::PodEvent;
use kubelet_core::volume::{self, Source};
use tokio::time::sleep;

use super::record::State;
use super::{Csi, MountMode, OperationError, VolumeKey};
use crate::node::node_info::SharedNodeInfo;
use crate::pods::references::ReferenceCache;

/// The republish interval, about the same as upstream's pod sync period.
const PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) csi: Arc<Csi>,
    pub(crate) references: Arc<ReferenceCache>,
    pub(crate) node_info: SharedNodeInfo,
}

/// Republishes periodically until dropped. Idle while no volume requires it.
pub(crate) async fn run(handles: Handles) {
    let csi = &handles.csi;
    let mut changed = csi.changes();
    loop {
        let due = due(csi);
        if due.is_empty() {
            if changed.changed().await.is_err() {
                return;
            }
            continue;
        }

        sleep(PERIOD).await;
        for key in due {
            if let Err(error) = republish(&handles, &key).await
                && let Some(pod) = csi.handles.pods.desired(&key.pod)
            {
                csi.handles.recorder.pod(Pod::of(&pod), PodEvent::warning("FailedMount", error.to_string()));
            }
        }
    }
}

/// Returns the mounted volumes whose driver requires republishing.
fn due(csi: &Csi) -> Vec<VolumeKey> {
    let volumes = csi.volumes.lock();
    let due = volumes.iter().filter(|(_, record)| record.requires_republish && record.state == State::Mounted);
    due.map(|(key, _)| key.clone()).collect()
}

/// Calls `NodePublishVolume` again for a mounted volume. Does nothing if its pod is gone or is being deleted.
async fn republish(handles: &Handles, key: &VolumeKey) -> Result<(), OperationError> {
    let csi = &handles.csi;
    let Some(object) = csi.handles.pods.desired(&key.pod) else { return Ok(()) };
    let pod = Pod::of(&object);
    if pod.metadata().deletion_timestamp_opt().is_some() {
        return Ok(());
    }

    let references = handles.references.of(pod);
    let node = handles.node_info.get();
    let sources = Sources { pod, pod_ips: &[], references: &references, node: &node };
    let pod_ref = PodRef {
        uid: key.pod.clone(),
        namespace: pod.metadata().namespace().to_owned(),
        name: pod.metadata().name().to_owned(),
    };

    for spec in pod.spec().volumes() {
        if let Ok(volume) = volume::plan(&sources, spec, &BTreeMap::new(), clock::now())
            && let Source::Csi(csi_volume) = &volume.source
            && csi_volume.name == key.volume
        {
            return csi.mount(&pod_ref, &volume, csi_volume, MountMode::Republish).await;
        }
    }

    Ok(())
}
