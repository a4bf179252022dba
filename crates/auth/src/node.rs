//! The node authorizer, which limits a kubelet to the objects related to the pods on its node. [`NodeIndex`] tracks
//! those relations, and [`restriction`] limits what a kubelet may write.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/node/>.

pub mod audience;
pub mod index;
pub mod pod_certificate;
pub mod registration;
pub mod restriction;

pub use index::{NodeIndex, refers_to_secrets};
pub use restriction::{Operation, RestrictionError, Write, restrict, restrict_submitted};

use crate::bootstrap::render::split_list;
use crate::bootstrap::roles::NODE_RULES;
use crate::rbac::Rule;
use crate::{Attributes, Authorizer, AuthzResult};

/// The namespace of node Leases.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

/// Authorizes kubelets. Has no opinion on other users.
#[derive(Debug)]
pub struct NodeAuthorizer<'a> {
    /// The objects that each node uses.
    pub index: &'a NodeIndex,
    /// The permissions of every kubelet, from [`static_rules`].
    pub rules: &'a [Rule],
}

/// Returns the rules that do not depend on the node.
#[must_use]
pub fn static_rules() -> Vec<Rule> {
    let rule = |spec: &crate::bootstrap::RuleSpec| Rule {
        verbs: split_list(spec.verbs),
        api_groups: split_list(spec.groups),
        resources: split_list(spec.resources),
        ..Rule::default()
    };
    NODE_RULES.iter().map(rule).collect()
}

/// Returns the attributes by which to authorize a request from a member's built-in kubelet.
///
/// That kubelet watches a claim or a volume by name where upstream's polls it, which shows it no more than a get.
#[must_use]
pub fn for_built_in_kubelet<'a>(request: &Attributes<'a>) -> Attributes<'a> {
    let is_volume =
        request.group.is_empty() && matches!(request.resource, "persistentvolumeclaims" | "persistentvolumes");
    let is_named_watch = matches!(request.verb, "list" | "watch") && !request.name.is_empty();

    if is_volume && is_named_watch && request.user.node_name().is_some() {
        Attributes { verb: "get", ..*request }
    } else {
        *request
    }
}

impl Authorizer for NodeAuthorizer<'_> {
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        let Some(node) = request.user.node_name() else { return AuthzResult::no_opinion("") };
        if !request.is_resource {
            return self.by_rules(request);
        }

        match (request.group, request.resource) {
            ("", "persistentvolumeclaims") if request.subresource == "status" => self.claim_status(node, request),
            ("", "secrets" | "configmaps") => self.read_referenced(node, request),
            ("", "persistentvolumeclaims" | "persistentvolumes")
            | ("storage.k8s.io", "volumeattachments")
            | ("resource.k8s.io", "resourceclaims") => self.get_related(node, request),
            ("", "serviceaccounts") => self.token(node, request),
            ("", "nodes") => own_node(node, request),
            ("", "pods") => self.pods(node, request),
            ("coordination.k8s.io", "leases") => lease(node, request),
            ("storage.k8s.io", "csinodes") => self.csi_node(node, request),
            ("resource.k8s.io", "resourceslices") => self.slice(node, request),
            ("certificates.k8s.io", "clustertrustbundles") => trust_bundle(request),
            ("certificates.k8s.io", "podcertificaterequests") => self.pod_certificate_request(node, request),
            _ => self.by_rules(request),
        }
    }
}

