//! The Service annotations of MetalLB, kube-vip and Cilium, which users copy from guides for those load balancers.

use std::net::IpAddr;

use api::{address, meta};
use api_views::Service;
use auth::exposure::is_load_balancer_annotation;

use super::settings::{self, NAME, Settings};
use super::{NAMESPACE, ownership};
use crate::resource_ext::ResourceExt;

const KUBE_VIP_IPS: &str = "kube-vip.io/loadbalancerIPs";

/// The annotations that request addresses, one per IP family. The first one that a Service has counts.
pub const REQUESTED_IPS: [&str; 5] = [
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    KUBE_VIP_IPS,
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
];

/// The annotations that name a group of Services that may share an address on different ports.
const SHARING: [&str; 2] = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];

/// The same for the Services of one namespace.
const NAMESPACED_SHARING: [&str; 2] = ["lbipam.cilium.io/sharing-key", "io.cilium/lb-ipam-sharing-key"];

/// The annotations that those load balancers write themselves, and that exported manifests still have.
const WRITTEN_BY_OTHERS: [&str; 3] =
    ["metallb.io/ip-allocated-from-pool", "metallb.universe.tf/ip-allocated-from-pool", "kube-vip.io/vipHost"];

/// Parts of the `loadBalancerClass` of those load balancers.
pub const OTHER_CLASSES: [&str; 3] = ["cilium", "kube-vip", "metallb"];

/// A group of Services that may share an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SharingGroup<'a> {
    key: &'a str,
    /// Empty if the group spans namespaces.
    namespace: &'a str,
}

impl<'a> SharingGroup<'a> {
    pub(super) fn of(service: &'a Service) -> Option<Self> {
        let first = |keys: &[&str]| keys.iter().find_map(|key| service.annotation(key)).filter(|key| !key.is_empty());
        if let Some(key) = first(&SHARING) {
            return Some(Self { key, namespace: "" });
        }

        // kube-vip has no sharing key: Services that request the same address share it.
        let key = first(&NAMESPACED_SHARING).or_else(|| first(&[KUBE_VIP_IPS]))?;
        Some(Self { key, namespace: service.namespace() })
    }
}

/// Returns the addresses that a Service requests, in `spec.loadBalancerIP` or an annotation.
#[must_use]
pub fn requested(service: &Service) -> Vec<IpAddr> {
    let listed = REQUESTED_IPS.iter().find_map(|key| service.annotation(key));
    settings::requested_ip(service).into_iter().chain(listed.into_iter().flat_map(settings::parse_list)).collect()
}

/// Returns whether a Service requests its addresses only in the way of kube-vip or Cilium.
pub(super) fn has_lenient_request(service: &Service) -> bool {
    let key = REQUESTED_IPS.iter().find(|key| service.annotation(key).is_some());
    settings::requested_ip(service).is_none() && key.is_some_and(|key| !key.starts_with("metallb."))
}

/// Returns a warning for each new or changed setting of a Service that will not work as with the load balancer that it
/// was written for.
#[must_use]
pub fn warnings(new: &Service, old: Option<&Service>, settings: &Settings) -> Vec<String> {
    if !ownership::is_load_balancer(new) || settings.enabled == Some(false) {
        return Vec::new();
    }

    let old = old.filter(|old| ownership::is_load_balancer(old));
    if !ownership::is_of_class(new) {
        let class = new.spec().load_balancer_class();
        let is_copied = old.is_none() && OTHER_CLASSES.iter().any(|part| class.contains(part));
        let warning = || {
            format!(
                "spec.loadBalancerClass: this Service stays pending unless a controller for {class} is installed; \
                 remove the field to use Mesh's load balancer"
            )
        };
        return Vec::from_iter(is_copied.then(warning));
    }

    let mut warnings = Vec::new();
    for (key, value) in meta::annotations(new.as_value()) {
        let is_changed = old.is_none_or(|old| old.annotation(key) != Some(value));
        if is_changed && let Some(why) = check(new, key, value, settings) {
            warnings.push(format!("metadata.annotations[{key}]: {why}"));
        }
    }
    warnings
}

/// Explains why an annotation does not work.
fn check(service: &Service, key: &str, value: &str, settings: &Settings) -> Option<String> {
    if !REQUESTED_IPS.contains(&key) {
        let is_known = SHARING.contains(&key) || NAMESPACED_SHARING.contains(&key) || WRITTEN_BY_OTHERS.contains(&key);
        let is_ignored = is_load_balancer_annotation(key) && !is_known;
        return is_ignored.then(|| "Mesh's load balancer ignores this annotation".to_owned());
    }

    let pool = settings.pool(service.namespace());
    value.split(',').map(str::trim).filter(|entry| !entry.is_empty()).find_map(|entry| {
        let Ok(ip) = address::ip(entry) else {
            return Some(format!("{entry:?} is not an IP address, and is ignored"));
        };
        if ip.is_unspecified() {
            return Some("Mesh does not get addresses by DHCP; request an address of a pool".to_owned());
        }

        // Without a pool, the address may be a node's. The Service's events say if it is not.
        let is_outside = pool.as_ref().is_some_and(|ranges| !ranges.iter().any(|range| range.contains(ip)));
        is_outside.then(|| format!("{ip} is in no pool; add it to ConfigMap {NAMESPACE}/{NAME}"))
    })
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn warned(new: &Value, old: Option<&Value>, enabled: &str) -> String {
        let settings = Settings::read(Some(&json!({ "data": { "pools": "10.0.0.240", "enabled": enabled } })));
        warnings(Service::of(new), old.map(Service::of), &settings).join("\n")
    }

    #[test]
    fn warns_once_about_annotations_that_do_not_work() {
        for (key, value, expected) in [
            (KUBE_VIP_IPS, "10.0.0.240", ""),
            ("lbipam.cilium.io/sharing-key", "dns", ""),
            ("metallb.io/ip-allocated-from-pool", "lan", ""),
            ("example.com/other", "a", ""),
            (KUBE_VIP_IPS, "0.0.0.0", "DHCP"),
            ("lbipam.cilium.io/ips", "10.0.0.240, 10.0.0.9", "10.0.0.9 is in no pool"),
            ("metallb.io/loadBalancerIPs", "10.0.0.240/24", "not an IP address"),
            ("metallb.io/loadbalancerIPs", "10.0.0.240", "ignores"),
            ("metallb.universe.tf/address-pool", "lan", "ignores"),
            ("kube-vip.io/serviceInterface", "eth1", "ignores"),
            ("lbipam.cilium.io/sharing-cross-namespace", "*", "ignores"),
        ] {
            let service = json!({ "metadata": { "annotations": { key: value } }, "spec": { "type": "LoadBalancer" } });

            let warning = warned(&service, None, "true");
            assert!(warning.contains(expected) && warning.is_empty() == expected.is_empty(), "{key}: {warning}");
            assert_eq!(warned(&service, Some(&service), "true"), "");
            assert_eq!(warned(&service, None, "false"), "");
        }
    }

    #[test]
    fn warns_about_the_class_of_a_replaced_load_balancer() {
        for (class, is_warned) in
            [("kube-vip.io/kube-vip-class", true), ("io.cilium/l2-announcer", true), ("tailscale", false)]
        {
            let service = json!({ "spec": { "type": "LoadBalancer", "loadBalancerClass": class } });
            assert_eq!(warned(&service, None, "true").contains("stays pending"), is_warned, "{class}");
        }
    }
}
