//! Waits until a volume is attached to this node.
//!
//! The node first reports the volume in `volumesInUse` and then checks that it is attached. The attach/detach
//! controller does the reverse before it detaches a volume.

use std::collections::HashMap;
use std::time::Duration;

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::read::{entries, is_true, items, text};
use api::kinds::volume_attachment::VOLUME_ATTACHMENT;
use api::meta;
use api_json::Value;
use kubelet_core::node::REJECTED;
use kubelet_core::pod_history::PodFailure;
use tokio::time::timeout;

use super::record::{self, Record};
use super::{Csi, Key, limits};
use crate::context::KubeletContext;

/// The timeout of one wait, as upstream.
const TIMEOUT: Duration = Duration::from_secs(123);

/// gRPC's `ResourceExhausted`, which the driver's controller reports when a node has reached its volume limit.
const EXHAUSTED: i64 = 8;

/// The reason and message for a pod that is rejected because of the node's volume limit.
const LIMIT_EXCEEDED: (&str, &str) =
    ("VolumeAttachmentLimitExceeded", "Node has reached its volume attachment limit, rejecting pod");

impl Csi {
    /// Returns the rejection for an admitted pod whose volumes exceed the node's attachment limit. Another node may
    /// have capacity.
    pub fn rejection(&self, uid: &str) -> Option<PodFailure> {
        let volumes = self.volumes.lock();
        let is_over_limit = volumes.iter().any(|((of, _), one)| of == uid && one.is_crowded);
        let failure =
            || PodFailure { reason: LIMIT_EXCEEDED.0.to_owned(), message: format!("{REJECTED}{}", LIMIT_EXCEEDED.1) };
        is_over_limit.then(failure)
    }

    /// Returns `volumesInUse`: the attachable volumes that this node has mounted or is about to mount.
    pub fn in_use(&self) -> Vec<String> {
        let volumes = self.volumes.lock();
        let mut names: Vec<String> =
            volumes.values().filter(|one| !one.attachment.is_empty()).map(Record::unique_name).collect();
        names.sort();
        names.dedup();
        names
    }
}

/// Removes a volume that was never mounted from `volumesInUse`, so that its attachment can be deleted. A pod waits for a
/// needless attachment if it starts before its driver's CSIDriver object exists.
pub(super) fn stop_waiting(csi: &Csi, key: &Key) {
    let was_waiting = csi.volumes.lock().get_mut(key).is_some_and(|record| {
        record.state == record::State::Pending && !std::mem::take(&mut record.attachment).is_empty()
    });
    if was_waiting {
        csi.changed.send_replace(());
    }
}

/// Waits for the attachment and returns its metadata from the driver's controller.
pub(super) async fn wait(kubelet: &KubeletContext, key: &Key) -> Result<HashMap<String, String>, String> {
    let record = {
        let mut volumes = kubelet.csi.volumes.lock();
        let record = volumes.get_mut(key).ok_or("the pod no longer needs the volume")?;
        record.attachment = record::attachment(record);
        record.clone()
    };
    kubelet.csi.changed.send_replace(());
    let (name, mut node) = (record.unique_name(), kubelet.node.subscribe());
    let is_attached = |node: &Value| {
        items(node, "/status/volumesInUse").iter().any(|one| one.as_str() == Some(&name))
            && items(node, "/status/volumesAttached").iter().any(|one| text(one, "/name") == name)
    };
    let result = timeout(TIMEOUT, node.wait_for(|node| node.as_ref().is_some_and(|node| is_attached(node)))).await;
    // Release the borrow of the watch channel, which would block updates.
    let Ok(result) = result.map(|result| result.map(drop)) else {
        if is_over_limit(kubelet, &record).await
            && let Some(record) = kubelet.csi.volumes.lock().get_mut(key)
        {
            record.is_crowded = true;
        }
        return Err("timed out waiting for the condition: the volume is not attached to this node".to_owned());
    };
    result.map_err(|error| error.to_string())?;
    let attachment = kubelet.api.get(&VOLUME_ATTACHMENT, "", &record.attachment).await;
    let attachment =
        attachment.map_err(|error| format!("failed to get volume attachment [id={}]: {error}", record.attachment))?;
    if meta::is_being_deleted(&attachment) {
        return Err("volume attachment is being deleted".to_owned());
    }
    if !is_true(&attachment, "/status/attached") {
        return Err(format!("volume attachment {} is not attached", record.attachment));
    }
    let result = entries(&attachment, "/status/attachmentMetadata");
    Ok(result.filter_map(|(key, value)| Some((key.to_owned(), value.as_str()?.to_owned()))).collect())
}

/// Returns whether attaching failed because of the node's volume limit. If so, queries the driver's limit again so that
/// the scheduler learns of it.
async fn is_over_limit(kubelet: &KubeletContext, record: &Record) -> bool {
    let driver = kubelet.api.get(&CSI_DRIVER, "", &record.driver).await;
    if driver.ok().as_ref().and_then(limits::period).is_none() {
        return false;
    }
    let attachment = kubelet.api.get(&VOLUME_ATTACHMENT, "", &record.attachment).await.unwrap_or_default();
    let is_full = attachment.pointer("/status/attachError/errorCode").and_then(Value::as_i64) == Some(EXHAUSTED);
    if is_full {
        limits::refresh(kubelet, &record.driver).await;
    }
    is_full
}