impl NodeAuthorizer<'_> {
    fn by_rules(&self, request: &Attributes<'_>) -> AuthzResult {
        if self.rules.iter().any(|rule| rule.allows(request)) {
            AuthzResult::allow("")
        } else {
            AuthzResult::no_opinion("")
        }
    }

    /// Authorizes access to a claim's status, where the kubelet reports volume expansion.
    fn claim_status(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        match request.verb {
            "update" | "patch" => self.allow_if_used(node, request),
            _ => AuthzResult::no_opinion("can only get/update/patch this type"),
        }
    }

    /// Authorizes access to the node's own CSINode.
    fn csi_node(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        // The path of a create has no name, so NodeRestriction checks the one in the object.
        match request.verb == "create" || request.name == node {
            true => self.by_rules(request),
            false => AuthzResult::no_opinion("can only access CSINode with the same name as the requesting node"),
        }
    }

    /// Authorizes getting one object that is related to the node.
    fn get_related(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        if request.verb != "get" {
            return AuthzResult::no_opinion("can only get individual resources of this type");
        }
        if !request.subresource.is_empty() {
            return AuthzResult::no_opinion("cannot get subresource");
        }

        self.allow_if_used(node, request)
    }

    /// Authorizes reading a single Secret or ConfigMap that the node's pods need.
    fn read_referenced(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        if !matches!(request.verb, "get" | "list" | "watch") {
            return AuthzResult::no_opinion("can only read resources of this type");
        }
        if !request.subresource.is_empty() {
            return AuthzResult::no_opinion("cannot read subresource");
        }
        if request.namespace.is_empty() || request.name.is_empty() {
            return AuthzResult::no_opinion("can only read namespaced object of this type");
        }

        self.allow_if_used(node, request)
    }

    /// Allows the request if the object is related to the node.
    fn allow_if_used(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        let Attributes { resource, namespace, name, .. } = *request;
        let is_related = match resource {
            "persistentvolumes" => self.index.uses_volume(node, name),
            "volumeattachments" => self.index.has_attachment(node, name),
            "resourceslices" => self.index.has_slice(node, name),
            "podcertificaterequests" => self.index.has_certificate_request(node, namespace, name),
            // A volume's Secret can be in any namespace, and no pod refers to it directly.
            "secrets" if self.index.needs_volume_secret(node, namespace, name) => true,
            _ => self.index.uses(node, resource, namespace, name),
        };

        if is_related { AuthzResult::allow("") } else { unrelated(node) }
    }

    /// Authorizes access to ResourceSlices. NodeRestriction checks that a new slice belongs to the node.
    fn slice(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        match (request.subresource, request.verb) {
            ("", "create") => AuthzResult::allow(""),
            ("", "get" | "update" | "patch" | "delete") => self.allow_if_used(node, request),
            ("", "list" | "watch" | "deletecollection") if request.selected("spec.nodeName") == Some(node) => {
                AuthzResult::allow("")
            }
            ("", "list" | "watch" | "deletecollection") => AuthzResult::no_opinion(
                "can only list/watch/deletecollection resourceslices with nodeName field selector",
            ),
            _ => AuthzResult::no_opinion(""),
        }
    }

    /// Authorizes access to PodCertificateRequests. NodeRestriction checks that a new one is for a pod of the node.
    fn pod_certificate_request(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        if !request.subresource.is_empty() {
            return AuthzResult::no_opinion("nodes may not access the status subresource of PodCertificateRequests");
        }

        match request.verb {
            "create" => AuthzResult::allow(""),
            "get" => self.allow_if_used(node, request),
            "list" | "watch" if request.selected("spec.nodeName") == Some(node) => AuthzResult::allow(""),
            "list" | "watch" => {
                AuthzResult::no_opinion("can only list/watch podcertificaterequests with nodeName field selector")
            }
            verb => AuthzResult::no_opinion(format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    fn token(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        match (request.verb, request.subresource, request.name) {
            ("create", "token", name) | ("get", "", name) if !name.is_empty() => self.allow_if_used(node, request),
            _ => AuthzResult::no_opinion("can only create tokens for individual service accounts"),
        }
    }

    fn pods(&self, node: &str, request: &Attributes<'_>) -> AuthzResult {
        match (request.subresource, request.verb) {
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
                AuthzResult::allow("")
            }
            ("", "get") => self.allow_if_used(node, request),
            ("", "list" | "watch") if request.selected("spec.nodeName") == Some(node) => AuthzResult::allow(""),
            ("", "list" | "watch") if !request.name.is_empty() => self.allow_if_used(node, request),
            ("", "list" | "watch") => {
                AuthzResult::no_opinion("can only list/watch pods with spec.nodeName field selector")
            }
            _ => AuthzResult::no_opinion(""),
        }
    }
}

fn unrelated(node: &str) -> AuthzResult {
    AuthzResult::no_opinion(format!("no relationship found between node '{node}' and this object"))
}

/// Lets every node read every ClusterTrustBundle. Upstream has this rule in the role `system:node`, but a released role
/// never changes its rules here.
fn trust_bundle(request: &Attributes<'_>) -> AuthzResult {
    match (request.subresource, request.verb) {
        ("", "get" | "list" | "watch") => AuthzResult::allow(""),
        _ => AuthzResult::no_opinion(""),
    }
}

fn own_node(node: &str, request: &Attributes<'_>) -> AuthzResult {
    match (request.subresource, request.verb, request.name) {
        // NodeRestriction checks which node is written.
        ("", "create" | "update" | "patch", _) | ("status", "update" | "patch", _) => AuthzResult::allow(""),
        ("", "get" | "list" | "watch", name) if name == node => AuthzResult::allow(""),
        ("", "get" | "list" | "watch", "") => {
            AuthzResult::no_opinion(format!("node '{node}' cannot read all nodes, only its own Node object"))
        }
        ("", "get" | "list" | "watch", other) => {
            AuthzResult::no_opinion(format!("node '{node}' cannot read '{other}', only its own Node object"))
        }
        _ => AuthzResult::no_opinion(""),
    }
}

fn lease(node: &str, request: &Attributes<'_>) -> AuthzResult {
    if !matches!(request.verb, "get" | "create" | "update" | "patch" | "delete") {
        return AuthzResult::no_opinion("can only get, create, update, patch, or delete a node lease");
    }
    if request.namespace != LEASE_NAMESPACE {
        return AuthzResult::no_opinion(format!("can only access leases in the {LEASE_NAMESPACE:?} system namespace"));
    }
    // The path of a create has no name, so NodeRestriction checks the one in the object.
    if request.verb != "create" && request.name != node {
        return AuthzResult::no_opinion("can only access node lease with the same name as the requesting node");
    }
    AuthzResult::allow("")
}

#[cfg(test)]
mod tests;
