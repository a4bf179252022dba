//! Defaults and validation of a PodTemplateSpec, shared by the workload kinds.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-template-v1/#PodTemplateSpec>.

use api_json::Value;

use crate::field::{Errors, Path};
use crate::object_meta;

/// Applies defaults to a PodTemplateSpec whose schema defaults are already applied. Idempotent.
pub fn default(template: &mut Value) {
    super::default::spec(template);
}

/// Validates a PodTemplateSpec at `path`, such as `spec.template`. The owning kind checks its own requirements, such as
/// the selector and `restartPolicy`.
pub fn validate(template: &Value, path: &Path<'_>, errors: &mut Errors) {
    let map = |name: &str| template.pointer(&format!("/metadata/{name}")).and_then(Value::as_object);
    // As upstream, these paths have no `metadata` segment.
    object_meta::check_labels(map("labels"), &path.child("labels"), errors);
    object_meta::check_annotations(map("annotations"), &path.child("annotations"), errors);
    super::validate::annotations(template, &path.child("annotations"), errors);

    let none = Value::Null;
    let path = path.child("spec");
    let spec = template.get("spec").unwrap_or(&none);
    super::validate::spec(spec, None, &path, errors);

    if spec.get("ephemeralContainers").is_some() {
        errors.forbidden(&path.child("ephemeralContainers"), "ephemeral containers not allowed in pod template");
    }
}

/// A pod template inside an object.
pub(crate) struct Located<'a> {
    pub(crate) path: &'static str,
    pub(crate) template: &'a Value,
}

/// Returns the pod template of an object of any built-in kind, if it has one.
pub(crate) fn find(object: &Value) -> Option<Located<'_>> {
    ["spec.template", "spec.jobTemplate.spec.template", "template"].into_iter().find_map(|path| {
        let template = path.split('.').try_fold(object, |parent, field| parent.get(field))?;
        Some(Located { path, template })
    })
}

/// The [`validate_ratcheted`](crate::kinds::Hooks::validate_ratcheted) hook of every kind that has a pod template.
pub fn validate_ratcheted(object: &Value, errors: &mut Errors) {
    let Some(Located { path, template }) = find(object) else { return };

    let path = Path::new(path);
    super::validate::ratcheted::check(template, &path.child("annotations"), &path.child("spec"), errors);
    super::validate::profiles::check_against_fields(template, &path.child("spec"), errors);
}
