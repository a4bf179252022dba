//! Lists what a data plane takes each pod address for, so that the address's node can reuse it safely (ADR 137).
//!
//! Members compare the descriptions, so their text is a **wire format**.

use std::net::IpAddr;

use api::kinds::endpoint_slice::{MANAGED_BY, SERVICE_NAME};
use api::meta;
use api_json::Value;
use api_views::EndpointSlice;
use ipnet::IpNet;
use net_pod::dataplane::{ObjectKind, PersistedState};
use net_pod::pod::References;
use serde::Deserialize;

const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";

/// The field that host ports, policy rules and policy members have in common.
#[derive(Default, Deserialize)]
struct AboutPod {
    addresses: Vec<IpAddr>,
}

/// Parses an EndpointSlice if its endpoints stand for pods. One that a user wrote means its addresses, whichever pod
/// has them.
pub(super) fn slice_of_pods(json: &[u8]) -> Option<EndpointSlice> {
    let slice: Value = serde_json::from_slice(json).ok()?;

    (meta::label(&slice, MANAGED_BY) == Some(SLICE_CONTROLLER)).then(|| slice.into())
}

/// Adds the references that `state` has to addresses in `ranges`.
pub(crate) fn collect(state: &PersistedState, ranges: &[IpNet], references: &mut References) {
    let is_in_range = |address: &IpAddr| ranges.iter().any(|range| range.contains(address));

    for (object, json) in &state.objects {
        let namespace = &object.namespace;

        match object.kind {
            ObjectKind::EndpointSlice => {
                let Some(slice) = slice_of_pods(json) else { continue };
                let service = meta::label(slice.as_value(), SERVICE_NAME).unwrap_or_default();

                for endpoint in slice.endpoints() {
                    let addresses = endpoint.addresses().iter().filter_map(|address| address.as_str()?.parse().ok());
                    for address in addresses.filter(is_in_range) {
                        let description = format!("service/{namespace}/{service}/{}", endpoint.hostname());
                        references.entry(address).or_default().insert(description);
                    }
                }
            }
            ObjectKind::Pod | ObjectKind::PodRules | ObjectKind::PolicyMember => {
                let pod: AboutPod = serde_json::from_slice(json).unwrap_or_default();

                for address in pod.addresses.into_iter().filter(is_in_range) {
                    references.entry(address).or_default().insert(format!("pod/{namespace}/{}", object.name));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use net_pod::dataplane::wire::ObjectRef;

    use super::*;

    #[test]
    fn lists_endpoints_host_ports_and_policies_in_range() {
        let slice = |manager: &str, address: &str| {
            json!({
                "metadata": { "labels": { MANAGED_BY: manager, SERVICE_NAME: "db" } },
                "endpoints": [{ "addresses": [address], "hostname": "db-0" }, { "addresses": ["10.42.2.2"] }],
            })
        };
        let objects = [
            (ObjectKind::EndpointSlice, "db-x", slice(SLICE_CONTROLLER, "10.42.1.2")),
            (ObjectKind::EndpointSlice, "manual", slice("user", "10.42.1.9")),
            (ObjectKind::PodRules, "db-0", json!({ "addresses": ["10.42.1.2"] })),
            (ObjectKind::PolicyMember, "client", json!({ "addresses": ["10.42.2.3", "fd00::3"] })),
            (ObjectKind::Pod, "agent", json!({ "addresses": ["10.42.1.4"] })),
        ];

        let mut state = PersistedState::default();
        for (kind, name, json) in objects {
            let object = ObjectRef { kind, namespace: "n".into(), name: name.into() };
            state.objects.insert(object, json.to_string().into_bytes());
        }

        let mut references = References::new();
        collect(&state, &["10.42.1.0/24", "fd00::/64"].map(|range| range.parse().unwrap()), &mut references);
        assert_eq!(
            serde_json::to_string(&references).unwrap(),
            r#"{"10.42.1.2":["pod/n/db-0","service/n/db/db-0"],"10.42.1.4":["pod/n/agent"],"fd00::3":["pod/n/client"]}"#
        );
    }
}
