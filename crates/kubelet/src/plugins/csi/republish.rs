//! Republishes the volumes of drivers with `requiresRepublish`, so that they can refresh their contents with new
//! tokens.
//!
//! See <https://kubernetes-csi.github.io/docs/csi-driver-object.html>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::PodRef;
use kubelet_core::env::Sources;
use kubelet_core::event::PodEvent;
use kubelet_core::model::Pod;
use kubelet_core::volume::{self, Source};
use tokio::time::sleep;

use super::record::State;
use super::{Csi, Key};
use crate::context::KubeletContext;

/// The republish interval, about the same as upstream's pod sync period.
const PERIOD: Duration = Duration::from_secs(60);

/// Republishes periodically until dropped. Idle while no volume requires it.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let mut changed = kubelet.csi.changed.subscribe();
    loop {
        let due = due(&kubelet.csi);
        if due.is_empty() {
            if changed.changed().await.is_err() {
                return;
            }
            continue;
        }
        sleep(PERIOD).await;
        for key in due {
            if let Err(message) = republish(&kubelet, &key).await
                && let Some(pod) = kubelet.pod(&key.0)
            {
                kubelet.recorder.pod(&pod, PodEvent::warning("FailedMount", message));
            }
        }
    }
}

fn due(csi: &Csi) -> Vec<Key> {
    let volumes = csi.volumes.lock();
    let due = volumes.iter().filter(|(_, record)| record.requires_republish && record.state == State::Mounted);
    due.map(|(key, _)| key.clone()).collect()
}

async fn republish(kubelet: &Arc<KubeletContext>, (uid, name): &Key) -> Result<(), String> {
    let Some(object) = kubelet.pod(uid) else { return Ok(()) };
    let pod = Pod::read(&object).map_err(|error| error.to_string())?;
    if pod.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let (references, node) = (kubelet.references.of(&pod), kubelet.node_info());
    let sources = Sources { pod: &pod, pod_ips: &[], references: &references, node: &node };
    let pod_ref =
        PodRef { uid: uid.clone(), namespace: pod.metadata.namespace.clone(), name: pod.metadata.name.clone() };

    for spec in &pod.spec.volumes {
        if let Ok(volume) = volume::plan(&sources, spec, &BTreeMap::new(), clock::now())
            && let Source::Csi(driven) = &volume.source
            && driven.name == *name
        {
            return Csi::mount(kubelet, &pod_ref, &volume, driven, true).await;
        }
    }
    Ok(())
}
