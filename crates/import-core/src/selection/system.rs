//! Recognizes the objects that the source's control plane and installer created for themselves.

use std::collections::BTreeSet;

use api::kinds::cluster_trust_bundle::API_SERVER_SIGNER;
use api::kinds::pod::is_terminal;
use api::meta;
use api_json::Value;
use api_views::{ClusterTrustBundle, Service};

use super::parts::{account_of, bindings, subjects};
use crate::draft::Draft;
use crate::inventory::Inventory;
use crate::object::{ObjectId, SYSTEM_NAMESPACE, built_in_kind, group, is_controlled_by};

/// The kinds that only record a running cluster's state, each with its group.
const TRANSIENT_KINDS: &[(&str, &str)] = &[
    ("", "ComponentStatus"),
    ("", "Event"),
    ("certificates.k8s.io", "CertificateSigningRequest"),
    ("certificates.k8s.io", "PodCertificateRequest"),
    ("coordination.k8s.io", "Lease"),
    ("coordination.k8s.io", "LeaseCandidate"),
    ("events.k8s.io", "Event"),
    ("metrics.k8s.io", "NodeMetrics"),
    ("metrics.k8s.io", "PodMetrics"),
    ("networking.k8s.io", "IPAddress"),
    ("resource.k8s.io", "ResourceSlice"),
    ("storage.k8s.io", "CSINode"),
    ("storage.k8s.io", "CSIStorageCapacity"),
    ("storage.k8s.io", "VolumeAttachment"),
];

const K3S_GROUPS: &[&str] = &["helm.cattle.io", "k3s.cattle.io"];

/// The manifests that k3s ships, except for its RuntimeClasses, which pods can name.
const K3S_ADDONS: &[&str] = &[
    "aggregated-metrics-reader",
    "auth-delegator",
    "auth-reader",
    "ccm",
    "coredns",
    "local-storage",
    "metrics-apiservice",
    "metrics-server-deployment",
    "metrics-server-service",
    "resource-reader",
    "rolebindings",
    "traefik",
];

/// The ConfigMaps, Secrets and Services of the control plane in `kube-system` and `kube-public`.
const SYSTEM_NAMES: &[&str] = &[
    "cluster-dns",
    "cluster-info",
    "coredns",
    "extension-apiserver-authentication",
    "k3s-etcd-snapshots",
    "k3s-serving",
    "kube-apiserver-legacy-service-account-token-tracking",
    "kube-dns",
    "kube-proxy",
    "kubeadm-certs",
    "kubeadm-config",
    "kubelet-config",
];

/// Returns whether the planner needs the objects of a kind.
#[must_use]
pub fn reads_kind(group: &str, kind: &str) -> bool {
    !TRANSIENT_KINDS.contains(&(group, kind))
}

/// Returns the objects that mean nothing in another cluster, and reports those that a user may miss.
pub(super) fn objects(draft: &mut Draft<'_>) -> BTreeSet<ObjectId> {
    let mut left = controller_accounts(draft.source);

    for (id, object) in draft.source.iter() {
        if is_generated(draft.source, object) || is_from_installer(object) {
            left.insert(id.clone());
        } else if let Some(reason) = reason_to_stay(object) {
            left.insert(id.clone());
            if draft.includes(&id.namespace) {
                draft.findings.warn(object, format!("stays behind: {reason}"));
            }
        }
    }
    left
}

/// Explains why an object cannot move. Returns `None` if it can.
fn reason_to_stay(object: &Value) -> Option<&'static str> {
    // A claim stays in use after its deletion was requested, and still holds the application's data.
    let holds_data = ["PersistentVolume", "PersistentVolumeClaim"].contains(&built_in_kind(object));

    match (group(object), meta::kind(object)) {
        _ if meta::is_being_deleted(object) && !holds_data => Some("it is being deleted"),
        ("helm.cattle.io", _) => Some("Mesh has no Helm controller; upgrade the release with helm, or install one"),
        ("snapshot.storage.k8s.io", "VolumeSnapshot" | "VolumeSnapshotContent") => Some("snapshots are not copied"),
        ("", "Pod") if is_controlled_by(object, "Node") => Some("it is a static pod; copy its file to /etc/mesh/pods"),
        _ => None,
    }
}

