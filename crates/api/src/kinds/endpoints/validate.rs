//! Validation of Endpoints.

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::port;
use crate::kinds::read::{items, text};
use crate::{address, names};

/// Checks every subset.
pub(super) fn validate(endpoints: &Value, errors: &mut Errors) {
    let path = Path::new("subsets");
    for (index, subset) in items(endpoints, "/subsets").iter().enumerate() {
        check_subset(subset, &path.index(index), errors);
    }
}

fn check_subset(subset: &Value, path: &Path<'_>, errors: &mut Errors) {
    if items(subset, "/addresses").is_empty() && items(subset, "/notReadyAddresses").is_empty() {
        errors.required(path, "must specify `addresses` or `notReadyAddresses`");
    }

    for field in ["addresses", "notReadyAddresses"] {
        let path = path.child(field);
        for (index, address) in items(subset, &format!("/{field}")).iter().enumerate() {
            check_address(address, &path.index(index), errors);
        }
    }

    let path = path.child("ports");
    let ports = items(subset, "/ports");
    for (index, one) in ports.iter().enumerate() {
        let path = path.index(index);
        // Names may repeat here, unlike those of a Service.
        port::check_name(text(one, "/name"), ports.len() > 1, false, &path.child("name"), errors);
        let number = one.get("port").and_then(Value::as_i64).unwrap_or_default();
        port::check_number(number, &path.child("port"), errors);
        port::check_protocol(text(one, "/protocol"), &path.child("protocol"), errors);
        port::check_app_protocol(one, &path.child("appProtocol"), errors);
    }
}

fn check_address(endpoint: &Value, path: &Path<'_>, errors: &mut Errors) {
    let ip = text(endpoint, "/ip");
    check_ip(ip, &path.child("ip"), errors);

    let hostname = text(endpoint, "/hostname");
    if !hostname.is_empty() {
        let path = path.child("hostname");
        for message in names::dns1123_label(hostname) {
            errors.invalid(&path, hostname, message);
        }
    }

    if let Some(node) = endpoint.get("nodeName").and_then(Value::as_str) {
        let path = path.child("nodeName");
        for message in names::dns1123_subdomain(node) {
            errors.invalid(&path, node, message);
        }
    }
}

fn check_ip(ip: &str, path: &Path<'_>, errors: &mut Errors) {
    match address::ip(ip) {
        Err(why) => {
            // Upstream reports a malformed address twice: once as an IP, and once as a special IP.
            errors.invalid(path, ip, why);
            errors.invalid(path, ip, "must be a valid IP address");
        }
        Ok(known) => address::special(known).into_iter().for_each(|why| errors.invalid(path, ip, why)),
    }
}
