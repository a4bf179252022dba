//! Metrics of Services, Ingresses and NetworkPolicies.

use api::kinds::ingress::INGRESS;
use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::read::text;
use api::kinds::service::SERVICE;
use api_json::Value;

use crate::read::{Read, Take, labels, list};
use crate::{Family, KindMetrics};

pub(crate) const SERVICES: KindMetrics = KindMetrics {
    kind: &SERVICE,
    labels: &[("namespace", "/metadata/namespace"), ("service", "/metadata/name"), ("uid", "/metadata/uid")],
    families: &[&[
        Family::of(
            "kube_service_info",
            Read::By(|service, take| {
                let labels = [
                    ("cluster_ip", text(service, "/spec/clusterIP")),
                    ("external_name", text(service, "/spec/externalName")),
                    ("external_traffic_policy", text(service, "/spec/externalTrafficPolicy")),
                    ("load_balancer_ip", text(service, "/spec/loadBalancerIP")),
                ];
                take(&labels, 1.0);
            }),
        ),
        Family::of("kube_service_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_service_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_service_labels", Read::By(labels)),
        Family::of("kube_service_spec_type", Read::Info(&[("type", "/spec/type")])),
        Family::of(
            "kube_service_spec_external_ip",
            Read::By(|service, take| {
                let addresses = list(service, "/spec/externalIPs").filter_map(Value::as_str);
                addresses.for_each(|address| take(&[("external_ip", address)], 1.0));
            }),
        ),
        Family::of(
            "kube_service_status_load_balancer_ingress",
            Read::By(|service, take| {
                let entries = list(service, "/status/loadBalancer/ingress");
                entries
                    .for_each(|entry| take(&[("ip", text(entry, "/ip")), ("hostname", text(entry, "/hostname"))], 1.0));
            }),
        ),
    ]],
};

pub(crate) const INGRESSES: KindMetrics = KindMetrics {
    kind: &INGRESS,
    labels: &[("namespace", "/metadata/namespace"), ("ingress", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_ingress_info",
            Read::By(|ingress, take| {
                let class = Some(text(ingress, "/spec/ingressClassName")).filter(|class| !class.is_empty());
                take(&[("ingressclass", class.unwrap_or("_default"))], 1.0);
            }),
        ),
        Family::of("kube_ingress_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_ingress_labels", Read::By(labels)),
        Family::of("kube_ingress_path", Read::By(paths)),
        Family::of(
            "kube_ingress_tls",
            Read::By(|ingress, take| {
                for tls in list(ingress, "/spec/tls") {
                    let hosts = list(tls, "/hosts").filter_map(Value::as_str);
                    hosts.for_each(|host| take(&[("tls_host", host), ("secret", text(tls, "/secretName"))], 1.0));
                }
            }),
        ),
    ]],
};

fn paths(ingress: &Value, take: &mut Take<'_>) {
    for rule in list(ingress, "/spec/rules") {
        for path in list(rule, "/http/paths") {
            let number = path.pointer("/backend/service/port/number").map(Value::to_string);
            let port = number.unwrap_or_else(|| text(path, "/backend/service/port/name").to_owned());
            let labels = [
                ("host", text(rule, "/host")),
                ("path", text(path, "/path")),
                ("path_type", text(path, "/pathType")),
                ("service_name", text(path, "/backend/service/name")),
                ("service_port", &port),
            ];
            take(&labels, 1.0);
        }
    }
}

pub(crate) const POLICIES: KindMetrics = KindMetrics {
    kind: &NETWORK_POLICY,
    labels: &[("namespace", "/metadata/namespace"), ("networkpolicy", "/metadata/name")],
    families: &[&[
        Family::of("kube_networkpolicy_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_networkpolicy_labels", Read::By(labels)),
        Family::of(
            "kube_networkpolicy_spec_ingress_rules",
            Read::By(|policy, take| take(&[], list(policy, "/spec/ingress").count() as f64)),
        ),
        Family::of(
            "kube_networkpolicy_spec_egress_rules",
            Read::By(|policy, take| take(&[], list(policy, "/spec/egress").count() as f64)),
        ),
    ]],
};
