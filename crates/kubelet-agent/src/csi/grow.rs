//! Node-side volume expansion: asks the driver to expand the filesystem and updates the claim's status.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#expanding-persistent-volumes-claims>.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::meta;
use api::quantity::{Format, Quantity};
use api_common::client::PatchType;
use kubelet::event::PodEvent;
use kubelet::volume::Growth;
use serde_json::{Value, json};
use tonic::{Code, Status};
use tracing::warn;

use super::Driver;
use super::wire::{Expand, Expanded, Range};
use crate::context::KubeletContext;
use crate::grpc::client::refusal;

/// Billionths per unit.
const NANOS: i128 = 1_000_000_000;

/// The claim conditions that a completed resize removes.
const CONDITIONS: [&str; 4] = ["FileSystemResizePending", "Resizing", "ControllerResizeError", "NodeResizeError"];

/// Calls `NodeExpandVolume` for a pod's volume, and updates the claim's status before and after.
///
/// # Errors
/// Fails if the call must be retried. A driver that cannot expand a volume in use is called again for the next pod.
pub(super) async fn grow(
    kubelet: &KubeletContext,
    driver: &Driver,
    mut question: Expand,
    (name, pod): (&str, &str),
    growth: &Growth,
) -> Result<(), String> {
    if growth.is_followed {
        tell(kubelet, growth, json!({ "allocatedResourceStatuses": { "storage": "NodeResizeInProgress" } })).await?;
    }
    question.range = Some(Range { required: growth.bytes });
    let grown: Result<Expanded, Status> = driver.ask("/csi.v1.Node/NodeExpandVolume", question).await;
    let Err(status) = grown else {
        let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {}", kubelet.name);
        if !growth.is_told {
            let claim = tell(kubelet, growth, finished(growth.bytes)).await?;
            kubelet.recorder.object(&claim, "Normal", REASON, &message);
        }
        if let Some(pod) = kubelet.pod(pod) {
            let event = PodEvent { warning: false, reason: REASON, message, field_path: String::new() };
            kubelet.recorder.pod(&pod, event);
        }
        return Ok(());
    };
    let why = format!("Expander.NodeExpand failed to expand the volume : {}", refusal(&status));
    if let Some(told) = failed(growth, status.code(), &why)
        && let Err(error) = tell(kubelet, growth, told).await
    {
        warn!(%error, volume = name, "cannot report the failed expansion on the claim");
    }
    if status.code() == Code::FailedPrecondition { Ok(()) } else { Err(why) }
}

const REASON: &str = "FileSystemResizeSuccessful";

/// Patches the claim's status.
async fn tell(kubelet: &KubeletContext, growth: &Growth, status: Value) -> Result<Value, String> {
    let ((namespace, name), patch) = (&growth.claim, json!({ "status": status }));
    let api = &kubelet.api;
    let told = api.patch(&PERSISTENT_VOLUME_CLAIM, namespace, name, "status", &patch, PatchType::StrategicPatch).await;
    told.map_err(|error| error.to_string())
}

fn finished(bytes: i64) -> Value {
    let capacity = Quantity::from_nanos(i128::from(bytes) * NANOS, Format::BinarySi).to_string();
    let gone = CONDITIONS.map(|kind| json!({ "$patch": "delete", "type": kind }));
    json!({ "capacity": { "storage": capacity }, "conditions": gone, "allocatedResourceStatuses": null })
}

/// Returns the status patch for a failed expansion. Returns `None` if the operation may still be running or the
/// controller is an older one.
fn failed(growth: &Growth, code: Code, why: &str) -> Option<Value> {
    use Code::{
        Aborted, Cancelled, DeadlineExceeded, InvalidArgument, NotFound, OutOfRange, ResourceExhausted, Unavailable,
    };
    let is_open = [Cancelled, DeadlineExceeded, Unavailable, ResourceExhausted, Aborted].contains(&code);
    if is_open || !growth.is_followed {
        return None;
    }
    let condition = json!({
        "type": "NodeResizeError", "status": "True", "lastTransitionTime": meta::time(clock::now()),
        "message": format!("failed to expand pvc with {why}"),
    });
    let mut told = json!({ "conditions": [condition] });
    if growth.is_outdated || [InvalidArgument, NotFound, OutOfRange].contains(&code) {
        told["allocatedResourceStatuses"] = json!({ "storage": "NodeResizeInfeasible" });
    }
    Some(told)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_expansion_progress_on_claim() {
        let told = finished(2 << 30);
        assert_eq!(told["capacity"]["storage"], "2Gi");
        assert!(told["conditions"].to_string().contains(r#"{"$patch":"delete","type":"NodeResizeError"}"#));
        let check = |code, is_followed, is_outdated, expect: Option<&str>| {
            let growth = Growth { claim: ("n".into(), "c".into()), bytes: 1, is_followed, is_outdated, is_told: false };
            let told = failed(&growth, code, "x");
            let turn =
                told.as_ref().map(|told| told["allocatedResourceStatuses"]["storage"].as_str().unwrap_or_default());
            assert_eq!(turn, expect, "{code:?} {growth:?}");
        };
        check(Code::Internal, true, false, Some(""));
        check(Code::Internal, true, true, Some("NodeResizeInfeasible"));
        check(Code::OutOfRange, true, false, Some("NodeResizeInfeasible"));
        check(Code::Unavailable, true, true, None);
        check(Code::Internal, false, false, None);
    }
}