/// Returns whether the target's control plane creates its own version of an object.
fn is_generated(source: &Inventory<'_>, object: &Value) -> bool {
    let name = meta::name(object);
    let namespace = meta::namespace(object);

    match built_in_kind(object) {
        "Node" | "ServiceCIDR" => true,
        "Namespace" => ["kube-node-lease", "kube-public"].contains(&name),
        "Pod" if is_controlled_by(object, "Node") => meta::label(object, "tier") == Some("control-plane"),
        "Pod" => meta::controller_of(object).is_some() || is_terminal(object),
        "ConfigMap" => name == "kube-root-ca.crt",
        "ClusterTrustBundle" => ClusterTrustBundle::of(object).spec().signer_name() == API_SERVER_SIGNER,
        "PriorityClass" => name.starts_with("system-"),
        "APIService" => object["spec"]["service"].is_null(),
        "FlowSchema" | "PriorityLevelConfiguration" => {
            meta::annotation(object, "apf.kubernetes.io/autoupdate-spec").is_some()
        }
        "Service" | "Endpoints" | "EndpointSlice" if namespace == "default" && name == "kubernetes" => true,
        "Endpoints" => {
            let service = source.named("Service", namespace, name);
            service.is_none_or(|service| !Service::of(service).spec().selector().is_empty())
        }
        "EndpointSlice" => is_controlled_by(object, "Service") || is_controlled_by(object, "Endpoints"),
        _ if is_controlled_by(object, "Pod") || is_controlled_by(object, "Node") => true,
        _ => is_default_rbac(object) || !reads_kind(group(object), meta::kind(object)),
    }
}

fn is_default_rbac(object: &Value) -> bool {
    meta::label(object, "kubernetes.io/bootstrapping") == Some("rbac-defaults")
}

/// Returns whether k3s or kubeadm created an object.
fn is_from_installer(object: &Value) -> bool {
    let name = meta::name(object);

    match built_in_kind(object) {
        "StorageClass" => return false,
        "CustomResourceDefinition" => return K3S_GROUPS.iter().any(|group| object["spec"]["group"] == *group),
        _ if group(object) == "k3s.cattle.io" || name.starts_with("kubeadm:") => return true,
        _ => {}
    }

    let applier = meta::annotation(object, "objectset.rio.cattle.io/owner-gvk").unwrap_or_default();
    let addon = meta::annotation(object, "objectset.rio.cattle.io/owner-name").unwrap_or_default();
    let is_shipped = applier.ends_with("Kind=Addon") && K3S_ADDONS.contains(&addon);
    if is_shipped || applier.ends_with("Kind=HelmChart") {
        return true;
    }

    let is_node_credential = name.ends_with(".node-password.k3s") || object["type"] == "bootstrap.kubernetes.io/token";
    let is_in_system_namespace = [SYSTEM_NAMESPACE, "kube-public"].contains(&meta::namespace(object));
    is_in_system_namespace && (is_node_credential || SYSTEM_NAMES.contains(&name))
}

/// Returns the ServiceAccounts of the controller manager. They have no mark, but only default bindings refer to them.
fn controller_accounts(source: &Inventory<'_>) -> BTreeSet<ObjectId> {
    let mut used: BTreeSet<ObjectId> = source.workloads.iter().filter_map(|workload| account_of(workload)).collect();
    for binding in bindings(source) {
        if !is_default_rbac(binding) && !is_from_installer(binding) {
            used.extend(subjects(binding));
        }
    }

    let mut accounts = source.list("ServiceAccount");
    accounts.retain(|account| meta::namespace(account) == SYSTEM_NAMESPACE && meta::labels(account).next().is_none());
    accounts.into_iter().map(ObjectId::of).filter(|id| !used.contains(id)).collect()
}
