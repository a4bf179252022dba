//! Validation of EndpointSlices.

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::port;
use crate::kinds::read::{items, text};
use crate::{address, names};

const ADDRESS_TYPES: &[&str] = &["FQDN", "IPv4", "IPv6"];

/// Limits of the API.
const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_PORTS: usize = 20_000;
const MAX_HINTS: usize = 8;
const MAX_TOPOLOGY: usize = 16;

/// Validates a slice.
pub(super) fn validate(slice: &Value, errors: &mut Errors) {
    let path = Path::new("addressType");
    match text(slice, "/addressType") {
        "" => errors.required(&path, ""),
        known if ADDRESS_TYPES.contains(&known) => {}
        other => errors.not_supported(&path, other, ADDRESS_TYPES),
    }

    check_endpoints(slice, errors);
    check_ports(slice, errors);
}

/// `addressType` is immutable.
pub(super) fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    if text(new, "/addressType") != text(old, "/addressType") {
        errors.invalid(&Path::new("addressType"), text(new, "/addressType"), "field is immutable");
    }
}

fn check_endpoints(slice: &Value, errors: &mut Errors) {
    let path = Path::new("endpoints");
    let all = items(slice, "/endpoints");
    if all.len() > MAX_ENDPOINTS {
        return errors.too_many(&path, all.len(), MAX_ENDPOINTS);
    }

    for (index, endpoint) in all.iter().enumerate() {
        check_endpoint(endpoint, text(slice, "/addressType"), &path.index(index), errors);
    }
}

fn check_endpoint(endpoint: &Value, address_type: &str, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("addresses");
    let addresses = items(endpoint, "/addresses");
    match addresses.len() {
        0 => errors.required(&at, "must contain at least 1 address"),
        1..=MAX_ADDRESSES => {}
        more => errors.too_many(&at, more, MAX_ADDRESSES),
    }

    for (index, address) in addresses.iter().filter_map(Value::as_str).enumerate() {
        match address_type {
            "FQDN" => check_name(address, &at.index(index), errors),
            "IPv4" | "IPv6" => check_address(address, address_type, &at, index, errors),
            _ => {}
        }
    }

    if let Some(node) = endpoint.get("nodeName").and_then(Value::as_str) {
        let path = path.child("nodeName");
        for message in names::dns1123_subdomain(node) {
            errors.invalid(&path, node, message);
        }
    }

    let topology = endpoint.get("deprecatedTopology").and_then(Value::as_object).map_or(0, api_json::Map::len);
    if topology > MAX_TOPOLOGY {
        errors.too_many(&path.child("deprecatedTopology"), topology, MAX_TOPOLOGY);
    }

    if let Some(hostname) = endpoint.get("hostname").and_then(Value::as_str) {
        let path = path.child("hostname");
        for message in names::dns1123_label(hostname) {
            errors.invalid(&path, hostname, message);
        }
    }

    check_hints(endpoint, &path.child("hints"), errors);
}

fn check_name(text: &str, path: &Path<'_>, errors: &mut Errors) {
    if text.is_empty() {
        return errors.required(path, "");
    }

    for message in names::dns1123_subdomain(text.strip_suffix('.').unwrap_or(text)) {
        errors.invalid(path, text, message);
    }
    if text.split('.').filter(|label| !label.is_empty()).count() < 2 {
        errors.invalid(path, text, "should be a domain with at least two segments separated by dots");
    }
}

/// As upstream, reports a wrong IP family at `list` and all other errors at the address itself.
fn check_address(text: &str, address_type: &str, list: &Path<'_>, index: usize, errors: &mut Errors) {
    let path = list.index(index);
    match address::ip(text) {
        Ok(ip) => {
            if ip.is_ipv4() != (address_type == "IPv4") {
                errors.invalid(list, text, format!("must be an {address_type} address"));
            }
            if let Some(why) = address::special(ip) {
                errors.invalid(&path, text, why);
            }
        }
        Err(why) => errors.invalid(&path, text, why),
    }
}

fn check_hints(endpoint: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in ["forZones", "forNodes"] {
        let path = path.child(field);
        let hints = items(endpoint, &format!("/hints/{field}"));
        if hints.len() > MAX_HINTS {
            return errors.too_many(&path, hints.len(), MAX_HINTS);
        }

        for (index, hint) in hints.iter().enumerate() {
            let name = text(hint, "/name");
            let path = path.index(index);
            if hints[..index].iter().any(|other| text(other, "/name") == name) {
                errors.duplicate(&path.child("name"), name);
            }
            let problems = if field == "forZones" { names::label_value(name) } else { names::dns1123_subdomain(name) };
            for message in problems {
                errors.invalid(&path.child("name"), name, message);
            }
        }
    }
}

fn check_ports(slice: &Value, errors: &mut Errors) {
    let path = Path::new("ports");
    let all = items(slice, "/ports");
    if all.len() > MAX_PORTS {
        return errors.too_many(&path, all.len(), MAX_PORTS);
    }

    let mut names = std::collections::BTreeSet::new();
    for (index, one) in all.iter().enumerate() {
        let path = path.index(index);
        let name = text(one, "/name");
        port::check_name(name, false, false, &path.child("name"), errors);
        if !names.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }
        port::check_protocol(text(one, "/protocol"), &path.child("protocol"), errors);
        port::check_app_protocol(one, &path.child("appProtocol"), errors);
    }
}
