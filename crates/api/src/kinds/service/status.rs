//! Validation of a Service's load balancer status.

use std::net::IpAddr;

use api_json::Value;

use super::fields::service_type;
use crate::field::{Errors, Path};
use crate::kinds::read::{items, text};
use crate::{address, names};

const MODES: &[&str] = &["Proxy", "VIP"];

/// Validates an update of the status subresource.
pub(super) fn validate(_: &str, new: &Value, _: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    let points = items(new, "/status/loadBalancer/ingress");
    let path = path.child("loadBalancer");
    let path = path.child("ingress");

    if service_type(new) != "LoadBalancer" && !points.is_empty() {
        return errors.forbidden(&path, "may only be used when `spec.type` is 'LoadBalancer'");
    }
    for (index, point) in points.iter().enumerate() {
        check(point, &path.index(index), errors);
    }
}

fn check(point: &Value, path: &Path<'_>, errors: &mut Errors) {
    let ip = text(point, "/ip");
    let hostname = text(point, "/hostname");
    if !ip.is_empty()
        && let Err(why) = address::ip(ip)
    {
        errors.invalid(&path.child("ip"), ip, why);
    }

    let mode = path.child("ipMode");
    match text(point, "/ipMode") {
        "" if ip.is_empty() => {}
        "" => errors.required(&mode, "must be specified when `ip` is set"),
        _ if ip.is_empty() => errors.forbidden(&mode, "may not be specified when `ip` is not set"),
        known if MODES.contains(&known) => {}
        other => errors.not_supported(&mode, other, MODES),
    }

    if hostname.is_empty() {
        return;
    }
    let path = path.child("hostname");
    for message in names::dns1123_subdomain(hostname) {
        errors.invalid(&path, hostname, message);
    }
    if hostname.parse::<IpAddr>().is_ok() {
        errors.invalid(&path, hostname, "must be a DNS name, not an IP address");
    }
}
