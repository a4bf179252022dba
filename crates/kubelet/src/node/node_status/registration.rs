//! Builds the Node object and Lease of a member.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/>.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use api::kinds::node::{CLOUD_PROVIDER, MEMBER_ID};
use api::meta;
use api_json::{Map, Value, json};
use api_views::Node;
use ipnet::IpNet;
use jiff::Timestamp;

use crate::node::host_info;

/// The annotation that passes the configured node IPs to the cloud-controller-manager.
const PROVIDED: &str = "alpha.kubernetes.io/provided-node-ip";

/// The taint that keeps pods off the node until a cloud-controller-manager has initialized it.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

const ZONE: &str = "topology.kubernetes.io/zone";

/// The site that the node measured, if the cluster has several.
const SITE: &str = "mesh.dev/site";

/// Marks a node whose `InternalIP` is its overlay address, because some members cannot reach its own.
const PRIVATE: &str = "mesh.dev/private-network";

/// The member's data that the Node object publishes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Registration {
    /// The member ID.
    pub id: String,
    /// The labels given when the node joined, except `ignored_labels`.
    pub labels: BTreeMap<String, String>,
    /// The labels that the API server would reject.
    pub ignored_labels: Vec<IgnoredLabel>,
    /// The entries of `spec.taints` for a new Node. A kubelet may not change the taints of an existing one.
    pub taints: Vec<Value>,
    /// Failure zone, or empty.
    pub zone: String,
    /// The pod CIDRs, one per IP family.
    pub pod_ranges: Vec<IpNet>,
    /// The node's IP addresses.
    pub addresses: Vec<IpAddr>,
    /// The node's site, or empty if the cluster has only one.
    pub site: String,
    /// Whether `addresses` are on the overlay.
    pub is_private: bool,
    /// Public addresses that are mapped to the node.
    pub external_addresses: Vec<IpAddr>,
    /// Cloud provider settings.
    pub cloud: CloudSettings,
}

/// A configured label that the node does not set.
#[derive(Clone, Debug, PartialEq)]
pub struct IgnoredLabel {
    /// The label's key.
    pub key: String,
    /// The configured value.
    pub value: String,
    /// Why it is ignored, with the fix.
    pub reason: String,
}

/// The node's cloud provider settings. They correspond to upstream's `--cloud-provider`, `--provider-id` and
/// `--node-ip`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CloudSettings {
    /// Whether a cloud-controller-manager sets the node's addresses and labels.
    pub is_external: bool,
    /// The provider ID. May be empty.
    pub provider_id: String,
    /// The configured node IPs. Empty if they were detected automatically.
    pub node_ips: Vec<IpAddr>,
}

/// Returns the annotations that the kubelet owns.
fn annotations(registration: &Registration) -> BTreeMap<&'static str, String> {
    let mut annotations = BTreeMap::from([(MEMBER_ID, registration.id.clone())]);

    let cloud = &registration.cloud;
    if cloud.is_external {
        annotations.insert(CLOUD_PROVIDER, "external".to_owned());
        if !cloud.node_ips.is_empty() {
            let ips: Vec<String> = cloud.node_ips.iter().map(ToString::to_string).collect();
            annotations.insert(PROVIDED, ips.join(","));
        }
    }

    annotations
}

/// Returns the labels that the kubelet owns.
pub(super) fn labels(name: &str, registration: &Registration) -> BTreeMap<String, String> {
    let mut labels = registration.labels.clone();

    let mut set = |key: &str, value: &str| labels.insert(key.to_owned(), value.to_owned());
    set("kubernetes.io/hostname", name);
    set("kubernetes.io/os", "linux");
    set("kubernetes.io/arch", host_info::architecture());
    set("beta.kubernetes.io/os", "linux");
    set("beta.kubernetes.io/arch", host_info::architecture());

    if !registration.zone.is_empty() {
        set(ZONE, &registration.zone);
    }
    if !registration.site.is_empty() {
        set(SITE, &registration.site);
    }
    if registration.is_private {
        set(PRIVATE, "true");
    }

    labels
}

