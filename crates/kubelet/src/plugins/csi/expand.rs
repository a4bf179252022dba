//! Node-side volume expansion: asks the driver to expand the filesystem and updates the claim's status.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#expanding-persistent-volumes-claims>.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::meta;
use api::quantity::{Format, Quantity};
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use api_views::Pod;
use kubelet_core::event::PodEvent;
use kubelet_core::volume::Expansion;
use tonic::{Code, Status};
use tracing::warn;

use super::wire::{CapacityRange, ExpandRequest, ExpandResponse};
use super::{CsiError, Driver, Handles, VolumeKey, is_final};

/// The reason of the Events about a completed expansion.
const REASON: &str = "FileSystemResizeSuccessful";

/// Billionths per unit.
const NANOS: i128 = 1_000_000_000;

/// The claim conditions that a completed resize removes.
const CONDITIONS: [&str; 4] = ["FileSystemResizePending", "Resizing", "ControllerResizeError", "NodeResizeError"];

/// Calls `NodeExpandVolume` for a pod's volume, and updates the claim's status before and after.
///
/// # Errors
/// Fails if the call must be retried. A driver that cannot expand a volume in use is called again for the next pod.
pub(super) async fn expand(
    handles: &Handles,
    driver: &Driver,
    mut request: ExpandRequest,
    key: &VolumeKey,
    expansion: &Expansion,
) -> Result<(), CsiError> {
    if expansion.tracks_status {
        let in_progress = json!({ "allocatedResourceStatuses": { "storage": "NodeResizeInProgress" } });
        patch_status(handles, expansion, in_progress).await?;
    }

    request.range = Some(CapacityRange { required: expansion.bytes });
    let expanded: Result<ExpandResponse, Status> = driver.call("/csi.v1.Node/NodeExpandVolume", request).await;
    let Err(status) = expanded else { return Ok(report_success(handles, key, expansion).await?) };

    let failure = CsiError::Expand(status.clone());
    if let Some(patch) = failed(expansion, &status, &failure.to_string())
        && let Err(error) = patch_status(handles, expansion, patch).await
    {
        warn!(%error, volume = key.volume, "cannot report the failed expansion on the claim");
    }

    let is_in_use = status.code() == Code::FailedPrecondition;
    if is_in_use { Ok(()) } else { Err(failure) }
}

/// Records a finished expansion in the claim's status, unless it is already there, and in events.
async fn report_success(handles: &Handles, key: &VolumeKey, expansion: &Expansion) -> Result<(), ApiError> {
    let message = format!("MountVolume.NodeExpandVolume succeeded for volume {:?} {}", key.volume, handles.name);

    if !expansion.is_reported {
        let claim = patch_status(handles, expansion, finished(expansion.bytes)).await?;
        handles.recorder.object(&claim, "Normal", REASON, &message);
    }

    if let Some(pod) = handles.pods.desired(&key.pod) {
        let event = PodEvent { warning: false, reason: REASON, message, field_path: String::new() };
        handles.recorder.pod(Pod::of(&pod), event);
    }
    Ok(())
}

/// Patches the claim's status.
async fn patch_status(handles: &Handles, expansion: &Expansion, status: Value) -> Result<Value, ApiError> {
    let (namespace, name) = &expansion.claim;
    let patch = json!({ "status": status });

    handles.api.patch(&PERSISTENT_VOLUME_CLAIM, namespace, name, "status", &patch, PatchType::StrategicPatch).await
}

/// Returns the patch for a claim's status once its volume has grown to `bytes`.
fn finished(bytes: i64) -> Value {
    let capacity = Quantity::from_nanos(i128::from(bytes) * NANOS, Format::BinarySi).to_string();
    let removals = CONDITIONS.map(|kind| json!({ "$patch": "delete", "type": kind }));
    json!({ "capacity": { "storage": capacity }, "conditions": removals, "allocatedResourceStatuses": null })
}

/// Returns the status patch for a failed expansion. Returns `None` if the operation may still be running or the
/// controller is an older one.
fn failed(expansion: &Expansion, status: &Status, why: &str) -> Option<Value> {
    use Code::{InvalidArgument, NotFound, OutOfRange};
    if !is_final(status) || !expansion.tracks_status {
        return None;
    }

    let condition = json!({
        "type": "NodeResizeError", "status": "True", "lastTransitionTime": meta::time(clock::now()),
        "message": format!("failed to expand pvc with {why}"),
    });

    let mut patch = json!({ "conditions": [condition] });
    if expansion.is_outdated || [InvalidArgument, NotFound, OutOfRange].contains(&status.code()) {
        patch["allocatedResourceStatuses"] = json!({ "storage": "NodeResizeInfeasible" });
    }
    Some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_expansion_progress_on_claim() {
        let patch = finished(2 << 30);
        assert_eq!(patch["capacity"]["storage"], "2Gi");
        assert!(patch["conditions"].to_string().contains(r#"{"$patch":"delete","type":"NodeResizeError"}"#));
        let check = |code, is_followed, is_outdated, expect: Option<&str>| {
            let expansion = Expansion {
                claim: ("n".into(), "c".into()),
                bytes: 1,
                tracks_status: is_followed,
                is_outdated,
                is_reported: false,
            };
            let patch = failed(&expansion, &Status::new(code, "x"), "x");
            let resize_status =
                patch.as_ref().map(|patch| patch["allocatedResourceStatuses"]["storage"].as_str().unwrap_or_default());
            assert_eq!(resize_status, expect, "{code:?} {expansion:?}");
        };
        check(Code::Internal, true, false, Some(""));
        check(Code::Internal, true, true, Some("NodeResizeInfeasible"));
        check(Code::OutOfRange, true, false, Some("NodeResizeInfeasible"));
        check(Code::Unavailable, true, true, None);
        check(Code::Internal, false, false, None);
    }
}
