//! Node-side volume expansion: asks the driver to expand the filesystem and updates the claim's status.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#expanding-persistent-volumes-claims>.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::meta;
use api::quantity::{Format, Quantity};
use api_common::client::PatchType;
use api_json::{Value, json};
use kubelet_core::event::PodEvent;
use kubelet_core::volume::Expansion;
use tonic::{Code, Status};
use tracing::warn;

use super::wire::{CapacityRange, ExpandRequest, ExpandResponse};
use super::{Driver, is_final};
use crate::context::KubeletContext;
use crate::plugins::grpc::client::format_status;

/// Billionths per unit.
const NANOS: i128 = 1_000_000_000;

/// The claim conditions that a completed resize removes.
const CONDITIONS: [&str; 4] = ["FileSystemResizePending", "Resizing", "ControllerResizeError", "NodeResizeError"];

/// Calls `NodeExpandVolume` for a pod's volume, and updates the claim's status before and after.
///
/// # Errors
/// Fails if the call must be retried. A driver that cannot expand a volume in use is called again for the next pod.
pub(super) async fn expand(
    kubelet: &KubeletContext,
    driver: &Driver,
    mut request: ExpandRequest,
    (name, pod): (&str, &str),
    expansion: &Expansion,
) -> Result<(), String> {
    if expansion.tracks_status {
        patch_status(kubelet, expansion, json!({ "allocatedResourceStatuses": { "storage": "NodeResizeInProgress" } }))
            .await?;
    }
    request.range = Some(CapacityRange { required: expansion.bytes });
    let expanded: Result<ExpandResponse, Status> = driver.call("/csi.v1.Node/NodeExpandVolume", request).await;
    let Err(status) = expanded else {
        let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {}", kubelet.name);
        if !expansion.is_reported {
            let claim = patch_status(kubelet, expansion, finished(expansion.bytes)).await?;
            kubelet.recorder.object(&claim, "Normal", REASON, &message);
        }
        if let Some(pod) = kubelet.pod(pod) {
            let event = PodEvent { warning: false, reason: REASON, message, field_path: String::new() };
            kubelet.recorder.pod(&pod, event);
        }
        return Ok(());
    };
    let why = format!("Expander.NodeExpand failed to expand the volume : {}", format_status(&status));
    if let Some(patch) = failed(expansion, &status, &why)
        && let Err(error) = patch_status(kubelet, expansion, patch).await
    {
        warn!(%error, volume = name, "cannot report the failed expansion on the claim");
    }
    if status.code() == Code::FailedPrecondition { Ok(()) } else { Err(why) }
}

const REASON: &str = "FileSystemResizeSuccessful";

/// Patches the claim's status.
async fn patch_status(kubelet: &KubeletContext, expansion: &Expansion, status: Value) -> Result<Value, String> {
    let ((namespace, name), patch) = (&expansion.claim, json!({ "status": status }));
    let api = &kubelet.api;
    let patched =
        api.patch(&PERSISTENT_VOLUME_CLAIM, namespace, name, "status", &patch, PatchType::StrategicPatch).await;
    patched.map_err(|error| error.to_string())
}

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
