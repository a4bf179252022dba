//! Publishes this node's CSI drivers in its CSINode, and in labels and an annotation on its Node.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/csi-node-v1/>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::csi_node::CSI_NODE;
use api::kinds::node::NODE;
use api::kinds::read::items;
use api::meta;
use api_common::client::PatchType;
use api_json::{Value, json};
use tracing::warn;

use super::Driver;
use crate::context::KubeletContext;

/// The Node annotation that maps driver names to their node IDs, as JSON.
const NODE_ID_ANNOTATION: &str = "csi.volume.kubernetes.io/nodeid";

/// The retry delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps both objects in sync with the registered drivers until dropped. A node that never had a driver writes nothing.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let (mut discovered, mut drivers) = (kubelet.csi.discovered.subscribe(), kubelet.csi.drivers.subscribe());
    let mut nodes = kubelet.node.subscribe();
    if discovered.wait_for(|discovered| *discovered).await.is_err() {
        return;
    }
    let mut written = None;
    loop {
        let known = drivers.borrow_and_update().clone();
        let node = nodes.borrow_and_update().clone();
        let current = ids(&known);
        let mut failed = false;
        if let Some(node) = node {
            let is_published = written.as_ref() == Some(&(meta::uid(&node).to_owned(), current.clone()));
            let is_new = !known.is_empty() || meta::annotation(&node, NODE_ID_ANNOTATION).is_some();
            if !is_published && is_new {
                match write(&kubelet, &node, &known).await {
                    Ok(()) => written = Some((meta::uid(&node).to_owned(), current)),
                    Err(error) => {
                        warn!(error, "cannot publish the node's CSI drivers; retrying");
                        failed = true;
                    }
                }
            }
        }
        let changed = async {
            tokio::select! { changed = drivers.changed() => changed, changed = nodes.changed() => changed }
        };
        match failed {
            true => tokio::time::sleep(RETRY_DELAY).await,
            false if changed.await.is_err() => return,
            false => {}
        }
    }
}

/// Returns the CSINode entries of all drivers.
fn ids(drivers: &BTreeMap<String, Driver>) -> Vec<Value> {
    drivers.iter().map(|(name, driver)| entry(name, driver)).collect()
}

async fn write(kubelet: &KubeletContext, node: &Value, drivers: &BTreeMap<String, Driver>) -> Result<(), String> {
    let patch = node_patch(node, drivers)?;
    if !patch.is_null() {
        let patched = kubelet.api.patch(&NODE, "", &kubelet.name, "", &patch, PatchType::MergePatch).await;
        patched.map_err(|error| format!("error updating Node object with CSI driver node info: {error}"))?;
    }
    let written = object(kubelet, node, ids(drivers)).await;
    written.map_err(|error| format!("error updating CSINode object with CSI driver node info: {error}"))
}

/// Returns the patch for the Node, or null. A topology label that already has another value is an error that users must
/// see.
fn node_patch(node: &Value, drivers: &BTreeMap<String, Driver>) -> Result<Value, String> {
    let mut labels = BTreeMap::new();
    let topologies = drivers.values().filter_map(|driver| driver.info.topology.as_ref());
    for (key, value) in topologies.flat_map(|topology| &topology.segments) {
        match meta::label(node, key) {
            Some(is) if is == value => {}
            Some(is) => {
                return Err(format!(
                    "detected topology value collision: driver reported {key:?}:{value:?} but existing label is {key:?}:{is:?}"
                ));
            }
            None => _ = labels.insert(key, value),
        }
    }
    let ids: BTreeMap<&String, &String> = drivers.iter().map(|(name, driver)| (name, &driver.info.id)).collect();
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    if labels.is_empty() && ids.as_deref() == meta::annotation(node, NODE_ID_ANNOTATION) {
        return Ok(Value::Null);
    }
    Ok(json!({ "metadata": { "labels": labels, "annotations": { NODE_ID_ANNOTATION: ids } } }))
}

/// Returns a driver's CSINode entry.
fn entry(name: &str, driver: &Driver) -> Value {
    let info = &driver.info;
    let mut keys: Vec<&String> = info.topology.iter().flat_map(|topology| topology.segments.keys()).collect();
    keys.sort_unstable();
    let mut entry = json!({ "name": name, "nodeID": info.id, "topologyKeys": keys });
    if info.volumes_max > 0 {
        entry["allocatable"] = json!({ "count": info.volumes_max.min(i64::from(i32::MAX)) });
    }
    entry
}

async fn object(kubelet: &KubeletContext, node: &Value, drivers: Vec<Value>) -> Result<(), api_common::ApiError> {
    let (api, name) = (&kubelet.api, &kubelet.name);
    let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": name, "uid": meta::uid(node) });
    let mut object = match api.get(&CSI_NODE, "", name).await {
        Ok(object) if meta::owner_references(&object).iter().all(|one| one["uid"] == owner["uid"]) => object,
        // This CSINode belongs to an earlier Node with the same name.
        Ok(old) => {
            api.delete(&CSI_NODE, "", name, &json!({ "preconditions": { "uid": meta::uid(&old) } })).await?;
            Value::Null
        }
        Err(error) if error.code() == 404 => Value::Null,
        Err(error) => return Err(error),
    };
    if object.is_null() {
        let new = json!({ "metadata": { "name": name, "ownerReferences": [owner] }, "spec": { "drivers": drivers } });
        return api.create(&CSI_NODE, "", &new).await.map(drop);
    }
    let before = items(&object, "/spec/drivers").to_vec();
    // A listed entry is immutable except for its volume limit, so remove changed entries first.
    let stays = |one: &&Value| {
        drivers.iter().any(|new| ["name", "nodeID", "topologyKeys"].iter().all(|of| new[*of] == one[*of]))
    };
    let same: Vec<&Value> = before.iter().filter(stays).collect();
    if same.len() != before.len() {
        object["spec"]["drivers"] = json!(same);
        object = api.update(&CSI_NODE, "", &object).await?;
    }
    if items(&object, "/spec/drivers") != drivers {
        object["spec"]["drivers"] = drivers.into();
        api.update(&CSI_NODE, "", &object).await?;
    }
    Ok(())
}