pub(super) fn ranges(registration: &Registration) -> Vec<String> {
    registration.pod_ranges.iter().map(ToString::to_string).collect()
}

pub(super) fn pod_cidrs(node: &Node) -> Vec<String> {
    node.spec().pod_cidrs().iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Builds the Node object for registration.
pub(super) fn object(name: &str, registration: &Registration) -> Value {
    let cloud = &registration.cloud;
    let mut spec = json!({ "podCIDR": ranges(registration).first(), "podCIDRs": ranges(registration) });

    let mut taints = registration.taints.clone();
    if cloud.is_external && !taints.iter().any(|taint| taint["key"] == UNINITIALIZED) {
        taints.push(json!({ "key": UNINITIALIZED, "value": "true", "effect": "NoSchedule" }));
    }
    if !taints.is_empty() {
        spec["taints"] = taints.into();
    }
    if !cloud.provider_id.is_empty() {
        spec["providerID"] = cloud.provider_id.clone().into();
    }

    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {
            "name": name,
            "labels": labels(name, registration),
            "annotations": annotations(registration),
        },
        "spec": spec,
    })
}

/// Returns a merge patch for the fields that the kubelet owns, or null if nothing differs.
pub(super) fn node_patch(name: &str, registration: &Registration, node: &Node) -> Value {
    let mut patch = Node::from(Value::Null);

    let labels = labels_patch(name, registration, node);
    if !labels.is_empty() {
        patch.metadata_mut().set_labels(Value::from(labels));
    }

    let annotations = annotations_patch(registration, node);
    if !annotations.is_empty() {
        patch.metadata_mut().set_annotations(Value::from(annotations));
    }

    // Existing CIDRs are immutable, but one can be added for dual-stack.
    let current = pod_cidrs(node);
    let desired = ranges(registration);
    if current.len() < desired.len() && desired.starts_with(&current) {
        patch.spec_mut().set_pod_cidr(desired.first());
        patch.spec_mut().set_pod_cidrs(desired);
    }

    // `providerID` is immutable once set.
    let provider_id = &registration.cloud.provider_id;
    if !provider_id.is_empty() && node.spec().provider_id().is_empty() {
        patch.spec_mut().set_provider_id(provider_id);
    }

    patch.into()
}

/// Returns the merge patch that brings the Node's labels up to date. A null removes a label.
fn labels_patch(name: &str, registration: &Registration, node: &Node) -> Map {
    let mut desired = labels(name, registration);
    // An external cloud provider owns the zone label.
    if registration.cloud.is_external {
        desired.remove(ZONE);
    }

    let mut patch = Map::new();
    for (key, value) in &desired {
        if meta::label(node.as_value(), key) != Some(value.as_str()) {
            patch.insert(key.as_str(), value.as_str().into());
        }
    }
    for key in [SITE, PRIVATE] {
        if !desired.contains_key(key) && meta::label(node.as_value(), key).is_some() {
            patch.insert(key, Value::Null);
        }
    }

    patch
}

/// Returns the merge patch that brings the Node's annotations up to date. A null removes an annotation.
fn annotations_patch(registration: &Registration, node: &Node) -> Map {
    let mut patch = Map::new();
    for (key, value) in annotations(registration) {
        if meta::annotation(node.as_value(), key) != Some(value.as_str()) {
            patch.insert(key, value.into());
        }
    }
    if !registration.cloud.is_external && meta::annotation(node.as_value(), CLOUD_PROVIDER).is_some() {
        patch.insert(CLOUD_PROVIDER, Value::Null);
    }

    patch
}

/// Returns the node's addresses. With an external cloud provider, its addresses are kept; until it sets any, the
/// configured node IPs are used.
pub(super) fn addresses(name: &str, registration: &Registration, node: &Node) -> Value {
    let cloud = &registration.cloud;
    let current = node.status().addresses();
    if cloud.is_external && (!current.is_empty() || cloud.node_ips.is_empty()) {
        return json!(current);
    }

    let internal = registration.addresses.iter().map(|ip| json!({ "type": "InternalIP", "address": ip.to_string() }));
    let external = registration.external_addresses.iter();
    let external = external.map(|ip| json!({ "type": "ExternalIP", "address": ip.to_string() }));
    internal.chain(external).chain([json!({ "type": "Hostname", "address": name })]).collect()
}

