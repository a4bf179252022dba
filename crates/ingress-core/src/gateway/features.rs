//! The features that Mesh implements, and what each needs from the CRDs, which differ by version and channel. See
//! <https://gateway-api.sigs.k8s.io/geps/gep-2162/>.

use std::sync::Arc;

use api_json::Value;

/// A feature, under the name that the upstream conformance suite uses.
pub(super) struct Feature {
    pub(super) name: &'static str,
    /// The resource that expresses it.
    plural: &'static str,
    /// The dotted path of the field below `spec` that expresses it, or empty if every version has it.
    field: &'static str,
    /// The value that the field must allow.
    value: Option<u64>,
}

const fn feature(name: &'static str, plural: &'static str, field: &'static str) -> Feature {
    Feature { name, plural, field, value: None }
}

const fn http(name: &'static str, field: &'static str) -> Feature {
    feature(name, "httproutes", field)
}

const fn redirect(name: &'static str, status: u64) -> Feature {
    Feature { value: Some(status), ..http(name, "rules.filters.requestRedirect.statusCode") }
}

/// The features of every class.
pub(super) const SHARED: &[Feature] = &[
    feature("BackendTLSPolicy", "backendtlspolicies", "targetRefs"),
    feature("BackendTLSPolicySANValidation", "backendtlspolicies", "validation.subjectAltNames"),
    feature("GRPCRoute", "grpcroutes", ""),
    feature("GRPCRouteNamedRouteRule", "grpcroutes", "rules.name"),
    feature("Gateway", "gateways", ""),
    feature("GatewayBackendClientCertificate", "gateways", "tls.backend"),
    feature("GatewayFrontendClientCertificateValidation", "gateways", "tls.frontend"),
    feature("GatewayFrontendClientCertificateValidationInsecureFallback", "gateways", "tls.frontend"),
    feature("GatewayHTTPListenerIsolation", "gateways", ""),
    feature("GatewayPort8080", "gateways", ""),
    http("HTTPRoute", ""),
    redirect("HTTPRoute303RedirectStatusCode", 303),
    redirect("HTTPRoute307RedirectStatusCode", 307),
    redirect("HTTPRoute308RedirectStatusCode", 308),
    http("HTTPRouteBackendProtocolH2C", ""),
    http("HTTPRouteBackendProtocolWebSocket", ""),
    http("HTTPRouteBackendRequestHeaderModification", ""),
    http("HTTPRouteBackendTimeout", "rules.timeouts"),
    http("HTTPRouteCORS", "rules.filters.cors"),
    http("HTTPRouteDestinationPortMatching", "parentRefs.port"),
    http("HTTPRouteHostRewrite", ""),
    http("HTTPRouteMethodMatching", ""),
    http("HTTPRouteNamedRouteRule", "rules.name"),
    http("HTTPRouteParentRefPort", "parentRefs.port"),
    http("HTTPRoutePathRedirect", ""),
    http("HTTPRoutePathRewrite", ""),
    http("HTTPRoutePortRedirect", ""),
    http("HTTPRouteQueryParamMatching", ""),
    http("HTTPRouteRequestMirror", ""),
    http("HTTPRouteRequestMultipleMirrors", ""),
    http("HTTPRouteRequestPercentageMirror", "rules.filters.requestMirror.percent"),
    http("HTTPRouteRequestTimeout", "rules.timeouts"),
    http("HTTPRouteResponseHeaderModification", ""),
    http("HTTPRouteRetry", "rules.retry"),
    http("HTTPRouteRetryBackendTimeout", "rules.retry"),
    http("HTTPRouteRetryConnectionError", "rules.retry"),
    http("HTTPRouteSchemeRedirect", ""),
    feature("ListenerSet", "listenersets", ""),
    feature("ReferenceGrant", "referencegrants", ""),
    feature("TCPRoute", "tcproutes", ""),
    feature("TLSRoute", "tlsroutes", ""),
    feature("TLSRouteModeMixed", "tlsroutes", ""),
    feature("TLSRouteModeTerminate", "tlsroutes", ""),
    feature("UDPRoute", "udproutes", ""),
];

/// The features that require dedicated addresses.
pub(super) const DEDICATED: &[Feature] = &[
    feature("GatewayAddressEmpty", "gateways", ""),
    feature("GatewayHTTPSListenerDetectMisdirectedRequests", "gateways", ""),
    feature("GatewayInfrastructurePropagation", "gateways", "infrastructure"),
    feature("GatewayStaticAddresses", "gateways", ""),
];

/// Removes from a class's status the features that the installed CRDs cannot express. `definition` returns the CRD of
/// a resource.
pub fn retain_expressible(status: &mut Value, definition: impl Fn(&str) -> Option<Arc<Value>>) {
    let Some(advertised) = status.get_mut("supportedFeatures").and_then(Value::as_array_mut) else { return };

    advertised.retain(|entry| {
        let feature = SHARED.iter().chain(DEDICATED).find(|feature| entry["name"] == feature.name);
        feature.is_some_and(|feature| definition(feature.plural).is_some_and(|crd| feature.is_expressed_by(&crd)))
    });
}

impl Feature {
    fn is_expressed_by(&self, definition: &Value) -> bool {
        let versions = definition["spec"]["versions"].as_array().into_iter().flatten();
        let mut served = versions.filter(|version| version["served"] == true);

        served.any(|version| self.is_allowed_by(&version["schema"]["openAPIV3Schema"]))
    }

    fn is_allowed_by(&self, mut schema: &Value) -> bool {
        for name in ["spec"].into_iter().chain(self.field.split_terminator('.')) {
            let object = schema.get("items").unwrap_or(schema);
            match object["properties"].get(name) {
                Some(property) => schema = property,
                None => return object["x-kubernetes-preserve-unknown-fields"] == true,
            }
        }

        match (self.value, schema["enum"].as_array()) {
            (Some(value), Some(allowed)) => allowed.iter().any(|entry| entry.as_u64() == Some(value)),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn list_of(properties: Value) -> Value {
        json!({ "type": "array", "items": { "properties": properties } })
    }

    /// Returns whether a feature is advertised if the only CRD is that of HTTPRoutes, with these fields in a rule.
    fn is_advertised(name: &str, rule: &Value) -> bool {
        let schema = json!({ "properties": { "spec": { "properties": { "rules": list_of(rule.clone()) } } } });
        let versions = json!([
            { "served": false, "schema": { "openAPIV3Schema": { "x-kubernetes-preserve-unknown-fields": true } } },
            { "served": true, "schema": { "openAPIV3Schema": schema } },
        ]);
        let definition = Arc::new(json!({ "spec": { "versions": versions } }));

        let mut status = json!({ "supportedFeatures": [{ "name": name }] });
        retain_expressible(&mut status, |plural| (plural == "httproutes").then(|| definition.clone()));
        status["supportedFeatures"] != json!([])
    }

    #[test]
    fn only_expressible_features_are_advertised() {
        let redirect = json!({ "requestRedirect": { "properties": { "statusCode": { "enum": [301, 302, 303] } } } });
        let standard = json!({ "filters": list_of(redirect) });
        let experimental = json!({ "retry": {} });

        for (name, rule, expect) in [
            ("HTTPRoute", &standard, true),
            ("HTTPRouteRetry", &standard, false),
            ("HTTPRouteRetry", &experimental, true),
            ("HTTPRoute303RedirectStatusCode", &standard, true),
            ("HTTPRoute307RedirectStatusCode", &standard, false),
            ("TLSRoute", &experimental, false),
        ] {
            assert_eq!(is_advertised(name, rule), expect, "{name} {rule}");
        }
    }
}
