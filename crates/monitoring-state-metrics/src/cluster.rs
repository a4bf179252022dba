//! Metrics of nodes, namespaces, quotas, limit ranges, disruption budgets, ConfigMaps and Secrets.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::limit_range::LIMIT_RANGE;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::pod_disruption_budget::POD_DISRUPTION_BUDGET;
use api::kinds::read::text;
use api::kinds::resource_quota::RESOURCE_QUOTA;
use api::kinds::secret::SECRET;
use api::meta;
use api_json::Value;

use crate::read::{Read, Take, amount, labels, list, resources};
use crate::{Family, KindMetrics};

pub(crate) const NODES: KindMetrics = KindMetrics {
    kind: &NODE,
    labels: &[("node", "/metadata/name")],
    families: &[&[
        Family::of("kube_node_info", Read::By(info)),
        Family::of("kube_node_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_node_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_node_labels", Read::By(labels)),
        Family::of(
            "kube_node_role",
            Read::By(|node, take| {
                let roles = meta::labels(node).filter_map(|(key, _)| key.strip_prefix("node-role.kubernetes.io/"));
                roles.for_each(|role| take(&[("role", role)], 1.0));
            }),
        ),
        Family::of("kube_node_spec_unschedulable", Read::Count("/spec/unschedulable")),
        Family::of(
            "kube_node_spec_pod_cidrs",
            Read::By(|node, take| {
                let ranges = list(node, "/spec/podCIDRs").filter_map(Value::as_str);
                ranges.for_each(|range| take(&[("pod_cidr", range)], 1.0));
            }),
        ),
        Family::of(
            "kube_node_spec_taint",
            Read::By(|node, take| {
                for taint in list(node, "/spec/taints") {
                    let [key, value, effect] = ["/key", "/value", "/effect"].map(|at| text(taint, at));
                    take(&[("key", key), ("value", value), ("effect", effect)], 1.0);
                }
            }),
        ),
        Family::of(
            "kube_node_status_addresses",
            Read::By(|node, take| {
                let addresses = list(node, "/status/addresses");
                addresses.for_each(|address| {
                    take(&[("type", text(address, "/type")), ("address", text(address, "/address"))], 1.0)
                });
            }),
        ),
        Family::of("kube_node_status_condition", Read::Conditions("condition")),
        Family::of(
            "kube_node_status_capacity",
            Read::By(|node, take| resources(node.pointer("/status/capacity"), &[], take)),
        ),
        Family::of(
            "kube_node_status_allocatable",
            Read::By(|node, take| {
                resources(node.pointer("/status/allocatable"), &[], take);
            }),
        ),
    ]],
};

fn info(node: &Value, take: &mut Take<'_>) {
    let system =
        |field: &str| node.pointer("/status/nodeInfo").and_then(|info| info[field].as_str()).unwrap_or_default();
    let internal = list(node, "/status/addresses").find(|address| text(address, "/type") == "InternalIP");
    let labels = [
        ("kernel_version", system("kernelVersion")),
        ("os_image", system("osImage")),
        ("container_runtime_version", system("containerRuntimeVersion")),
        ("kubelet_version", system("kubeletVersion")),
        ("kubeproxy_version", "deprecated"),
        ("provider_id", text(node, "/spec/providerID")),
        ("pod_cidr", text(node, "/spec/podCIDR")),
        ("system_uuid", system("systemUUID")),
        ("internal_ip", internal.map_or("", |address| text(address, "/address"))),
    ];
    take(&labels, 1.0);
}

pub(crate) const NAMESPACES: KindMetrics = KindMetrics {
    kind: &NAMESPACE,
    labels: &[("namespace", "/metadata/name")],
    families: &[&[
        Family::of("kube_namespace_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_namespace_labels", Read::By(labels)),
        Family::of("kube_namespace_status_phase", Read::Enum("/status/phase", "phase", &["Active", "Terminating"])),
        Family::of("kube_namespace_status_condition", Read::Conditions("condition")),
    ]],
};

pub(crate) const QUOTAS: KindMetrics = KindMetrics {
    kind: &RESOURCE_QUOTA,
    labels: &[("namespace", "/metadata/namespace"), ("resourcequota", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_resourcequota",
            Read::By(|quota, take| {
                for section in ["hard", "used"] {
                    let quantities = quota.pointer("/status").and_then(|status| status[section].as_object());
                    for (name, value) in quantities.into_iter().flatten() {
                        take(&[("resource", name), ("type", section)], amount(value).unwrap_or_default());
                    }
                }
            }),
        ),
        Family::of("kube_resourcequota_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_resourcequota_labels", Read::By(labels)),
    ]],
};

pub(crate) const LIMIT_RANGES: KindMetrics = KindMetrics {
    kind: &LIMIT_RANGE,
    labels: &[("namespace", "/metadata/namespace"), ("limitrange", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_limitrange",
            Read::By(|range, take| {
                for limit in list(range, "/spec/limits") {
                    for constraint in ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"] {
                        for (name, value) in limit[constraint].as_object().into_iter().flatten() {
                            let labels = [
                                ("resource", name.as_str()),
                                ("type", text(limit, "/type")),
                                ("constraint", constraint),
                            ];
                            take(&labels, amount(value).unwrap_or_default());
                        }
                    }
                }
            }),
        ),
        Family::of("kube_limitrange_created", Read::At("/metadata/creationTimestamp")),
    ]],
};

pub(crate) const BUDGETS: KindMetrics = KindMetrics {
    kind: &POD_DISRUPTION_BUDGET,
    labels: &[("namespace", "/metadata/namespace"), ("poddisruptionbudget", "/metadata/name")],
    families: &[&[
        Family::of("kube_poddisruptionbudget_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_poddisruptionbudget_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_poddisruptionbudget_labels", Read::By(labels)),
        Family::of("kube_poddisruptionbudget_status_current_healthy", Read::Count("/status/currentHealthy")),
        Family::of("kube_poddisruptionbudget_status_desired_healthy", Read::Count("/status/desiredHealthy")),
        Family::of(
            "kube_poddisruptionbudget_status_pod_disruptions_allowed",
            Read::Count("/status/disruptionsAllowed"),
        ),
        Family::of("kube_poddisruptionbudget_status_expected_pods", Read::Count("/status/expectedPods")),
        Family::of("kube_poddisruptionbudget_status_observed_generation", Read::Count("/status/observedGeneration")),
    ]],
};

pub(crate) const CONFIG_MAPS: KindMetrics = KindMetrics {
    kind: &CONFIG_MAP,
    labels: &[("namespace", "/metadata/namespace"), ("configmap", "/metadata/name")],
    families: &[&[
        Family::of("kube_configmap_info", Read::Info(&[])),
        Family::of("kube_configmap_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_configmap_labels", Read::By(labels)),
    ]],
};

pub(crate) const SECRETS: KindMetrics = KindMetrics {
    kind: &SECRET,
    labels: &[("namespace", "/metadata/namespace"), ("secret", "/metadata/name")],
    families: &[&[
        Family::of("kube_secret_info", Read::Info(&[])),
        Family::of("kube_secret_type", Read::Info(&[("type", "/type")])),
        Family::of("kube_secret_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_secret_labels", Read::By(labels)),
    ]],
};
