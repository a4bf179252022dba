//! The differences that the API server does not report, because they show only when a pod runs or a claim binds.

use std::collections::BTreeSet;

use api::kinds::read::{entries, items, text};
use api::meta;
use api_json::Value;

use super::ingresses::ClassInventory;
use crate::check::State;

/// Volume types that Mesh cannot mount.
const UNSUPPORTED_VOLUMES: &[&str] = &[
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "fc",
    "flexVolume",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "glusterfs",
    "iscsi",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

/// Parts of host paths, each with what is different about it.
const HOST_PATHS: &[(&str, &str)] = &[
    ("/rancher/k3s", "belongs to k3s, and does not exist on a Mesh node"),
    ("/run/k3s", "belongs to k3s, and does not exist on a Mesh node"),
    ("/etc/kubernetes", "belongs to kubeadm, and does not exist on a Mesh node"),
    ("/cni/", "is used only on nodes that set cni.chaining, and cannot replace Mesh's pod network"),
    ("containerd.sock", "does not list Mesh's pods through CRI; use /run/mesh/cri.sock"),
    ("docker.sock", "does not list Mesh's pods"),
];

/// API groups that k3s serves, each with the alternative.
const K3S_GROUPS: &[(&str, &str)] = &[
    ("helm.cattle.io/", "install the Helm controller (see docs/install/from-k3s.md)"),
    ("k3s.cattle.io/", "it is internal to k3s, so leave it out"),
    ("upgrade.cattle.io/", "use `mesh upgrade`"),
    ("traefik.", "install Traefik (see docs/networking/traefik.md); for Middlewares, its CRDs are enough"),
];

/// What the manifests define for each other.
pub(super) struct Inventory {
    storage_classes: BTreeSet<String>,
    images: BTreeSet<String>,
    ingress_classes: ClassInventory,
}

impl Inventory {
    pub(super) fn of<'a>(objects: impl Iterator<Item = &'a Value> + Clone) -> Self {
        let volumes = objects.clone().map(|one| match meta::kind(one) {
            "StorageClass" => meta::name(one),
            "PersistentVolume" => text(one, "/spec/storageClassName"),
            _ => "",
        });
        let containers = objects.clone().filter_map(pod_spec).flat_map(|spec| items(spec, "/containers"));
        Self {
            storage_classes: volumes.chain(["", "local", "local-path"]).map(str::to_owned).collect(),
            ingress_classes: ClassInventory::of(objects),
            images: containers.map(|container| text(container, "/image").to_owned()).collect(),
        }
    }

    fn runs(&self, program: &str) -> bool {
        self.images.iter().any(|image| image.contains(program))
    }
}

fn pod_spec(object: &Value) -> Option<&Value> {
    let found =
        ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"].map(|pointer| object.pointer(pointer));
    found.into_iter().flatten().find(|spec| spec.get("containers").is_some())
}

/// Describes an object whose kind neither Mesh nor the manifests define.
pub(super) fn unknown_kind(object: &Value) -> Option<(State, String)> {
    let version = meta::api_version(object);
    let group = version.split_once('/').map_or("", |(group, _)| group);
    let is_built_in = !group.contains('.') || api::catalog::Catalog::built_in().group(group).is_some();
    Some(match K3S_GROUPS.iter().find(|(prefix, _)| version.starts_with(prefix)) {
        Some((_, advice)) => (State::Fail, format!("Mesh does not include {version}: {advice}")),
        None if group == "kustomize.config.k8s.io" => return None,
        None if is_built_in => (State::Fail, format!("Kubernetes 1.36 does not serve this kind in {version}")),
        None => (State::Warn, format!("not checked, because the manifests do not have the CRD for {version}")),
    })
}

pub(super) fn check(object: &Value, inventory: &Inventory) -> Vec<(State, String)> {
    let (mut found, kind, spec) = (Vec::new(), meta::kind(object), pod_spec(object).unwrap_or(&Value::Null));
    for volume in items(spec, "/volumes").iter().chain((kind == "PersistentVolume").then(|| &object["spec"])) {
        let unsupported = UNSUPPORTED_VOLUMES.iter().filter(|kind| volume.get(**kind).is_some());
        found.extend(
            unsupported.map(|kind| (State::Fail, format!("{kind} volumes are not supported; use a CSI driver"))),
        );
        let path = [text(volume, "/hostPath/path"), text(volume, "/local/path")].concat();
        let known = HOST_PATHS.iter().find(|(part, _)| path.contains(part));
        found.extend(known.map(|(_, why)| (State::Warn, format!("the host path {path} {why}"))));
    }
    let claims =
        items(object, "/spec/volumeClaimTemplates").iter().chain((kind == "PersistentVolumeClaim").then_some(object));
    let classes = claims
        .map(|claim| text(claim, "/spec/storageClassName"))
        .filter(|class| !inventory.storage_classes.contains(*class));
    found.extend(
        classes.map(|class| (State::Warn, format!("the claim stays Pending until StorageClass {class} is installed"))),
    );
    let k3s_labels = entries(spec, "/nodeSelector")
        .filter(|(key, value)| key.contains("k3s") || key.ends_with("/etcd") || *value == "k3s");
    found.extend(k3s_labels.map(|(key, _)| {
        (State::Warn, format!("only k3s sets the label {key} like this; add it with `kubectl label node`"))
    }));
    let class_warning = inventory.ingress_classes.check(object, |program| inventory.runs(program));
    found.extend(class_warning.map(|message| (State::Warn, message)));
    let is_traefik =
        meta::api_version(object).starts_with("traefik.") && kind != "Middleware" && !inventory.runs("traefik");
    let mut annotations =
        ["/metadata/annotations", "/spec/template/metadata/annotations"].into_iter().flat_map(|at| entries(object, at));
    let needs_cni =
        annotations.any(|(name, _)| name.ends_with("gress-bandwidth") || name == "k8s.v1.cni.cncf.io/networks");
    let others = [
        (
            is_traefik,
            State::Fail,
            "Mesh does not serve this kind; install Traefik (see docs/networking/traefik.md), or use an Ingress",
        ),
        (
            object["provisioner"] == "rancher.io/local-path" && !inventory.runs("local-path-provisioner"),
            State::Fail,
            "its provisioner is part of k3s; leave the class out, and Mesh creates its own local-path",
        ),
        (
            kind == "Service" && !items(object, "/spec/externalIPs").is_empty(),
            State::Warn,
            "externalIPs work only on nodes that set allowExternalIps",
        ),
        (
            kind == "CronJob" && object["spec"]["timeZone"].is_null(),
            State::Warn,
            "without timeZone, the schedule is in UTC",
        ),
        (
            needs_cni,
            State::Warn,
            "its bandwidth or network annotations need a CNI plugin, and nodes that set cni.chaining",
        ),
        (spec["os"]["name"] == "windows", State::Fail, "Windows nodes are not supported"),
    ];
    found.extend(
        others.into_iter().filter(|(applies, ..)| *applies).map(|(_, state, message)| (state, message.to_owned())),
    );
    found
}
