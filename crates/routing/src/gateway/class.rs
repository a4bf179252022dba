//! GatewayClasses of ours, and what they tell that their Gateways can. Main function: [`status`]. Spec:
//! <https://gateway-api.sigs.k8s.io/geps/gep-2162/>.

use api::kinds::read::text;
use api::meta;
use serde_json::{Value, json};

use super::{CONTROLLER, condition};

/// With the value `dedicated`, each Gateway of the class has addresses of its own.
const ADDRESSES: &str = "mesh.dev/addresses";

/// Its values that mean the nodes' addresses. Any other counts as `dedicated`: a slip must neither take addresses away nor open routes at the nodes'.
const SHARED: [&str; 2] = ["", "shared"];

/// By the names that upstream's conformance suite runs its tests for.
const FEATURES: &[&str] = &[
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayHTTPListenerIsolation",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteRetry",
    "HTTPRouteRetryBackendTimeout",
    "HTTPRouteRetryConnectionError",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TLSRoute",
];

/// Those that take addresses of a Gateway's own.
const OF_DEDICATED: &[&str] = &[
    "GatewayAddressEmpty",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayInfrastructurePropagation",
    "GatewayStaticAddresses",
];

pub(super) fn is_ours(class: &Value) -> bool {
    text(class, "/spec/controllerName") == CONTROLLER
}

/// Whether it is ours, and gives each Gateway addresses of its own.
pub(super) fn is_dedicated(class: &Value) -> bool {
    is_ours(class) && !SHARED.contains(&addresses(class))
}

fn addresses(class: &Value) -> &str {
    meta::annotation(class, ADDRESSES).unwrap_or_default()
}

fn message(class: &Value) -> String {
    match addresses(class) {
        value if value == "dedicated" || SHARED.contains(&value) => "Mesh serves Gateways of this class".to_owned(),
        value => format!("{ADDRESSES}: {value:?} is taken for `dedicated`: write that, or `shared`"),
    }
}

/// Of a class of ours.
pub(super) fn status(class: &Value) -> Value {
    let mut features = [FEATURES, if is_dedicated(class) { OF_DEDICATED } else { &[] }].concat();
    // The API wants them in order.
    features.sort_unstable();
    json!({
        "conditions": [condition("Accepted", true, "Accepted", &message(class), class)],
        "supportedFeatures": features.iter().map(|name| json!({ "name": name })).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_in_the_annotation_is_named_and_costs_no_address() {
        for (value, expect) in [("shared", (false, false)), ("dedicated", (true, false)), ("Dedicatd", (true, true))] {
            let class = json!({ "metadata": { "annotations": { ADDRESSES: value } }, "spec": { "controllerName": CONTROLLER } });
            let is_named = text(&status(&class), "/conditions/0/message").contains(value);
            assert_eq!((is_dedicated(&class), is_named), expect, "{value}");
        }
    }
}