/// Returns the Lease spec for a renewal.
pub(super) fn renewal(name: &str, duration: Duration, now: Timestamp) -> Value {
    json!({
        "holderIdentity": name,
        "leaseDurationSeconds": duration.as_secs(),
        "renewTime": now.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string(),
    })
}

pub(super) fn lease(name: &str, uid: &str, renewal: &Value) -> Value {
    json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": name,
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": name, "uid": uid }],
        },
        "spec": renewal,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registration() -> Registration {
        Registration {
            id: "id-1".into(),
            labels: BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]),
            zone: "z1".into(),
            pod_ranges: vec!["10.42.3.0/24".parse().unwrap()],
            addresses: vec!["10.0.0.1".parse().unwrap()],
            ..Registration::default()
        }
    }

    #[test]
    fn external_cloud_provider_owns_addresses_and_zone() {
        let cloud = CloudSettings {
            is_external: true,
            provider_id: "c://1".into(),
            node_ips: vec!["10.0.0.1".parse().unwrap()],
        };
        let of_cloud = Registration { cloud, ..registration() };
        let mut node = object("n1", &of_cloud);
        assert_eq!(node["spec"]["taints"][0]["key"], UNINITIALIZED);
        assert_eq!(
            (&node["spec"]["providerID"], meta::annotation(&node, PROVIDED)),
            (&json!("c://1"), Some("10.0.0.1"))
        );
        assert_eq!(addresses("n1", &of_cloud, Node::of(&node))[0]["address"], "10.0.0.1");
        node["status"]["addresses"] = json!([{ "type": "ExternalIP", "address": "192.0.2.1" }]);
        node["metadata"]["labels"][ZONE] = "eu-1".into();
        assert_eq!(addresses("n1", &of_cloud, Node::of(&node)), node["status"]["addresses"]);
        assert_eq!(node_patch("n1", &of_cloud, Node::of(&node)), Value::Null);
        let found = Registration { cloud: CloudSettings { node_ips: Vec::new(), ..of_cloud.cloud }, ..registration() };
        assert_eq!(
            addresses("n1", &found, Node::of(&object("n1", &found))),
            json!([]),
            "the cloud provider must set the addresses"
        );
        // Without an external cloud provider, the annotation is removed.
        assert_eq!(
            node_patch("n1", &registration(), Node::of(&node))["metadata"]["annotations"],
            json!({ CLOUD_PROVIDER: null })
        );
    }

    #[test]
    fn only_a_new_node_gets_the_configured_taints() {
        let taint = json!({ "key": "a", "effect": "NoSchedule" });
        let tainted = Registration { taints: vec![taint.clone()], ..registration() };

        assert_eq!(object("n1", &tainted)["spec"]["taints"], json!([taint]));
        assert_eq!(node_patch("n1", &tainted, Node::of(&object("n1", &registration()))), Value::Null);
    }

    #[test]
    fn keeps_user_labels_and_restores_owned_ones() {
        let mut node = object("n1", &registration());
        assert_eq!(node_patch("n1", &registration(), Node::of(&node)), Value::Null);
        node["metadata"]["labels"]["mine"] = "x".into();
        let both = Registration {
            pod_ranges: vec!["10.42.3.0/24".parse().unwrap(), "fd00:42::/64".parse().unwrap()],
            ..registration()
        };
        let ranges = json!({ "podCIDR": "10.42.3.0/24", "podCIDRs": ["10.42.3.0/24", "fd00:42::/64"] });
        assert_eq!(node_patch("n1", &both, Node::of(&node)), json!({ "spec": ranges }));
        node["metadata"]["labels"]["disk"] = "hdd".into();
        node["spec"]["taints"] = json!([{ "key": "a", "effect": "NoSchedule" }]);
        let patch = node_patch("n1", &registration(), Node::of(&node));
        assert_eq!(patch, json!({ "metadata": { "labels": { "disk": "ssd" } } }));
    }
}
