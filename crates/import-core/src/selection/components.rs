//! The add-ons whose job Mesh does. They stay behind, and keep running in the source.

use std::collections::BTreeSet;

use api::kinds::read::text;
use api::meta;
use api_json::Value;

use super::{ingress_controllers, is_skipped, parts};
use crate::draft::Draft;
use crate::model::Severity;
use crate::object::{ObjectId, SYSTEM_NAMESPACE, images};

/// One or more add-ons with the same replacement.
struct Component {
    replacement: &'static str,
    /// Parts of its images' names.
    images: &'static [&'static str],
    /// Whether the same images are an application if they run outside `kube-system`.
    only_in_system_namespace: bool,
    /// Namespaces whose workloads all belong to it.
    namespaces: &'static [&'static str],
    /// The endings of its API groups.
    groups: &'static [&'static str],
}

const BASE: Component =
    Component { replacement: "", images: &[], only_in_system_namespace: false, namespaces: &[], groups: &[] };

const COMPONENTS: &[Component] = &[
    Component {
        replacement: "the built-in DNS server, which reads only the ConfigMap coredns-custom",
        images: &["coredns", "k8s-dns-node-cache"],
        only_in_system_namespace: true,
        ..BASE
    },
    Component {
        replacement: "the built-in pod network",
        images: &[
            "/kube-proxy",
            "/flannel",
            "calico/",
            "/cilium/cilium",
            "/cilium/operator",
            "/cilium/hubble",
            "/kube-router",
            "/weave-kube",
            "/kindnetd",
        ],
        namespaces: &["calico-apiserver", "calico-system", "kube-flannel", "tigera-operator"],
        groups: &["cilium.io", "projectcalico.org", "tigera.io"],
        ..BASE
    },
    Component {
        replacement: "the built-in load balancer",
        images: &["/klipper-lb", "/kube-vip", "metallb/", "/metallb-"],
        namespaces: &["metallb-system"],
        groups: &["metallb.io"],
        ..BASE
    },
    Component {
        replacement: "the built-in metrics API",
        images: &["/metrics-server", "/mirrored-metrics-server"],
        ..BASE
    },
    Component {
        replacement: "local volumes",
        images: &["local-path-provisioner", "local-volume-provisioner"],
        namespaces: &["longhorn-system", "openebs", "rook-ceph"],
        groups: &["ceph.rook.io", "longhorn.io", "openebs.io"],
        ..BASE
    },
    Component {
        replacement: "`mesh upgrade`",
        images: &["/k3s-upgrade", "/system-upgrade-controller"],
        groups: &["upgrade.cattle.io"],
        ..BASE
    },
];

impl Component {
    fn runs_as(&self, workload: &Value) -> bool {
        let namespace = meta::namespace(workload);
        if self.only_in_system_namespace && namespace != SYSTEM_NAMESPACE {
            return false;
        }

        self.namespaces.contains(&namespace)
            || images(workload).any(|image| self.images.iter().any(|part| image.contains(part)))
    }

    fn defines(&self, id: &ObjectId, object: &Value) -> bool {
        let group = if id.kind == "CustomResourceDefinition" { text(object, "/spec/group") } else { &id.group };
        self.groups.iter().any(|ending| group.ends_with(ending))
    }
}

/// Returns the objects of all replaced add-ons, and reports their workloads.
pub(super) fn replaced(draft: &mut Draft<'_>) -> BTreeSet<ObjectId> {
    let mut left = BTreeSet::new();

    for component in COMPONENTS {
        let mut workloads = draft.source.workloads.clone();
        workloads.retain(|workload| component.runs_as(workload));
        left.extend(replace(draft, &workloads, component.replacement));

        for (id, object) in draft.source.iter() {
            if component.defines(id, object) {
                report_lost_feature(draft, id, object);
                left.insert(id.clone());
            } else if component.namespaces.contains(&id.namespace.as_str()) {
                left.insert(id.clone());
            }
        }
    }

    for class in ingress_controllers::classes(draft.source) {
        match ingress_controllers::replaceable(draft.source, class) {
            Ok(workloads) => {
                let replacement = "the built-in ingress; point a host's DNS record at Mesh once its Ingress has moved";
                left.extend(replace(draft, &workloads, replacement));
                left.insert(ObjectId::of(class));
            }
            Err(obstacle) => {
                let message = format!("the built-in ingress does not replace its controller, because {obstacle}");
                draft.findings.warn(class, message);
            }
        }
    }

    left
}

/// Reports the workloads as replaced, and returns them with the objects that exist only for them.
fn replace(draft: &mut Draft<'_>, workloads: &[&Value], replacement: &str) -> BTreeSet<ObjectId> {
    if workloads.is_empty() {
        return BTreeSet::new();
    }

    for workload in workloads {
        draft.findings.add(Severity::Replaced, ObjectId::of(workload), format!("replaced by {replacement}"));
    }
    parts::of(draft.source, workloads)
}

/// Reports a custom resource that asks for something that the replacement does not do.
fn report_lost_feature(draft: &mut Draft<'_>, id: &ObjectId, object: &Value) {
    let is_relevant = id.namespace.is_empty() || draft.includes(&id.namespace);

    match id.kind.as_str() {
        _ if is_skipped(draft, object) => {}
        kind if kind.ends_with("NetworkPolicy") && is_relevant => {
            let message = format!(
                "Mesh does not enforce policies of {}, so its pods would be unprotected; write a NetworkPolicy with \
                 another name, and add --skip {id}",
                id.group
            );
            draft.findings.block(object, message);
        }
        "BGPPeer" | "CiliumBGPClusterConfig" | "CiliumBGPPeeringPolicy" => {
            draft.findings.fail(object, "Mesh does not speak BGP; pool addresses must be in the nodes' subnet");
        }
        "CephObjectStore" => draft.findings.fail(object, "its buckets are not copied"),
        _ => {}
    }
}
