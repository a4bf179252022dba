//! The `scale` subresource: a view of an object's desired and current replicas. It is not stored.
//!
//! See `Scale` of autoscaling/v1 in
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/horizontal-pod-autoscaler-v1/>.

use api_json::{Value, json};

use crate::field::{Errors, Path};
use crate::kinds::read::text;
use crate::kinds::{Kind, STATUS_VERBS, Subresource, writable};
use crate::meta;

/// The name of the subresource.
pub const NAME: &str = "scale";

/// The OpenAPI type name.
pub const TYPE: &str = "io.k8s.api.autoscaling.v1.Scale";

/// JSON pointers to the scale fields of a custom resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScalePaths {
    /// The desired number of replicas.
    pub spec: String,
    /// The current number of replicas.
    pub status: String,
    /// The pod selector, in string form.
    pub selector: Option<String>,
}

/// Creates the `scale` subresource of a kind.
pub(crate) const fn subresource(count_generation: fn(&mut Value, &Value)) -> Subresource {
    Subresource {
        name: NAME,
        group: "autoscaling",
        version: "v1",
        kind: "Scale",
        type_name: TYPE,
        verbs: STATUS_VERBS,
        writable: writable::SCALE,
        complete: count_generation,
    }
}

/// Builds the Scale of an object.
#[must_use]
pub fn of(kind: &Kind, object: &Value) -> Value {
    let paths = kind.custom().and_then(|custom| custom.scale.as_ref());
    let (spec, status) = paths.map_or(("/spec/replicas", "/status/replicas"), |paths| (&paths.spec, &paths.status));

    let mut scale = json!({
        "kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": {},
        "spec": {}, "status": { "replicas": super::count(object, status) },
    });

    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        meta::set_text(&mut scale, field, meta::text(object, field));
    }

    let desired = super::count(object, spec);
    if desired != 0 {
        scale["spec"]["replicas"] = desired.into();
    }

    let selector = match paths {
        Some(paths) => paths.selector.as_ref().map_or("", |at| text(object, at)).to_owned(),
        None => super::selector(object).to_string(),
    };
    if !selector.is_empty() {
        scale["status"]["selector"] = selector.into();
    }

    scale
}

/// Applies a Scale to an object. Its UID and resource version are copied too, as preconditions.
pub fn apply(kind: &Kind, object: &mut Value, scale: &Value) {
    for field in ["uid", "resourceVersion"] {
        if !meta::text(scale, field).is_empty() {
            meta::set_text(object, field, meta::text(scale, field));
        }
    }

    let paths = kind.custom().and_then(|custom| custom.scale.as_ref());
    let (parent, field) = paths.and_then(|paths| paths.spec.rsplit_once('/')).unwrap_or(("/spec", "replicas"));
    // Walk down to the parent of the replicas field, and create the objects that are missing.
    let mut container = Some(&mut *object);
    for name in parent.split('/').skip(1) {
        container = container
            .and_then(|object| object.as_object_mut())
            .map(|fields| fields.entry(name).or_insert_with(|| json!({})));
    }

    if let Some(fields) = container.and_then(Value::as_object_mut) {
        fields.insert(field, super::count(scale, "/spec/replicas").into());
    }
}

/// Validates the fields of a custom resource that its Scale is read from.
pub(crate) fn validate_paths(object: &Value, paths: &ScalePaths, errors: &mut Errors) {
    let mut reject = |pointer: &str, value: &Value, why: &str| {
        errors.invalid(&Path::new(&pointer.replace('/', ".")), value.clone(), why);
    };

    for pointer in [&paths.spec, &paths.status] {
        let Some(replicas) = object.pointer(pointer) else { continue };
        match replicas.as_i64() {
            Some(count) if count > i32::MAX.into() => {
                reject(pointer, replicas, &format!("should be less than or equal to {}", i32::MAX));
            }
            Some(0..) => {}
            _ => reject(pointer, replicas, "should be a non-negative integer"),
        }
    }

    if let Some(pointer) = &paths.selector
        && let Some(selector) = object.pointer(pointer).filter(|selector| !selector.is_string())
    {
        reject(pointer, selector, "should be a string");
    }
}

/// Validates a Scale.
pub fn validate(scale: &Value, errors: &mut Errors) {
    super::not_negative(scale, &Path::new("spec"), "replicas", errors);
}
