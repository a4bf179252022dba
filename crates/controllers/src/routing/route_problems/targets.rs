//! Reads which Services a route leads to. It uses the object, because a rejected route has no translation.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::ingress::INGRESS;
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressBackend};
use ingress_core::gateway::GROUP;
use ingress_core::{Name, Port};

pub(crate) use super::backends::is_port;
use super::{Problem, gateways};
use crate::View;

/// The reasons that concern one of a route's backends or paths, without saying which.
const PARTIAL: [&str; 5] = ["InvalidBackend", "InvalidPath", "BackendNotFound", "RefNotPermitted", "InvalidKind"];

/// Returns the Services whose clients notice a route's problem.
pub fn affected_services(route: &Value, problem: &Problem) -> BTreeSet<Name> {
    let mut services: BTreeSet<Name> = backends(route).into_iter().map(|(service, _)| service).collect();

    match &problem.service {
        // Any other Service is the authentication server, which every backend needs.
        Some(broken) if services.contains(broken) => services.retain(|service| service == broken),
        None if services.len() > 1 && PARTIAL.contains(&problem.reason.as_str()) => services.clear(),
        _ => {}
    }

    // A tenant must not be able to mark another tenant's workload as down.
    services.retain(|service| service.namespace == meta::namespace(route));
    services
}

/// Returns the ports of each Service that the routes of its namespace use.
pub(crate) fn routed_ports(view: &dyn View) -> BTreeMap<Name, BTreeSet<Port>> {
    let gateway_kinds = view.catalog().stored().filter(|kind| kind.group() == GROUP);
    let routes = [&INGRESS].into_iter().chain(gateway_kinds).flat_map(|kind| view.list(kind, ""));

    let mut ports: BTreeMap<Name, BTreeSet<Port>> = BTreeMap::new();
    for route in routes {
        for (service, port) in backends(&route) {
            if service.namespace == meta::namespace(&route) {
                ports.entry(service).or_default().insert(port);
            }
        }
    }
    ports
}

fn backends(route: &Value) -> Vec<(Name, Port)> {
    if meta::kind(route) != INGRESS.kind() {
        return gateways::backends(route);
    }

    let target = |backend: &IngressBackend| {
        let service = backend.service_opt()?;
        let port = match service.port().name() {
            "" => Port::Number(u16::try_from(service.port().number()).ok()?),
            name => Port::Name(name.to_owned()),
        };
        Some((Name::new(meta::namespace(route), service.name()), port))
    };

    let spec = Ingress::of(route).spec();
    let paths = spec.rules().iter().flat_map(|rule| rule.http().paths());
    paths.map(|path| path.backend()).chain([spec.default_backend()]).filter_map(target).collect()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn problem_affects_only_the_services_that_it_cuts_off() {
        let backends = json!([
            { "name": "a", "port": 80 }, { "name": "b", "port": 80 },
            { "name": "c", "port": 80, "weight": 0 }, { "name": "d", "port": 80, "namespace": "other" },
        ]);
        let route = json!({ "metadata": { "namespace": "shop" }, "spec": { "rules": [{ "backendRefs": backends }] } });

        for (reason, service, expected) in [
            ("GatewayNotFound", None, "ab"),
            ("BackendNotFound", None, ""),
            ("ServicePortNotFound", Some("b"), "b"),
            ("ServiceNotFound", Some("login"), "ab"),
        ] {
            let service = service.map(|name| Name::new("shop", name));
            let affected = affected_services(&route, &Problem { service, ..Problem::new(reason, String::new()) });
            assert_eq!(affected.into_iter().map(|service| service.name).collect::<String>(), expected, "{reason}");
        }
    }
}
