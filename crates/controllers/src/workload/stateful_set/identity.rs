//! A StatefulSet pod's identity: name, ordinal, hostname and revision.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#pod-identity>.

use api::kinds::pod::POD;
use api_json::json;
use api_views::{ControllerRevision, Pod, PodTemplateSpec, StatefulSet};

use super::claims;
use crate::resource_ext::ResourceExt;
use crate::workload::controller_revision::{REVISION_LABEL, template_of};
use crate::workload::pod_of;
use crate::{Action, Patch, Preconditions, Target};

/// Pod label: the pod's name, so that a Service can select it alone.
const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// Pod label: the ordinal.
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Parses the ordinal from a pod's name, if the name belongs to this set.
pub(super) fn ordinal_of(set: &StatefulSet, pod: &Pod) -> Option<i64> {
    let digits = pod.name().strip_prefix(set.name())?.strip_prefix('-')?;
    let ordinal: i32 = digits.parse().ok()?;

    // A sign or a leading zero would give two names the same ordinal.
    let is_canonical = ordinal >= 0 && digits == ordinal.to_string();
    is_canonical.then_some(ordinal.into())
}

/// Returns the name of the pod with this ordinal.
pub(super) fn name_of(set: &StatefulSet, ordinal: i64) -> String {
    format!("{}-{ordinal}", set.name())
}

/// Returns the name of the revision that a pod was created from.
pub(super) fn revision_of(pod: &Pod) -> &str {
    pod.label(REVISION_LABEL).unwrap_or_default()
}

/// Creates a pod from a revision.
pub(super) fn create(set: &StatefulSet, revision: &ControllerRevision, ordinal: i64) -> Action {
    let name = name_of(set, ordinal);
    let mut template = PodTemplateSpec::from(template_of(revision));

    let labels = &mut template.metadata_mut().as_value_mut()["labels"];
    labels[NAME_LABEL] = name.as_str().into();
    labels[INDEX_LABEL] = ordinal.to_string().into();
    labels[REVISION_LABEL] = revision.name().into();

    let spec = template.spec_mut();
    spec.set_hostname(&name);
    let service = set.spec().service_name();
    if !service.is_empty() {
        spec.set_subdomain(service);
    }
    claims::mount(set, ordinal, spec);

    pod_of(set.as_value(), &template, name)
}

/// Adds the identity labels to a pod that lacks its name label, such as an adopted one.
pub(super) fn repair(set: &StatefulSet, pod: &Pod) -> Option<Action> {
    if pod.label(NAME_LABEL) == Some(pod.name()) {
        return None;
    }

    let labels = json!({ NAME_LABEL: pod.name(), INDEX_LABEL: ordinal_of(set, pod)?.to_string() });
    let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
    Some(Action::Patch {
        target: Target::of(&POD, pod.as_value()),
        part: "",
        patch,
        only: Preconditions::unchanged(pod.as_value()),
    })
}
