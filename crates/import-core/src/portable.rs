//! Removes the fields that tie an object to the cluster that stored it.

use api::kinds::job::CONTROLLER_UID;
use api::kinds::secret::{ACCOUNT_UID, TOKEN};
use api::meta;
use api_json::Value;

use crate::object::{built_in_kind, is_custom, remove};

/// The garbage collector deletes an object whose owners' UIDs do not exist, so `ownerReferences` is among these.
const SERVER_METADATA: &[&str] = &[
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

const JOB_UID_LABELS: &[&str] = &["controller-uid", CONTROLLER_UID];

/// Returns an object as another cluster can create it. Service addresses and volume bindings remain.
#[must_use]
pub fn portable(original: &Value) -> Value {
    let mut object = original.clone();
    remove(&mut object, "", &["status"]);
    remove(&mut object, "/metadata", SERVER_METADATA);

    // In a manifest that no cluster stored, every other field is the author's.
    if meta::uid(original).is_empty() || is_custom(original) {
        return object;
    }

    // A controller that runs in the target adds its finalizer again. Any other would block deletion permanently.
    remove(&mut object, "/metadata", &["finalizers"]);

    match built_in_kind(original) {
        "Job" if original["spec"]["manualSelector"] != true => {
            remove(&mut object, "/spec", &["selector"]);
            remove(&mut object, "/metadata/labels", JOB_UID_LABELS);
            remove(&mut object, "/spec/template/metadata/labels", JOB_UID_LABELS);
        }
        "Pod" => remove(&mut object, "/spec", &["ephemeralContainers", "nodeName"]),
        "Secret" if is_token(original) => {
            remove(&mut object, "/data", &["ca.crt", "token"]);
            remove(&mut object, "/metadata/annotations", &[ACCOUNT_UID]);
        }
        _ => {}
    }
    object
}

/// Returns whether an object is a Secret with a token that its cluster signed.
pub(crate) fn is_token(object: &Value) -> bool {
    built_in_kind(object) == "Secret" && object["type"] == TOKEN
}
