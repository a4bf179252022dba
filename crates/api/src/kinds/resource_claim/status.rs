//! Validation of a ResourceClaim's status: the allocation, its consumers, and device status reported by drivers.
//!
//! See `status` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::collections::BTreeSet;

use api_json::Value;

use super::spec::{Names, names_of, reference, request_refs};
use crate::field::{Errors, Path};
use crate::kinds::device::{LIST_MAX, binding, bounded, configs, distinct, label, pool, raw};
use crate::kinds::pod::validate::remote::driver;
use crate::kinds::pod::validate::scheduling::node_selector;
use crate::kinds::read::{items, text};
use crate::{address, condition, meta};

/// Maximum number of entries in `reservedFor`.
const USERS_MAX: usize = 256;

/// Maximum numbers of conditions and IP addresses in a device's status.
const CONDITIONS_MAX: usize = 8;
const IPS_MAX: usize = 16;

const SOURCES: &[&str] = &["FromClaim", "FromClass"];

/// Driver, pool, device and share ID.
type Id<'a> = [&'a str; 4];

fn id(of: &Value) -> Id<'_> {
    ["/driver", "/pool", "/device", "/shareID"].map(|field| text(of, field))
}

fn allocated(claim: &Value) -> BTreeSet<Id<'_>> {
    items(claim, "/status/allocation/devices/results").iter().map(id).collect()
}

/// Removes the status entries of devices that are no longer allocated.
pub(super) fn drop_devices(new: &mut Value, old: &Value) {
    let before = allocated(old);
    let after = allocated(new);
    let deallocated: BTreeSet<Id<'_>> = before.difference(&after).copied().collect();
    let remaining: Vec<Value> =
        items(new, "/status/devices").iter().filter(|entry| !deallocated.contains(&id(entry))).cloned().collect();

    if remaining.len() == items(new, "/status/devices").len() {
        return;
    }

    if !remaining.is_empty() {
        new["status"]["devices"] = remaining.into();
    } else if let Some(status) = new["status"].as_object_mut() {
        status.remove("devices");
    }
}

pub(super) fn validate(new: &Value, old: &Value, errors: &mut Errors) {
    let status = Path::new("status");
    users(new, old, &status.child("reservedFor"), errors);

    let path = status.child("devices");
    let known = allocated(new);
    for (index, entry) in items(new, "/status/devices").iter().enumerate() {
        device(entry, &known, &path.index(index), errors);
    }

    let path = status.child("allocation");
    let before = old.pointer("/status/allocation");
    match new.pointer("/status/allocation") {
        Some(after) if before.is_some_and(|before| before != after) => {
            errors.invalid(&path, after.clone(), "field is immutable")
        }
        Some(after) if before.is_none() => allocation(after, &names_of(&new["spec"]), &path, errors),
        _ => {}
    }
}

/// Validates `status.reservedFor`. Only an allocated claim can be reserved, and one that is being deleted gains no
/// users.
fn users(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    let all = items(new, "/status/reservedFor");
    let before = items(old, "/status/reservedFor");

    for (index, entry) in bounded(all, USERS_MAX, path, errors).iter().enumerate() {
        for field in
            ["resource", "name", "uid"].into_iter().filter(|field| text(entry, &format!("/{field}")).is_empty())
        {
            errors.required(&path.index(index).child(field), "");
        }
    }
    distinct(all.iter().map(|entry| text(entry, "/uid")), path, errors);

    if all.is_empty() {
        return;
    }
    if new.pointer("/status/allocation").is_none() {
        errors.forbidden(path, "may not be specified when `allocated` is not set");
    } else if meta::is_being_deleted(new) && all.iter().take(USERS_MAX).any(|entry| !before.contains(entry)) {
        errors.forbidden(
            path,
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set",
        );
    }
}

fn device(entry: &Value, known: &BTreeSet<Id<'_>>, path: &Path<'_>, errors: &mut Errors) {
    device_id(entry, path, errors);
    if !known.contains(&id(entry)) {
        // The driver, the pool and the device.
        let named = id(entry)[..3].join("/");
        errors.invalid(path, named, "must be an allocated device in the claim");
    }

    if let Some(data) = entry.get("data") {
        raw(Some(data), &path.child("data"), errors);
    }
}

/// Validates what drivers report about their devices.
pub(super) fn validate_ratcheted(claim: &Value, errors: &mut Errors) {
    let status = Path::new("status");
    let mut seen = BTreeSet::new();
    let list = status.child("devices");

    for (index, device) in items(claim, "/status/devices").iter().enumerate() {
        let path = list.index(index);
        if !seen.insert(id(device)) {
            errors.duplicate(&path, id(device)[..3].join("/"));
        }

        let conditions = path.child("conditions");
        condition::validate_list(
            bounded(items(device, "/conditions"), CONDITIONS_MAX, &conditions, errors),
            &conditions,
            errors,
        );
        network_data(&device["networkData"], &path.child("networkData"), errors);
    }
}

fn network_data(data: &Value, path: &Path<'_>, errors: &mut Errors) {
    for (field, max) in [("interfaceName", 256), ("hardwareAddress", 128)] {
        if text(&data[field], "").len() > max {
            errors.too_long(&path.child(field), max);
        }
    }

    let list = path.child("ips");
    let ips = bounded(items(data, "/ips"), IPS_MAX, &list, errors).iter().filter_map(Value::as_str);
    distinct(ips.clone(), &list, errors);
    for (index, ip) in ips.enumerate() {
        let why = match address::range(ip).map(|(address, length)| format!("{address}/{length}")) {
            Ok(canonical) if canonical == ip => continue,
            Ok(canonical) => format!("must be in canonical form ({canonical:?})"),
            Err(_) => "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".to_owned(),
        };
        errors.invalid(&list.index(index), ip, why);
    }
}

/// Validates the driver, pool and name of a device.
fn device_id(of: &Value, path: &Path<'_>, errors: &mut Errors) {
    driver(text(of, "/driver"), &path.child("driver"), errors);
    pool(text(of, "/pool"), &path.child("pool"), errors);
    label(text(of, "/device"), &path.child("device"), errors);
}

fn is_uuid(text: &str) -> bool {
    let is_hex = |group: &str| group.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.split('-').all(is_hex)
}

fn allocation(allocation: &Value, known: &Names, path: &Path<'_>, errors: &mut Errors) {
    let devices = path.child("devices");
    let results = devices.child("results");
    let all = bounded(items(allocation, "/devices/results"), LIST_MAX, &results, errors);

    for (index, entry) in all.iter().enumerate() {
        let path = results.index(index);
        reference(text(entry, "/request"), known, &path.child("request"), errors);
        device_id(entry, &path, errors);
        binding(entry, &path, errors);
        if let Some(share) = entry["shareID"].as_str().filter(|share| !is_uuid(share)) {
            errors.invalid(&path.child("shareID"), share, "must be a UUID in lowercase, with hyphens");
        }
    }

    let list = devices.child("config");
    let all = items(allocation, "/devices/config");
    // Configurations come from both the classes and the claim.
    configs(all, 2 * LIST_MAX, &list, errors);
    for (index, entry) in all.iter().enumerate() {
        let path = list.index(index);
        match text(entry, "/source") {
            "" => errors.required(&path.child("source"), ""),
            source if SOURCES.contains(&source) => {}
            other => errors.not_supported(&path.child("source"), other, SOURCES),
        }
        request_refs(entry, known, &path, errors);
    }

    if let Some(selector) = allocation.get("nodeSelector") {
        node_selector(selector, &path.child("nodeSelector"), errors);
    }
}
