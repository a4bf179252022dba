//! Lists the *claims* of an object: the values that decide which outside traffic it receives, or where the proxy
//! connects for it. Changing other values, such as a chart's version label, does not change who is responsible for it.

use std::collections::BTreeSet;

use api::kinds::service::SERVICE;
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressServiceBackend, Service};
use auth::exposure::is_load_balancer_annotation;
use store::View;

use crate::object;
use crate::request::route::Target;

pub(super) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

/// Claims in a text form that is only compared.
type Claims = BTreeSet<String>;

/// A kind whose objects can make claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claimant {
    Service,
    Ingress,
    Gateway,
    Middleware,
}

impl Claimant {
    /// Returns `None` for other kinds and for subresources.
    pub(super) fn of(target: &Target) -> Option<Self> {
        if target.sub.is_some() {
            return None;
        }

        match (target.kind.group(), target.kind.plural()) {
            ("", "services") => Some(Self::Service),
            ("networking.k8s.io", "ingresses") => Some(Self::Ingress),
            (GATEWAY_GROUP, "gateways") => Some(Self::Gateway),
            ("traefik.io" | "traefik.containo.us", "middlewares") => Some(Self::Middleware),
            _ => None,
        }
    }

    pub(super) fn claims(self, view: &View, object: &Value) -> Claims {
        match self {
            Self::Service => of_service(Service::of(object)),
            Self::Ingress => of_ingress(view, Ingress::of(object)),
            Self::Gateway => of_gateway(&object["spec"]),
            Self::Middleware => of_middleware(&object["spec"]),
        }
    }
}

fn of_service(service: &Service) -> Claims {
    let spec = service.spec();
    let mut claims: Claims = spec.external_ips().iter().map(|ip| format!("external IP {ip}")).collect();

    match spec.type_() {
        "ExternalName" => {
            claims.insert(format!("external name {}", spec.external_name()));
        }
        "LoadBalancer" => {
            claims.insert(format!("load balancer {}", spec.load_balancer_ip()));
            let requests = meta::annotations(service.as_value()).filter(|(key, _)| is_load_balancer_annotation(key));
            claims.extend(requests.map(|(key, value)| format!("{key}={value}")));
        }
        // Without external IPs the Service has no claim, so its selector and ports do not matter.
        _ if claims.is_empty() => return claims,
        _ => {}
    }

    claims.insert(format!("selector {}", Value::Object(spec.selector().clone())));
    for port in spec.ports() {
        claims.insert(format!("port {}/{} to {}", port.port(), port.protocol(), port.target_port()));
    }
    claims
}

fn of_ingress(view: &View, ingress: &Ingress) -> Claims {
    let urls = meta::annotations(ingress.as_value()).filter(|(key, _)| key.ends_with("/auth-url"));
    let mut claims: Claims = urls.map(|(key, url)| format!("{key}={url}")).collect();

    let middlewares =
        meta::annotations(ingress.as_value()).filter(|(key, _)| key.to_lowercase().ends_with("/router.middlewares"));
    claims.extend(middlewares.flat_map(|(_, list)| list.split(',')).map(|name| format!("middleware {}", name.trim())));

    let spec = ingress.spec();
    let paths = spec.rules().iter().flat_map(|rule| rule.http().paths());
    for backend in paths.map(|path| path.backend()).chain(spec.default_backend_opt()) {
        let backend = backend.service();
        if chooses_external_port(view, ingress.metadata().namespace(), backend) {
            claims.insert(format!("backend {}:{}", backend.name(), backend.port().number()));
        }
    }
    claims
}

/// Returns whether the backend is an ExternalName Service with a port number that the Service does not list. An Ingress
/// can reach any port of the external host that way.
fn chooses_external_port(view: &View, namespace: &str, backend: &IngressServiceBackend) -> bool {
    let Some(number) = backend.port().number_opt() else { return false };
    let Some(record) = view.get(&object::key(&SERVICE, namespace, backend.name())) else { return false };

    let service = Service::from(object::decode(record));
    service.spec().type_() == "ExternalName" && service.spec().ports().iter().all(|port| port.port() != number)
}

fn of_gateway(spec: &Value) -> Claims {
    let fields = ["gatewayClassName", "addresses", "infrastructure", "allowedListeners"]
        .map(|field| format!("{field} {}", spec[field]));
    let listeners = spec["listeners"].as_array().into_iter().flatten();
    listeners.map(|listener| format!("port {} {}", listener["protocol"], listener["port"])).chain(fields).collect()
}

fn of_middleware(spec: &Value) -> Claims {
    let links = spec["chain"]["middlewares"].as_array().into_iter().flatten();
    let servers = spec["forwardAuth"].get("address").into_iter().chain(spec["errors"].get("service"));
    links.chain(servers).map(Value::to_string).collect()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn address_request_is_a_claim() {
        let claims = |key: &str, address: &str| {
            let service =
                json!({ "metadata": { "annotations": { key: address } }, "spec": { "type": "LoadBalancer" } });
            of_service(Service::of(&service))
        };

        for key in [
            "metallb.io/loadBalancerIPs",
            "kube-vip.io/loadbalancerIPs",
            "lbipam.cilium.io/ips",
            "io.cilium/lb-ipam-ips",
        ] {
            assert_ne!(claims(key, "10.0.0.1"), claims(key, "10.0.0.2"), "{key}");
        }
        assert_eq!(claims("example.com/note", "10.0.0.1"), claims("example.com/note", "10.0.0.2"));
    }
}
