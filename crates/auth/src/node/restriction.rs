//! The NodeRestriction admission plugin, which limits what an authorized kubelet may write.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/#noderestriction>.

use std::collections::BTreeSet;

use api::kinds::certificate_signing_request;
use api::kinds::node::BACKUP_TARGET;
use api::kinds::pod::MIRROR;
use api::meta;
use api_json::Value;
use api_views::{CertificateSigningRequest, Node, Pod, ResourceSlice, TokenRequest, Volume};

use super::index::uses;
use super::{LEASE_NAMESPACE, NodeIndex};
use crate::User;
use crate::user::{NODE_PREFIX, NODES};

/// The operation of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A create.
    Create,
    /// An update or patch.
    Update,
    /// A delete.
    Delete,
}

/// A write, as admission sees it.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The operation.
    pub operation: Operation,
    /// API group of the resource.
    pub group: &'a str,
    /// The plural resource name.
    pub resource: &'a str,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// Namespace, or empty.
    pub namespace: &'a str,
    /// Name; may be empty on create.
    pub name: &'a str,
    /// The new object or the body of a subresource. `None` on delete.
    pub new: Option<&'a Value>,
    /// The existing object. `None` on create and for `token`.
    pub old: Option<&'a Value>,
    /// The UID of the writer's Node, if it has registered one.
    pub node_uid: Option<&'a str>,
}

/// The reason that a kubelet's write is denied with 403. The text follows `<resource> "<name>" is forbidden: `.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RestrictionError(pub String);

/// The labels in Kubernetes' domains that a kubelet may set on its node.
const KUBELET_LABELS: &[&str] = &[
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];

/// The domains, including subdomains, in which a kubelet may set any label.
const KUBELET_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];

/// The label domain that is reserved for administrators.
const RESTRICTED_DOMAIN: &str = "node-restriction.kubernetes.io";

type Verdict = Result<(), RestrictionError>;

/// Checks a write if the user is a kubelet.
///
/// # Errors
/// [`RestrictionError`] with upstream's message.
pub fn restrict(user: &User, write: &Write<'_>, index: &NodeIndex) -> Verdict {
    if user.name == NODE_PREFIX && user.is_in(NODES) {
        return deny(format!("could not determine node from user {NODE_PREFIX:?}"));
    }

    let Some(node) = user.node_name() else { return Ok(()) };
    match (write.group, write.resource, write.subresource) {
        ("", "nodes", _) => own_node(node, write),
        ("", "pods", "") => pod(node, write),
        ("", "pods", "status") => pod_status(node, write),
        ("", "pods", "eviction") => eviction(node, write),
        ("", "pods", other) => other_pod_subresource(other),
        ("", "serviceaccounts", "token") => token(node, write, index),
        ("coordination.k8s.io", "leases", _) => lease(node, write),
        ("", "persistentvolumeclaims", "status") => claim_status(node, write),
        ("", "persistentvolumeclaims", _) => deny("may only update PVC status"),
        ("storage.k8s.io", "csinodes", _) => csi_node(node, write),
        ("resource.k8s.io", "resourceslices", _) => slice(node, write),
        ("certificates.k8s.io", "certificatesigningrequests", "") => signing_request(node, write),
        // A create depends on other objects, so `pod_certificate` checks it.
        ("certificates.k8s.io", "podcertificaterequests", _) if write.operation != Operation::Create => {
            deny(format!("node {node:?} can only create PodCertificateRequests"))
        }
        _ => Ok(()),
    }
}

/// Checks a kubelet's request as it was sent: an object before the server has dropped or reset any of its fields, or a
/// delete-collection, which has neither a name nor an object.
///
/// # Errors
/// [`RestrictionError`] with upstream's message.
pub fn restrict_submitted(user: &User, write: &Write<'_>) -> Verdict {
    let Some(node) = user.node_name() else { return Ok(()) };
    match (write.group, write.resource, write.subresource) {
        ("", "nodes", _) => own_node(node, write),
        ("", "pods", "") => match write.new {
            Some(new) => pod_references(node, Pod::of(new)),
            None => deny(format!("node {node:?} can only delete pods by name")),
        },
        ("", "pods", "binding") => other_pod_subresource("binding"),
        ("", "persistentvolumeclaims", "status") => claim_status(node, write),
        ("coordination.k8s.io", "leases", _) => lease(node, write),
        ("storage.k8s.io", "csinodes", _) => csi_node(node, write),
        _ => Ok(()),
    }
}

