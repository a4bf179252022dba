//! Static pods and their mirror pods.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/static-pod/>.

use api::field::Errors;
use api::kinds::pod::{MIRROR, POD};
use api::strict::DecodeError;
use api::{meta, names, object_meta, yaml};
use api_json::{Value, json};

use crate::text::fingerprint;

/// Annotations on static pods and mirror pods.
const SOURCE: &str = "kubernetes.io/config.source";
const HASH: &str = "kubernetes.io/config.hash";

/// The reason why a static pod manifest is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaticPodError {
    /// The file is not valid YAML or JSON.
    #[error("{0}")]
    Syntax(String),
    /// A value has the wrong type.
    #[error(transparent)]
    Type(#[from] DecodeError),
    /// The pod fails API validation.
    #[error("{0}")]
    Invalid(String),
    /// The object is not a Pod.
    #[error("kind {0:?} in a static pod manifest: only Pods are supported")]
    Kind(String),
    /// The pod has no name.
    #[error("the static pod manifest has no metadata.name")]
    Name,
}

/// Parses a static pod manifest. The node's name is appended to the pod's name, and the UID is a hash of the contents.
///
/// # Errors
/// Fails if the manifest is not a valid Pod.
pub fn static_pod(text: &str, node_name: &str) -> Result<Value, StaticPodError> {
    let text = text.trim_start_matches('\u{feff}').as_bytes();
    let (file, _) = yaml::parse(text, POD.ty()).map_err(StaticPodError::Syntax)?;
    let mut pod = bind_to_node(&file, node_name)?;
    POD.default(&mut pod);
    let mut errors = Errors::new();
    object_meta::validate(&pod, true, check_name, &mut errors);
    POD.validate(&pod, None, &mut errors);
    if errors.0.is_empty() { Ok(pod) } else { Err(StaticPodError::Invalid(errors.to_string())) }
}

/// Allows a trailing dash, as in `generateName`. The name itself always ends in the node's name.
fn check_name(name: &str, _: bool) -> Vec<String> {
    names::dns1123_subdomain(&names::mask_trailing_dash(name))
}

fn bind_to_node(file: &Value, node_name: &str) -> Result<Value, StaticPodError> {
    if meta::kind(file) != "Pod" {
        return Err(StaticPodError::Kind(meta::kind(file).to_owned()));
    }
    if meta::name(file).is_empty() {
        return Err(StaticPodError::Name);
    }
    let mut pod = file.clone();
    POD.conform(&mut pod)?;
    let parts = [node_name.as_bytes(), &file.to_string().into_bytes()];
    let hash = format!("{:016x}{:016x}", fingerprint(&parts), fingerprint(&[parts[1], parts[0]]));
    meta::set_name(&mut pod, format!("{}-{node_name}", meta::name(file)));
    if meta::namespace(&pod).is_empty() {
        meta::set_namespace(&mut pod, "default");
    }
    meta::set_uid(&mut pod, hash.clone());
    annotate(&mut pod, &[(HASH, &hash), (SOURCE, "file")]);
    pod["spec"]["nodeName"] = node_name.into();
    // Tolerate all `NoExecute` taints, because no other node would run the pod.
    let toleration = json!({ "operator": "Exists", "effect": "NoExecute" });
    match pod["spec"]["tolerations"].as_array_mut() {
        Some(all) => all.push(toleration),
        None => pod["spec"]["tolerations"] = json!([toleration]),
    }
    Ok(pod)
}

/// Returns whether a Pod is a mirror pod.
#[must_use]
pub fn is_mirror(pod: &Value) -> bool {
    meta::annotation(pod, MIRROR).is_some()
}

/// Returns whether `mirror` mirrors the current version of the static pod.
#[must_use]
pub fn is_mirror_of(mirror: &Value, pod: &Value) -> bool {
    let hash = meta::annotation(pod, HASH);
    hash.is_some() && meta::annotation(mirror, MIRROR) == hash
}

/// Builds the mirror pod for a static pod. It is owned by the Node with UID `node_uid`.
#[must_use]
pub fn mirror(pod: &Value, node_uid: &str) -> Value {
    let mut mirror = pod.clone();
    let hash = meta::annotation(pod, HASH).unwrap_or_default().to_owned();
    meta::set_uid(&mut mirror, "");
    annotate(&mut mirror, &[(MIRROR, &hash)]);
    let node = &pod["spec"]["nodeName"];
    let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": true });
    mirror["metadata"]["ownerReferences"] = json!([owner]);
    if let Some(fields) = mirror.as_object_mut() {
        fields.remove("status");
    }
    mirror
}

fn annotate(object: &mut Value, pairs: &[(&str, &str)]) {
    let Some(metadata) = object.get_mut("metadata") else { return };
    for (key, value) in pairs {
        metadata["annotations"][*key] = (*value).into();
    }
}
