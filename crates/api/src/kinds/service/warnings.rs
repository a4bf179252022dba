//! Upstream's warnings about ignored or deprecated Service fields.

use api_json::Value;

use super::fields::{is_headless, service_type};
use crate::kinds::read::{items, text};
use crate::{address, meta};

/// Returns the warnings for a Service.
pub(super) fn of(service: &Value) -> Vec<String> {
    const HINTS: &str = "service.kubernetes.io/topology-aware-hints";
    const MODE: &str = "service.kubernetes.io/topology-mode";
    let mut warnings = Vec::new();
    if meta::annotation(service, HINTS).is_some() {
        warnings.push(format!("annotation {HINTS} is deprecated, please use {MODE} instead"));
    }

    let ips = ["clusterIPs", "externalIPs"].into_iter().flat_map(|list| {
        let warning_for = move |(index, ip): (usize, &Value)| {
            let why = address::non_canonical_warning(ip.as_str().unwrap_or_default())?;
            Some(format!("spec.{list}[{index}]: {why}"))
        };
        items(service, &format!("/spec/{list}")).iter().enumerate().filter_map(warning_for)
    });
    warnings.extend(ips);

    warnings.extend(
        address::non_canonical_warning(text(service, "/spec/loadBalancerIP"))
            .map(|why| format!("spec.loadBalancerIP: {why}")),
    );
    for (index, range) in items(service, "/spec/loadBalancerSourceRanges").iter().enumerate() {
        let non_canonical = address::non_canonical_cidr_warning(range.as_str().unwrap_or_default());
        warnings.extend(non_canonical.map(|why| format!("spec.loadBalancerSourceRanges[{index}]: {why}")));
    }

    if is_headless(service) {
        let ignored = [
            ("loadBalancerIP", !text(service, "/spec/loadBalancerIP").is_empty()),
            ("externalIPs", !items(service, "/spec/externalIPs").is_empty()),
            ("SessionAffinity", text(service, "/spec/sessionAffinity") != "None"),
        ];
        let message = |(field, _): &(&str, bool)| format!("spec.{field} is ignored for headless services");
        warnings.extend(ignored.iter().filter(|(_, is_set)| *is_set).map(message));
    }

    if !is_headless(service) && !items(service, "/spec/externalIPs").is_empty() {
        warnings.push(match service_type(service) {
            "ExternalName" => "spec.externalIPs is ignored when spec.type is \"ExternalName\"".into(),
            _ => "spec.externalIPs is deprecated and may no longer be implemented in some clusters".into(),
        });
    }

    if service_type(service) != "ExternalName" && !text(service, "/spec/externalName").is_empty() {
        warnings.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".into());
    }
    if text(service, "/spec/trafficDistribution") == "PreferClose" {
        warnings.push(r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#.into());
    }

    warnings
}