fn deny(why: impl Into<String>) -> Verdict {
    Err(RestrictionError(why.into()))
}

/// The claim status fields that a node may update: the capacity and the progress of an expansion.
const CLAIM_STATUS_FIELDS: &[&str] = &["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"];

/// Allows a node to change only [`CLAIM_STATUS_FIELDS`] in a PersistentVolumeClaim. An owner reference, for example,
/// would get the claim deleted.
fn claim_status(node: &str, write: &Write<'_>) -> Verdict {
    let other_fields = |claim: Option<&Value>| {
        let mut claim = claim.cloned().unwrap_or_default();
        meta::set(&mut claim, "resourceVersion", None);
        meta::set(&mut claim, "managedFields", None);
        if let Some(status) = claim.get_mut("status").and_then(Value::as_object_mut) {
            status.retain(|field, _| !CLAIM_STATUS_FIELDS.contains(&field.as_str()));
        }
        claim
    };

    match other_fields(write.new) == other_fields(write.old) {
        true => Ok(()),
        false => deny(format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        )),
    }
}

/// Signers that issue certificates to nodes only.
const KUBELET_SIGNERS: [&str; 2] = ["kubernetes.io/kube-apiserver-client-kubelet", "kubernetes.io/kubelet-serving"];

/// A node may not request a certificate in another node's name, from any signer.
fn signing_request(node: &str, write: &Write<'_>) -> Verdict {
    let (Operation::Create, Some(new)) = (write.operation, write.new.map(CertificateSigningRequest::of)) else {
        return Ok(());
    };

    let request = certificate_signing_request::read(new.as_value())
        .map_err(|why| RestrictionError(format!("unable to parse csr: {why}")))?;

    match request.name.strip_prefix("system:node:") {
        Some(named) if named == node => Ok(()),
        None if !KUBELET_SIGNERS.contains(&new.spec().signer_name()) => Ok(()),
        _ => deny(format!("can only create a node CSR with CN=system:node:{node}")),
    }
}

fn csi_node(node: &str, write: &Write<'_>) -> Verdict {
    let name = if write.name.is_empty() { write.new.map(meta::name).unwrap_or_default() } else { write.name };
    match name == node {
        true => Ok(()),
        false => deny("can only access CSINode with the same name as the requesting node"),
    }
}

fn slice(node: &str, write: &Write<'_>) -> Verdict {
    let verb = match write.operation {
        Operation::Create => "create",
        Operation::Update => "update",
        Operation::Delete => "delete",
    };

    let is_own = |slice: Option<&Value>| slice.is_none_or(|slice| ResourceSlice::of(slice).spec().node_name() == node);
    match is_own(write.new) && is_own(write.old) {
        true => Ok(()),
        false => deny(format!("can only {verb} ResourceSlice with the same NodeName as the requesting node")),
    }
}

/// Allows a node to write only its own Node, and not the fields that are reserved for administrators.
fn own_node(node: &str, write: &Write<'_>) -> Verdict {
    let requested = match (write.name, write.new) {
        ("", Some(new)) => meta::name(new),
        (name, _) => name,
    };
    if requested != node {
        return deny(format!("node {node:?} is not allowed to modify node {requested:?}"));
    }

    match (write.operation, write.new.map(Node::of), write.old.map(Node::of)) {
        (Operation::Create, Some(new), _) => create_node(node, new.as_value()),
        (Operation::Update, Some(new), Some(old)) => update_node(node, new, old),
        // RBAC can grant nodes the deletion, after which the node would register without the label.
        (Operation::Delete, _, Some(old)) if meta::label(old.as_value(), BACKUP_TARGET).is_some() => {
            deny(format!("node {node:?} is not allowed to delete a node with the label {BACKUP_TARGET}"))
        }
        _ => Ok(()),
    }
}

