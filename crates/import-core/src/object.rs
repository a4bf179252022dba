//! Identifies objects, and reads the parts that several kinds share.

use std::fmt;

use api::catalog::Catalog;
use api::kinds::read::items;
use api::meta;
use api_json::{Value, json};
use api_views::{PodTemplateSpec, Service};
use serde::{Deserialize, Serialize};

/// Identifies an object in either cluster. It prints as `Kind/namespace/name`, or as `Kind/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    /// The API group, which is empty for the core group.
    pub group: String,
    /// For example, `Deployment`.
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl ObjectId {
    /// Returns the identity of an object that has `apiVersion` and `kind`.
    #[must_use]
    pub fn of(object: &Value) -> Self {
        Self {
            group: group(object).to_owned(),
            kind: meta::kind(object).to_owned(),
            namespace: meta::namespace(object).to_owned(),
            name: meta::name(object).to_owned(),
        }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.as_str() {
            "" => write!(formatter, "{}/{}", self.kind, self.name),
            namespace => write!(formatter, "{}/{namespace}/{}", self.kind, self.name),
        }
    }
}

/// Returns the API group of an object or an owner reference.
pub(crate) fn group(object: &Value) -> &str {
    meta::api_version(object).split_once('/').map_or("", |(group, _)| group)
}

/// The namespace of a cluster's own components and settings.
pub(crate) const SYSTEM_NAMESPACE: &str = "kube-system";

/// Returns the kind of an object or an owner reference, or an empty string for a custom resource. Custom kinds reuse
/// names such as `Service` and `Node`.
pub(crate) fn built_in_kind(object: &Value) -> &str {
    let group = group(object);
    if group.is_empty() || Catalog::built_in().group(group).is_some() { meta::kind(object) } else { "" }
}

pub(crate) fn is_custom(object: &Value) -> bool {
    built_in_kind(object).is_empty()
}

/// Returns whether an object's controller has this built-in kind.
pub(crate) fn is_controlled_by(object: &Value, kind: &str) -> bool {
    meta::controller_of(object).is_some_and(|owner| built_in_kind(owner) == kind)
}

/// Returns whether an object only records a revision of a workload.
pub(crate) fn is_history(object: &Value) -> bool {
    match built_in_kind(object) {
        "ControllerRevision" => true,
        "ReplicaSet" => is_controlled_by(object, "Deployment"),
        _ => false,
    }
}

/// Returns the JSON pointer of an object's pod template. A pod is its own template.
pub(crate) fn template_pointer(object: &Value) -> Option<&'static str> {
    let pointers = ["", "/spec/template", "/spec/jobTemplate/spec/template", "/data/spec/template"];
    pointers.into_iter().find(|at| object.pointer(at).is_some_and(|template| template["spec"]["containers"].is_array()))
}

/// Returns a workload's pod template, or a pod itself.
#[must_use]
pub fn template(object: &Value) -> Option<&PodTemplateSpec> {
    object.pointer(template_pointer(object)?).map(PodTemplateSpec::of)
}

/// Returns the images of an object's pods, without tags and digests.
pub(crate) fn images(object: &Value) -> impl Iterator<Item = &str> {
    let containers = template(object).into_iter().flat_map(|template| template.spec().containers());
    containers.map(|container| {
        let image = container.image().split('@').next().unwrap_or_default();
        image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(image, |(name, _)| name)
    })
}

/// Returns whether a Service selects the pods of a workload.
#[must_use]
pub fn selects(service: &Value, workload: &Value) -> bool {
    let selector = Service::of(service).spec().selector();
    if selector.is_empty() || meta::namespace(service) != meta::namespace(workload) {
        return false;
    }

    let Some(template) = template(workload) else { return false };
    selector.iter().all(|(key, value)| meta::label(template.as_value(), key) == value.as_str())
}

/// Returns the Services that the API server calls because of an object.
#[must_use]
pub fn called_services(object: &Value) -> Vec<ObjectId> {
    let references = match built_in_kind(object) {
        "APIService" => vec![&object["spec"]["service"]],
        "CustomResourceDefinition" => vec![&object["spec"]["conversion"]["webhook"]["clientConfig"]["service"]],
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => {
            items(object, "/webhooks").iter().map(|webhook| &webhook["clientConfig"]["service"]).collect()
        }
        _ => Vec::new(),
    };

    let id = |service: &Value| Some(built_in_id("Service", service["namespace"].as_str()?, service["name"].as_str()?));
    references.into_iter().filter_map(id).collect()
}

/// Returns the identity of an object of a built-in kind.
pub(crate) fn built_in_id(kind: &str, namespace: &str, name: &str) -> ObjectId {
    let group = api::kinds::KINDS.iter().find(|known| known.kind() == kind).map_or("", |known| known.group());
    ObjectId { group: group.into(), kind: kind.into(), namespace: namespace.into(), name: name.into() }
}

/// Removes fields from the map at a JSON pointer, if it exists.
pub(crate) fn remove(object: &mut Value, parent: &str, names: &[&str]) {
    let Some(fields) = object.pointer_mut(parent).and_then(Value::as_object_mut) else { return };
    for name in names {
        fields.remove(name);
    }
}

/// Applies a JSON merge patch. Unlike an assignment by index, it accepts an object of any shape.
pub(crate) fn merge(object: &mut Value, patch: Value) {
    api::patch::merge_parsed(object, &patch);
}

/// Returns the JSON merge patch that turns `old` into `new`.
pub(crate) fn difference(old: &Value, new: &Value) -> Value {
    let (Some(old_fields), Some(new_fields)) = (old.as_object(), new.as_object()) else { return new.clone() };

    let mut patch = json!({});
    for name in old_fields.keys().chain(new_fields.keys()).map(String::as_str) {
        if old[name] != new[name] && patch.get(name).is_none() {
            patch[name] = difference(&old[name], &new[name]);
        }
    }
    patch
}
