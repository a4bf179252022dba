//! A StatefulSet pod's identity: name, ordinal, hostname and revision.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#pod-identity>.

use api::kinds::pod::POD;
use api::meta;
use api_json::json;
use api_views::{ControllerRevision, Pod, StatefulSet};

use super::claims;
use crate::workload::controller_revision::{REVISION_LABEL, template_of};
use crate::workload::pod_of;
use crate::{Action, Patch, Preconditions, Target};

/// Pod label: the pod's name, so that a Service can select it alone.
const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// Pod label: the ordinal.
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Parses the ordinal from a pod's name, if the name belongs to this set.
pub(super) fn ordinal_of(set: &StatefulSet, pod: &Pod) -> Option<i64> {
    let digits = meta::name(pod).strip_prefix(meta::name(set))?.strip_prefix('-')?;
    let ordinal = digits.parse::<i32>().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    (digits == ordinal.to_string()).then_some(ordinal.into())
}

/// Returns the name of the pod with this ordinal.
pub(super) fn name_of(set: &StatefulSet, ordinal: i64) -> String {
    format!("{}-{ordinal}", meta::name(set))
}

/// Returns the name of the revision that a pod was created from.
pub(super) fn revision_of(pod: &Pod) -> &str {
    meta::label(pod, REVISION_LABEL).unwrap_or_default()
}

/// Creates a pod from a revision.
pub(super) fn make(set: &StatefulSet, revision: &ControllerRevision, ordinal: i64) -> Action {
    let name = name_of(set, ordinal);
    let mut template = template_of(revision);
    template["metadata"]["labels"][NAME_LABEL] = name.as_str().into();
    template["metadata"]["labels"][INDEX_LABEL] = ordinal.to_string().into();
    template["metadata"]["labels"][REVISION_LABEL] = meta::name(revision).into();
    template["spec"]["hostname"] = name.as_str().into();
    let service = set.spec().service_name();
    if !service.is_empty() {
        template["spec"]["subdomain"] = service.into();
    }
    claims::mount(set, ordinal, &mut template["spec"]);
    pod_of(set, &template, name)
}

/// Adds the identity labels to a pod that lacks its name label, such as an adopted one.
pub(super) fn repair(set: &StatefulSet, pod: &Pod) -> Option<Action> {
    if meta::label(pod, NAME_LABEL) == Some(meta::name(pod)) {
        return None;
    }

    let labels = json!({ NAME_LABEL: meta::name(pod), INDEX_LABEL: ordinal_of(set, pod)?.to_string() });
    let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
    Some(Action::Patch { target: Target::of(&POD, pod), part: "", patch, only: Preconditions::unchanged(pod) })
}
