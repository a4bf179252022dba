//! Checks the API's stable address.

use super::diagnostics::{AddressState, Diagnostics, StableAddress};
use super::{Check, CheckResult, fail, ok, warn};

pub(super) const CHECKS: &[Check<Diagnostics>] = &[Check { name: "api address", evaluate }];

fn evaluate(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let StableAddress { address, state } = diagnostics.api_address.as_ref()?;

    // The warnings can be wrong for a client that has other routes or another DNS server than this node.
    match state {
        AddressState::Responding => ok(format!("{address} responds to this node")),
        AddressState::Unassigned => {
            fail(format!("{address} is not assigned"), "run `kubectl get events -n kube-system` for the reason")
        }
        AddressState::OutsideSubnets => warn(
            format!("{address} is not a host address in the nodes' subnet"),
            "correct `address` in the ConfigMap kube-system/mesh-api, unless a router forwards it to the nodes",
        ),
        AddressState::Failing(error) => warn(
            format!("{address} does not work from this node: {error}"),
            "check `address` in the ConfigMap kube-system/mesh-api, and any DNS record or load balancer behind it",
        ),
    }
}
