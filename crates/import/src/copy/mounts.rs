//! Decides how temporary pods reach the volumes in each cluster, and starts those pods.

use std::collections::BTreeMap;

use api::kinds::storage_class::LOCAL;
use api::meta;
use api_json::{Value, json};
use import_core::VolumeCopy;

use super::agent::Task;
use super::agent_pod::{AgentPod, Mount, Placement, Side};
use crate::Error;
use crate::cluster::{RUN_LABEL, SYSTEM_NAMESPACE};
use crate::inventory::Inventory;
use crate::session::Session;

/// More than any disk has, so that a project quota does not hide the free space.
const PROBE_SIZE: &str = "1Pi";

/// Mounts the volumes in one cluster, and returns them in the same order.
pub(super) async fn mount_all(session: &Session, side: Side, volumes: &[VolumeCopy]) -> Result<Vec<Mount>, Error> {
    let mut groups: BTreeMap<Placement, BTreeMap<usize, Value>> = BTreeMap::new();
    for (index, volume) in volumes.iter().enumerate() {
        let (placement, source) = locate(side, volume);
        groups.entry(placement).or_default().insert(index, source);
    }

    let mut pods = Vec::new();
    for (placement, sources) in &groups {
        let sources: Vec<Value> = sources.values().cloned().collect();
        pods.push(AgentPod::create(session, side, placement, &sources).await?);
    }

    let mut mounts = BTreeMap::new();
    for (pod, sources) in pods.into_iter().zip(groups.into_values()) {
        mounts.extend(sources.into_keys().zip(pod.into_mounts().await?));
    }

    Ok(mounts.into_values().collect())
}

/// Returns where a volume's pod runs, and the volume's entry in its spec.
fn locate(side: Side, volume: &VolumeCopy) -> (Placement, Value) {
    let node = if side == Side::Source { volume.source_node.clone() } else { Some(volume.target_node.clone()) };

    // A host path is not subject to the namespace's policies and quotas, or to `ReadWriteOncePod`.
    if let (Side::Source, Some(_), Some(path)) = (side, &node, &volume.source_path) {
        let placement = Placement { namespace: SYSTEM_NAMESPACE.to_owned(), node };
        return (placement, json!({ "hostPath": { "path": path, "type": "Directory" } }));
    }

    let claim = json!({ "persistentVolumeClaim": { "claimName": volume.claim, "readOnly": side == Side::Source } });
    (Placement { namespace: volume.namespace.clone(), node }, claim)
}

/// Returns the namespace of the pod that reads a volume.
pub(crate) fn reader_namespace(volume: &VolumeCopy) -> String {
    locate(Side::Source, volume).0.namespace
}

/// Returns the bytes that a Mesh node can take.
pub(crate) async fn free_space(session: &Session, target: &Inventory, node: &str) -> Result<u64, Error> {
    // Local volumes may have their own disk, which only a volume reveals. The claim is deleted with its pod.
    let mut classes = target.of_kind("storage.k8s.io", "StorageClass");
    let volume = match classes.find(|class| is_disposable_and_local(class)) {
        Some(class) => json!({ "ephemeral": { "volumeClaimTemplate": {
            "metadata": { "labels": { RUN_LABEL: session.run_id } },
            "spec": {
                "storageClassName": meta::name(class),
                "accessModes": ["ReadWriteOnce"],
                "resources": { "requests": { "storage": PROBE_SIZE } },
            },
        } } }),
        None => json!({ "emptyDir": {} }),
    };

    let placement = Placement { namespace: SYSTEM_NAMESPACE.to_owned(), node: Some(node.to_owned()) };
    let pod = AgentPod::create(session, Side::Target, &placement, &[volume]).await?;
    pod.into_mounts().await?[0].run(Task::FreeSpace).await
}

fn is_disposable_and_local(class: &Value) -> bool {
    class["provisioner"] == LOCAL
        && class["reclaimPolicy"] == "Delete"
        && class["volumeBindingMode"] == "WaitForFirstConsumer"
}
