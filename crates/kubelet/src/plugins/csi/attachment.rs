//! Waits until a volume is attached to this node.
//!
//! The node first reports the volume in `volumesInUse` and then checks that it is attached. The attach/detach
//! controller does the reverse before it detaches a volume.

use std::collections::HashMap;
use std::time::Duration;

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::volume_attachment::VOLUME_ATTACHMENT;
use api::meta;
use api_views::{CSIDriver, Node, VolumeAttachment};
use kubelet_core::node::REJECTED;
use kubelet_core::pod_history::PodFailure;
use tokio::time::timeout;

use super::record::{self, Record};
use super::{Csi, CsiError, VolumeKey, limits};

/// The timeout of one wait, as upstream.
const TIMEOUT: Duration = Duration::from_secs(123);

/// gRPC's `ResourceExhausted`, which the driver's controller reports when a node has reached its volume limit.
const EXHAUSTED: i64 = 8;

impl Csi {
    /// Returns the rejection for an admitted pod whose volumes exceed the node's attachment limit. Another node may
    /// have capacity.
    pub fn rejection(&self, uid: &str) -> Option<PodFailure> {
        let is_over_limit = self.volumes.lock().iter().any(|(key, record)| key.pod == uid && record.is_over_limit);
        if !is_over_limit {
            return None;
        }

        Some(PodFailure {
            reason: "VolumeAttachmentLimitExceeded".to_owned(),
            message: format!("{REJECTED}Node has reached its volume attachment limit, rejecting pod"),
        })
    }

    /// Returns `volumesInUse`: the attachable volumes that this node has mounted or is about to mount.
    pub fn in_use(&self) -> Vec<String> {
        let volumes = self.volumes.lock();
        let mut names: Vec<String> =
            volumes.values().filter(|record| !record.attachment.is_empty()).map(Record::unique_name).collect();
        names.sort();
        names.dedup();
        names
    }
}

/// Removes a volume that was never mounted from `volumesInUse`, so that its attachment can be deleted. A pod waits for a
/// needless attachment if it starts before its driver's CSIDriver object exists.
pub(super) fn stop_waiting(csi: &Csi, key: &VolumeKey) {
    let mut volumes = csi.volumes.lock();
    let Some(record) = volumes.get_mut(key) else { return };
    if record.state != record::State::Pending || record.attachment.is_empty() {
        return;
    }

    record.attachment.clear();
    drop(volumes);
    csi.changed.send_replace(());
}

/// Waits for the attachment and returns its metadata from the driver's controller.
pub(super) async fn wait(csi: &Csi, key: &VolumeKey) -> Result<HashMap<String, String>, CsiError> {
    let record = mark_in_use(csi, key)?;

    match timeout(TIMEOUT, wait_for_node_status(csi, &record)).await {
        Ok(reported) => reported?,
        Err(_) => {
            if is_over_limit(csi, &record).await
                && let Some(record) = csi.volumes.lock().get_mut(key)
            {
                record.is_over_limit = true;
            }
            return Err(CsiError::AttachTimeout);
        }
    }

    fetch_metadata(csi, record.attachment).await
}

/// Adds a volume to the Node's `volumesInUse`, and returns its record.
fn mark_in_use(csi: &Csi, key: &VolumeKey) -> Result<Record, CsiError> {
    let record = {
        let mut volumes = csi.volumes.lock();
        let record = volumes.get_mut(key).ok_or(CsiError::NotNeeded)?;
        record.attachment = record::attachment(record);
        record.clone()
    };

    csi.changed.send_replace(());
    Ok(record)
}

/// Waits until the Node lists the volume as both in use and attached.
async fn wait_for_node_status(csi: &Csi, record: &Record) -> Result<(), CsiError> {
    let name = record.unique_name();
    let is_listed = |node: &Node| {
        let status = node.status();
        status.volumes_in_use().iter().any(|volume| volume.as_str() == Some(&name))
            && status.volumes_attached().iter().any(|volume| volume.name() == name)
    };

    let mut node = csi.handles.node.clone();
    node.wait_for(|node| node.as_deref().map(Node::of).is_some_and(is_listed)).await?;
    Ok(())
}

/// Returns the metadata of the VolumeAttachment `name`. Fails unless it is attached and not being deleted.
async fn fetch_metadata(csi: &Csi, name: String) -> Result<HashMap<String, String>, CsiError> {
    let attachment = match csi.handles.api.get(&VOLUME_ATTACHMENT, "", &name).await {
        Ok(attachment) => VolumeAttachment::from(attachment),
        Err(cause) => return Err(CsiError::FetchAttachment { name, cause }),
    };

    if meta::is_being_deleted(attachment.as_value()) {
        return Err(CsiError::AttachmentDeleted);
    }
    if !attachment.status().attached() {
        return Err(CsiError::NotAttached { name });
    }

    let entries = attachment.status().attachment_metadata().iter();
    Ok(entries.filter_map(|(key, value)| Some((key.to_owned(), value.as_str()?.to_owned()))).collect())
}

/// Returns whether attaching failed because of the node's volume limit. If so, queries the driver's limit again so that
/// the scheduler learns of it.
async fn is_over_limit(csi: &Csi, record: &Record) -> bool {
    let api = &csi.handles.api;
    let Ok(driver) = api.get(&CSI_DRIVER, "", &record.driver).await else { return false };
    if limits::period(CSIDriver::of(&driver)).is_none() {
        return false;
    }

    let attachment = api.get(&VOLUME_ATTACHMENT, "", &record.attachment).await.unwrap_or_default();
    let is_full = VolumeAttachment::of(&attachment).status().attach_error().error_code() == EXHAUSTED;
    if is_full {
        limits::refresh(csi, &record.driver).await;
    }
    is_full
}
