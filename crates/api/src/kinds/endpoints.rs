//! Endpoints, the older form of [`EndpointSlice`](super::endpoint_slice). Spec:
//! <https://kubernetes.io/docs/reference/kubernetes-api/service-resources/endpoints-v1/>.

use api_json::Value;

use super::columns::{AGE, NAME, NONE};
use super::read::{items, text};
use super::{ALL_VERBS, BuiltIn, Column, Hooks, Kind, NameRule, OWNER_INDEXES, Storage};
use crate::address;

mod validate;

/// Core v1 Endpoints.
pub static ENDPOINTS: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "Endpoints",
    list_kind: "EndpointsList",
    plural: "endpoints",
    singular: "endpoints",
    short_names: &["ep"],
    categories: &[],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[],
    type_name: "io.k8s.api.core.v1.Endpoints",
    storage: Some(Storage { prefix: "core/endpoints", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: &[NAME, ADDRESSES, AGE],
    hooks: Hooks {
        default,
        validate: validate::validate,
        warnings,
        warns_on_update: |_, _| true,
        create_on_update: true,
        ..Hooks::NONE
    },
});

const ADDRESSES: Column = Column::text("Endpoints", "The ready addresses.", 0, |object, _| addresses(object).into());

/// Warns about non-canonical IPv6 addresses. The built-in controllers always write the canonical form.
fn warnings(endpoints: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    for (index, subset) in items(endpoints, "/subsets").iter().enumerate() {
        for list in ["addresses", "notReadyAddresses"] {
            let addresses = items(subset, &format!("/{list}")).iter().enumerate();
            let non_canonical =
                addresses.filter_map(|(at, one)| Some((at, address::non_canonical_warning(text(one, "/ip"))?)));
            messages.extend(non_canonical.map(|(at, why)| format!("subsets[{index}].{list}[{at}].ip: {why}")));
        }
    }

    messages
}

/// Maximum number of addresses shown in the cell. The rest are counted.
const SHOWN: usize = 3;

fn addresses(endpoints: &Value) -> String {
    let subsets = items(endpoints, "/subsets");
    if subsets.is_empty() {
        return NONE.to_owned();
    }

    let all: Vec<String> = subsets.iter().flat_map(subset).collect();
    let shown = all.iter().take(SHOWN).map(String::as_str).collect::<Vec<_>>().join(",");
    if all.len() > SHOWN { format!("{shown} + {} more...", all.len() - SHOWN) } else { shown }
}

/// Returns each combination of a ready address and a port as `host:port`, or the bare addresses if there are no ports.
fn subset(subset: &Value) -> Vec<String> {
    let addresses: Vec<&str> = items(subset, "/addresses").iter().map(|address| text(address, "/ip")).collect();
    let ports = items(subset, "/ports");
    if ports.is_empty() {
        return addresses.into_iter().map(str::to_owned).collect();
    }

    let with_port = |port: &Value| {
        let port = port.get("port").and_then(Value::as_i64).unwrap_or_default();
        let join = move |address: &&str| {
            if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
        };
        addresses.iter().map(join).collect::<Vec<_>>()
    };
    ports.iter().flat_map(with_port).collect()
}

/// Defaults a port's protocol to TCP.
fn default(endpoints: &mut Value) {
    let subsets = endpoints.get_mut("subsets").and_then(Value::as_array_mut).into_iter().flatten();
    let ports = subsets.filter_map(|subset| subset.get_mut("ports").and_then(Value::as_array_mut)).flatten();
    for port in ports.filter(|port| text(port, "/protocol").is_empty()) {
        if let Some(port) = port.as_object_mut() {
            port.insert("protocol", "TCP".into());
        }
    }
}