fn create_node(node: &str, new: &Value) -> Verdict {
    if !meta::owner_references(new).is_empty() {
        return deny(format!("node {node:?} is not allowed to set ownerReferences"));
    }
    if Node::of(new).spec().config_source_opt().is_some() {
        return deny(format!("node {node:?} is not allowed to set configSource"));
    }

    let labels: Vec<&str> = meta::labels(new).map(|(key, _)| key).filter(|key| is_forbidden(key)).collect();
    if labels.is_empty() {
        return Ok(());
    }
    deny(format!("node {node:?} is not allowed to set the following labels: {}", labels.join(", ")))
}

fn update_node(node: &str, new: &Node, old: &Node) -> Verdict {
    if new.metadata().owner_references() != old.metadata().owner_references() {
        return deny(format!("node {node:?} is not allowed to modify ownerReferences"));
    }
    if new.spec().taints() != old.spec().taints() {
        return deny(format!("node {node:?} is not allowed to modify taints"));
    }
    if new.spec().config_source_opt().is_some_and(|source| Some(source) != old.spec().config_source_opt()) {
        return deny(format!("node {node:?} is not allowed to update configSource to a new non-nil configSource"));
    }

    let labels: BTreeSet<&str> =
        changed_labels(new.as_value(), old.as_value()).filter(|key| is_forbidden(key)).collect();
    if labels.is_empty() {
        return Ok(());
    }

    let labels: Vec<&str> = labels.into_iter().collect();
    deny(format!("is not allowed to modify labels: {}", labels.join(", ")))
}

fn changed_labels<'a>(new: &'a Value, old: &'a Value) -> impl Iterator<Item = &'a str> {
    let keys = meta::labels(new).chain(meta::labels(old)).map(|(key, _)| key);
    keys.filter(|key| meta::label(new, key) != meta::label(old, key))
}

/// Returns whether a kubelet is forbidden to set or change this label on its Node.
pub(super) fn is_forbidden(label: &str) -> bool {
    if label == BACKUP_TARGET {
        return true;
    }

    let Some((domain, _)) = label.split_once('/') else { return false };
    let is_within =
        |parent: &str| domain == parent || domain.strip_suffix(parent).is_some_and(|rest| rest.ends_with('.'));
    if is_within(RESTRICTED_DOMAIN) {
        return true;
    }

    let is_reserved = is_within("kubernetes.io") || is_within("k8s.io");
    is_reserved && !KUBELET_LABELS.contains(&label) && !KUBELET_DOMAINS.iter().any(|own| is_within(own))
}

/// Allows a node only to create mirror pods, and to delete the pods that are bound to it.
fn pod(node: &str, write: &Write<'_>) -> Verdict {
    match (write.operation, write.new.map(Pod::of), write.old.map(Pod::of)) {
        (Operation::Create, Some(new), _) => create_pod(node, write.node_uid, new),
        (Operation::Delete, _, Some(old)) if old.spec().node_name() == node => Ok(()),
        (Operation::Delete, _, Some(_)) => {
            deny(format!("node {node:?} can only delete pods with spec.nodeName set to itself"))
        }
        (Operation::Delete, ..) => Ok(()),
        _ => deny(format!("unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods")),
    }
}

fn create_pod(node: &str, node_uid: Option<&str>, new: &Pod) -> Verdict {
    if meta::annotation(new.as_value(), MIRROR).is_none() {
        return deny(format!("pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"));
    }
    if new.spec().node_name() != node {
        return deny(format!("node {node:?} can only create pods with spec.nodeName set to itself"));
    }

    let owner = match new.metadata().owner_references() {
        [owner] => owner,
        [] => return deny(format!("node {node:?} can only create pods with an owner reference set to itself")),
        _ => return deny(format!("node {node:?} can only create pods with a single owner reference set to itself")),
    };
    if owner.api_version() != "v1" || owner.kind() != "Node" || owner.name() != node {
        return deny(format!("node {node:?} can only create pods with an owner reference set to itself"));
    }
    if !owner.controller() {
        return deny(format!("node {node:?} can only create pods with a controller owner reference set to itself"));
    }
    if owner.block_owner_deletion() {
        return deny(format!("node {node:?} must not set blockOwnerDeletion on an owner reference"));
    }
    if node_uid != Some(owner.uid()) {
        return deny(format!("node {node:?} can only create pods whose owner reference has the UID of its Node"));
    }

    pod_references(node, new)
}

