//! Publishes this node's CSI drivers in its CSINode, and in labels and an annotation on its Node.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-node-v1/>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::csi_node::CSI_NODE;
use api::kinds::node::NODE;
use api::meta;
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use api_views::{CSINode, CSINodeDriver, Node};
use tracing::warn;

use super::{Csi, Driver, Handles};

/// The Node annotation that maps driver names to their node IDs, as JSON.
const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";

/// The retry delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum PublishError {
    #[error(
        "detected topology value collision: driver reported {key:?}:{reported:?} but existing label is {key:?}:{existing:?}"
    )]
    TopologyCollision { key: String, reported: String, existing: String },
    #[error("error updating Node object with CSI driver node info: {0}")]
    Node(ApiError),
    #[error("error updating CSINode object with CSI driver node info: {0}")]
    CsiNode(ApiError),
}

/// The drivers that were last written, and for which Node.
#[derive(PartialEq)]
struct Published {
    node_uid: String,
    entries: Vec<CSINodeDriver>,
}

/// Keeps both objects in sync with the registered drivers until dropped. A node that never had a driver writes nothing.
pub async fn run(csi: Arc<Csi>) {
    if csi.discovered.subscribe().wait_for(|discovered| *discovered).await.is_err() {
        return;
    }

    let mut driver_changes = csi.drivers.subscribe();
    let mut node_changes = csi.handles.node.clone();
    let mut published = None;
    loop {
        let drivers = driver_changes.borrow_and_update().clone();
        let node = node_changes.borrow_and_update().clone();

        if let Some(node) = node
            && let Err(error) = publish(&csi.handles, Node::of(&node), &drivers, &mut published).await
        {
            warn!(%error, "cannot publish the node's CSI drivers; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }

        tokio::select! {
            changed = driver_changes.changed() => if changed.is_err() { return },
            changed = node_changes.changed() => if changed.is_err() { return },
        }
    }
}

/// Writes both objects, unless the drivers are already `published`.
async fn publish(
    handles: &Handles,
    node: &Node,
    drivers: &BTreeMap<String, Driver>,
    published: &mut Option<Published>,
) -> Result<(), PublishError> {
    if drivers.is_empty() && meta::annotation(node.as_value(), NODE_ID_ANNOTATION).is_none() {
        return Ok(());
    }

    let entries = drivers.iter().map(|(name, driver)| entry(name, driver)).collect();
    let desired = Published { node_uid: node.metadata().uid().to_owned(), entries };
    if published.as_ref() == Some(&desired) {
        return Ok(());
    }

    let patch = node_patch(node, drivers)?;
    if !patch.is_null() {
        let patched = handles.api.patch(&NODE, "", &handles.name, "", &patch, PatchType::MergePatch).await;
        patched.map_err(PublishError::Node)?;
    }
    write_csi_node(handles, &desired).await.map_err(PublishError::CsiNode)?;

    *published = Some(desired);
    Ok(())
}

/// Returns the patch for the Node, or null. A topology label that already has another value is an error that users must
/// see.
fn node_patch(node: &Node, drivers: &BTreeMap<String, Driver>) -> Result<Value, PublishError> {
    let mut labels = BTreeMap::new();
    let topologies = drivers.values().filter_map(|driver| driver.info.topology.as_ref());
    for (key, value) in topologies.flat_map(|topology| &topology.segments) {
        match meta::label(node.as_value(), key) {
            Some(existing) if existing == value => {}
            Some(existing) => {
                return Err(PublishError::TopologyCollision {
                    key: key.clone(),
                    reported: value.clone(),
                    existing: existing.to_owned(),
                });
            }
            None => _ = labels.insert(key, value),
        }
    }

    let ids: BTreeMap<&String, &String> = drivers.iter().map(|(name, driver)| (name, &driver.info.id)).collect();
    let annotation = if ids.is_empty() { None } else { Some(json!(ids).to_string()) };
    if labels.is_empty() && annotation.as_deref() == meta::annotation(node.as_value(), NODE_ID_ANNOTATION) {
        return Ok(Value::Null);
    }

    Ok(json!({ "metadata": { "labels": labels, "annotations": { NODE_ID_ANNOTATION: annotation } } }))
}

/// Returns a driver's CSINode entry.
fn entry(name: &str, driver: &Driver) -> CSINodeDriver {
    let info = &driver.info;
    let mut keys: Vec<&String> = info.topology.iter().flat_map(|topology| topology.segments.keys()).collect();
    keys.sort_unstable();

    let mut entry = json!({ "name": name, "nodeID": info.id, "topologyKeys": keys });
    if info.volumes_max > 0 {
        entry["allocatable"] = json!({ "count": info.volumes_max.min(i64::from(i32::MAX)) });
    }
    entry.into()
}

/// Creates or updates this node's CSINode so that it lists exactly the desired drivers.
async fn write_csi_node(handles: &Handles, desired: &Published) -> Result<(), ApiError> {
    let Handles { api, name, .. } = handles;
    let Published { node_uid, entries } = desired;

    let Some(mut csi_node) = fetch_csi_node(handles, node_uid).await? else {
        let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": name, "uid": node_uid });
        let new = json!({ "metadata": { "name": name, "ownerReferences": [owner] }, "spec": { "drivers": entries } });
        return api.create(&CSI_NODE, "", &new).await.map(drop);
    };

    // A listed entry is immutable except for its volume limit, so remove changed entries first.
    let mut unchanged = csi_node.spec().drivers().to_vec();
    unchanged.retain(|listed| entries.iter().any(|entry| has_same_identity(listed, entry)));
    if unchanged.len() != csi_node.spec().drivers().len() {
        csi_node = replace_entries(handles, csi_node, &unchanged).await?;
    }

    if csi_node.spec().drivers() != entries {
        replace_entries(handles, csi_node, entries).await?;
    }
    Ok(())
}

/// Returns this Node's CSINode. Deletes one that belongs to an earlier Node with the same name.
async fn fetch_csi_node(handles: &Handles, node_uid: &str) -> Result<Option<CSINode>, ApiError> {
    let csi_node = match handles.api.get(&CSI_NODE, "", &handles.name).await {
        Ok(object) => CSINode::from(object),
        Err(error) if error.code() == 404 => return Ok(None),
        Err(error) => return Err(error),
    };
    if csi_node.metadata().owner_references().iter().all(|owner| owner.uid() == node_uid) {
        return Ok(Some(csi_node));
    }

    let options = json!({ "preconditions": { "uid": csi_node.metadata().uid() } });
    handles.api.delete(&CSI_NODE, "", &handles.name, &options).await?;
    Ok(None)
}

fn has_same_identity(left: &CSINodeDriver, right: &CSINodeDriver) -> bool {
    // The keys are compared as JSON, in which an absent list differs from an empty one.
    let has_same_keys = left.as_value()["topologyKeys"] == right.as_value()["topologyKeys"];
    left.name() == right.name() && left.node_id() == right.node_id() && has_same_keys
}

async fn replace_entries(
    handles: &Handles,
    mut csi_node: CSINode,
    entries: &[CSINodeDriver],
) -> Result<CSINode, ApiError> {
    csi_node.as_value_mut()["spec"]["drivers"] = json!(entries);
    handles.api.update(&CSI_NODE, "", csi_node.as_value()).await.map(CSINode::from)
}
