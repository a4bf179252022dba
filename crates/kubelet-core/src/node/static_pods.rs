//! Static pods and their mirror pods.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/static-pod/>.

use api::field::Errors;
use api::kinds::pod::{MIRROR, POD};
use api::strict::DecodeError;
use api::{meta, names, object_meta, yaml};
use api_json::{Value, json};
use api_views::Pod;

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
pub fn static_pod(text: &str, node_name: &str) -> Result<Pod, StaticPodError> {
    let text = text.trim_start_matches('\u{feff}').as_bytes();
    let (file, _) = yaml::parse(text, POD.schema()).map_err(StaticPodError::Syntax)?;

    let mut pod = bind_to_node(&file, node_name)?;
    POD.default(pod.as_value_mut());
    api::kinds::pod::pod_level::default(&mut pod);

    let mut errors = Errors::new();
    object_meta::validate(pod.as_value(), true, check_name, &mut errors);
    POD.validate(pod.as_value(), None, &mut errors);
    if errors.0.is_empty() { Ok(pod) } else { Err(StaticPodError::Invalid(errors.to_string())) }
}

/// Allows a trailing dash, as in `generateName`. The name itself always ends in the node's name.
fn check_name(name: &str, _: bool) -> Vec<String> {
    names::dns1123_subdomain(&names::mask_trailing_dash(name))
}

/// Converts a manifest to this node's static pod. As upstream, the name ends in the node's name and the UID is a hash.
fn bind_to_node(file: &Value, node_name: &str) -> Result<Pod, StaticPodError> {
    if meta::kind(file) != "Pod" {
        return Err(StaticPodError::Kind(meta::kind(file).to_owned()));
    }
    if meta::name(file).is_empty() {
        return Err(StaticPodError::Name);
    }

    let mut pod = Pod::from(file.clone());
    POD.conform(pod.as_value_mut())?;

    let hash = manifest_hash(file, node_name);
    let metadata = pod.metadata_mut();
    metadata.set_name(format!("{}-{node_name}", meta::name(file)));
    if metadata.namespace().is_empty() {
        metadata.set_namespace("default");
    }
    metadata.set_uid(hash.as_str());
    annotate(&mut pod, HASH, &hash);
    annotate(&mut pod, SOURCE, "file");

    let spec = pod.spec_mut();
    spec.set_node_name(node_name);

    // Tolerate all `NoExecute` taints, because no other node would run the pod.
    let mut tolerations = spec.tolerations().to_vec();
    tolerations.push(json!({ "operator": "Exists", "effect": "NoExecute" }).into());
    spec.set_tolerations(tolerations);

    Ok(pod)
}

/// Returns 128 bits in hexadecimal, from two 64-bit fingerprints.
fn manifest_hash(file: &Value, node_name: &str) -> String {
    let contents = file.to_string();
    let high = fingerprint(&[node_name.as_bytes(), contents.as_bytes()]);
    let low = fingerprint(&[contents.as_bytes(), node_name.as_bytes()]);

    format!("{high:016x}{low:016x}")
}

/// Returns whether a Pod is a mirror pod.
#[must_use]
pub fn is_mirror(pod: &Pod) -> bool {
    meta::annotation(pod.as_value(), MIRROR).is_some()
}

/// Returns whether `mirror` mirrors the current version of the static pod.
#[must_use]
pub fn is_mirror_of(mirror: &Pod, pod: &Pod) -> bool {
    let hash = meta::annotation(pod.as_value(), HASH);
    hash.is_some() && meta::annotation(mirror.as_value(), MIRROR) == hash
}

/// Builds the mirror pod for a static pod. It is owned by the Node with UID `node_uid`.
#[must_use]
pub fn mirror(pod: &Pod, node_uid: &str) -> Pod {
    let mut mirror = pod.clone();
    meta::set_uid(mirror.as_value_mut(), "");
    annotate(&mut mirror, MIRROR, meta::annotation(pod.as_value(), HASH).unwrap_or_default());

    let node = pod.spec().node_name();
    let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": true });
    mirror.metadata_mut().set_owner_references(json!([owner]));

    if let Some(fields) = mirror.as_value_mut().as_object_mut() {
        fields.remove("status");
    }
    mirror
}

fn annotate(pod: &mut Pod, key: &str, value: &str) {
    let mut annotations = pod.metadata().annotations().clone();
    annotations.insert(key, value.into());
    pod.metadata_mut().set_annotations(annotations);
}