/// The node authorizer lets a node read what its pods refer to, so a node must not choose those references.
fn pod_references(node: &str, pod: &Pod) -> Verdict {
    match referenced_resource(pod) {
        Some(resource) => deny(format!("node {node:?} can not create pods that reference {resource}")),
        None => Ok(()),
    }
}

/// Returns the resource of an API object that a pod depends on, if there is one.
fn referenced_resource(pod: &Pod) -> Option<&'static str> {
    if let Some(resource) = uses(pod).into_iter().map(|(resource, _)| resource).min() {
        return Some(resource);
    }
    if !pod.spec().resource_claims().is_empty() {
        return Some("resourceclaims");
    }

    pod.spec().volumes().iter().find_map(resource_of_volume)
}

/// Returns the resource that a volume's type depends on, whether or not the volume names an object.
fn resource_of_volume(volume: &Volume) -> Option<&'static str> {
    if volume.config_map_opt().is_some() {
        return Some("configmaps (via configmap volumes)");
    }
    if volume.csi_opt().is_some() {
        return Some("csidrivers (via CSI volumes)");
    }
    if volume.glusterfs_opt().is_some() {
        return Some("endpoints (via glusterFS volumes)");
    }

    let has_other_source = volume.projected().sources().iter().any(|source| source.downward_api_opt().is_none());
    has_other_source.then_some("API objects (via projected volumes)")
}

fn other_pod_subresource(name: &str) -> Verdict {
    deny(format!("unexpected pod subresource {name:?}, only 'status' and 'eviction' are allowed"))
}

fn pod_status(node: &str, write: &Write<'_>) -> Verdict {
    let (Operation::Update, Some(new), Some(old)) = (write.operation, write.new.map(Pod::of), write.old.map(Pod::of))
    else {
        return deny(format!("unexpected operation, node {node:?} can only update pod status"));
    };

    if old.spec().node_name() != node {
        return deny(format!("node {node:?} can only update pod status for pods with spec.nodeName set to itself"));
    }

    if old.metadata().labels() != new.metadata().labels() {
        return deny(format!("node {node:?} cannot update labels through pod status"));
    }
    if old.status().resource_claim_statuses() != new.status().resource_claim_statuses() {
        return deny(format!("node {node:?} cannot update resource claim statues"));
    }
    // A node may read every claim that the status of one of its pods names.
    if old.status().extended_resource_claim_status_opt() != new.status().extended_resource_claim_status_opt() {
        return deny(format!("node {node:?} cannot update extended resource claim status"));
    }
    Ok(())
}

fn eviction(node: &str, write: &Write<'_>) -> Verdict {
    match write.old.map(Pod::of) {
        Some(old) if old.spec().node_name() != node => {
            deny(format!("node {node:?} can only evict pods with spec.nodeName set to itself"))
        }
        _ => Ok(()),
    }
}

/// Allows a node to request only tokens that are bound to one of its pods.
fn token(node: &str, write: &Write<'_>, index: &NodeIndex) -> Verdict {
    let object = TokenRequest::of(write.new.unwrap_or(&Value::Null)).spec().bound_object_ref();
    let version = object.api_version();
    let kind = object.kind();
    let name = object.name();
    if (version, kind) != ("v1", "Pod") || name.is_empty() {
        return deny("node requested token not bound to a pod");
    }
    if object.uid().is_empty() {
        return deny("node requested token with a pod binding without a uid");
    }
    if !index.uses(node, "pods", write.namespace, name) {
        return deny("node requested token bound to a pod scheduled on a different node");
    }
    Ok(())
}

fn lease(node: &str, write: &Write<'_>) -> Verdict {
    if write.namespace != LEASE_NAMESPACE {
        return deny(format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace"));
    }
    let name = match (write.operation, write.new) {
        (Operation::Create, Some(new)) => meta::name(new),
        _ => write.name,
    };
    if name == node { Ok(()) } else { deny("can only access node lease with the same name as the requesting node") }
}
