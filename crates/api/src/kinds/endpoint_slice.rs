//! EndpointSlice. Spec:
//! <https://kubernetes.io/docs/reference/kubernetes-api/service-resources/endpoint-slice-v1/>.

use api_json::Value;

use super::columns::{AGE, NAME};
use super::read::{items, owner_uids, text};
use super::{ALL_VERBS, BuiltIn, Column, Hooks, Index, Kind, NameRule, OWNER_INDEX, Storage};
use crate::{address, meta};

mod validate;

/// The label that names a slice's Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The label that names the controller that manages a slice.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

/// Name of the index by Service: `<namespace>/<name>`.
pub const SERVICE_INDEX: &str = "service";

/// EndpointSlice of discovery.k8s.io/v1.
pub static ENDPOINT_SLICE: Kind = Kind::built_in(&BuiltIn {
    group: "discovery.k8s.io",
    version: "v1",
    kind: "EndpointSlice",
    list_kind: "EndpointSliceList",
    plural: "endpointslices",
    singular: "endpointslice",
    short_names: &[],
    categories: &[],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[],
    type_name: "io.k8s.api.discovery.v1.EndpointSlice",
    storage: Some(Storage { prefix: "discovery.k8s.io/endpointslices", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: &[Index { name: OWNER_INDEX, values: owner_uids }, Index { name: SERVICE_INDEX, values: service }],
    columns: &[
        NAME,
        Column::text("AddressType", "The address type.", 0, |slice, _| text(slice, "/addressType").into()),
        Column::text("Ports", "The ports of the endpoints.", 0, |slice, _| ports(slice).into()),
        Column::text("Endpoints", "Addresses.", 0, |slice, _| endpoints(slice).into()),
        AGE,
    ],
    hooks: Hooks {
        default,
        prepare_create: |slice, _| meta::set_generation(slice, 1),
        prepare_update,
        validate: validate::validate,
        validate_update: validate::validate_update,
        warnings,
        warns_on_update: |_, _| true,
        ..Hooks::NONE
    },
});

fn warnings(slice: &Value) -> Vec<String> {
    let is_fqdn = text(slice, "/addressType") == "FQDN";
    let mut messages: Vec<String> =
        is_fqdn.then(|| "spec.addressType: FQDN endpoints are deprecated".to_owned()).into_iter().collect();

    for (index, endpoint) in items(slice, "/endpoints").iter().enumerate() {
        let addresses = items(endpoint, "/addresses").iter().filter_map(Value::as_str).enumerate();
        let non_canonical = addresses.filter_map(|(at, one)| Some((at, address::non_canonical_warning(one)?)));
        messages.extend(non_canonical.map(|(at, why)| format!("endpoints[{index}].addresses[{at}]: {why}")));
    }

    messages
}

/// Increments the generation if the address type, endpoints, ports or labels changed.
fn prepare_update(new: &mut Value, old: &Value) {
    let same_part = |part| new.get(part) == old.get(part);
    let is_same = ["addressType", "endpoints", "ports"].into_iter().all(same_part)
        && new.pointer("/metadata/labels") == old.pointer("/metadata/labels");
    meta::set_generation(new, meta::generation(old) + i64::from(!is_same));
}

fn service(slice: &Value) -> Vec<String> {
    let label = slice.pointer("/metadata/labels").and_then(|labels| labels.get(SERVICE_NAME)).and_then(Value::as_str);
    let namespace = text(slice, "/metadata/namespace");
    label.filter(|name| !name.is_empty()).map(|name| format!("{namespace}/{name}")).into_iter().collect()
}

/// Maximum number of items shown in a cell. The rest are counted.
const SHOWN: usize = 3;

/// The cell for an empty list.
const UNSET: &str = "<unset>";

fn ports(slice: &Value) -> String {
    let port = |port: &Value| match (port.get("port").and_then(Value::as_i64), text(port, "/name")) {
        (Some(number), _) => number.to_string(),
        (None, "") => "*".to_owned(),
        (None, name) => name.to_owned(),
    };
    summarize(items(slice, "/ports").iter().map(port))
}

fn endpoints(slice: &Value) -> String {
    let addresses = items(slice, "/endpoints").iter().flat_map(|endpoint| items(endpoint, "/addresses"));
    summarize(addresses.filter_map(Value::as_str).map(str::to_owned))
}

/// Formats a Table cell: the first few entries and the number of the others.
fn summarize(mut all: impl Iterator<Item = String>) -> String {
    let shown: Vec<String> = all.by_ref().take(SHOWN).collect();
    match (shown.is_empty(), all.count()) {
        (true, _) => UNSET.to_owned(),
        (false, 0) => shown.join(","),
        (false, more) => format!("{} + {more} more...", shown.join(",")),
    }
}

/// Defaults a port's name to empty and its protocol to TCP.
fn default(slice: &mut Value) {
    let ports = slice.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten();
    for port in ports.filter_map(Value::as_object_mut) {
        for (field, value) in [("name", ""), ("protocol", "TCP")] {
            if port.get(field).is_none_or(Value::is_null) {
                port.insert(field, value.into());
            }
        }
    }
}
