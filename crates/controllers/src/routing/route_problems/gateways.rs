//! Finds the problems of Gateways and their routes: the conditions that Mesh has set to false, and missing parents,
//! for which no controller sets a condition. These are custom resources, so they have no typed views.

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;
use api_views::Condition;
use ingress_core::gateway::{CONTROLLER, GROUP, GatewayObjects, PLURALS, class_of};
use ingress_core::{Name, Port};

use super::{Problem, Reporting};

pub(super) fn check(objects: &dyn GatewayObjects, plural: &str, object: &Value) -> Vec<Problem> {
    match plural {
        "gateways" => check_gateway(objects, object),
        _ if plural.ends_with("routes") => check_route(objects, plural, object),
        _ => Vec::new(),
    }
}

/// Returns the Service ports that get a share of a route's requests.
pub(super) fn backends(route: &Value) -> Vec<(Name, Port)> {
    let target = |backend: &Value| {
        let namespace = backend["namespace"].as_str().unwrap_or(meta::namespace(route));
        let port = u16::try_from(backend["port"].as_i64()?).ok()?;
        Some((Name::new(namespace, text(backend, "/name")), Port::Number(port)))
    };

    let backends = items(route, "/spec/rules").iter().flat_map(|rule| items(rule, "/backendRefs"));
    let services = backends.filter(|backend| ["", "Service"].contains(&text(backend, "/kind")));
    services.filter(|backend| backend["weight"].as_i64() != Some(0)).filter_map(target).collect()
}

fn check_gateway(objects: &dyn GatewayObjects, gateway: &Value) -> Vec<Problem> {
    match controller_of(objects, gateway) {
        None => vec![missing_class(gateway)],
        Some(controller) if controller == CONTROLLER => {
            let listeners = items(gateway, "/status/listeners").iter();
            let mut problems: Vec<Problem> = listeners
                .filter_map(|listener| false_condition(listener, &format!("listener {}", text(listener, "/name"))))
                .collect();

            // The Gateway's conditions only summarize those of its listeners.
            if problems.is_empty() {
                problems.extend(false_condition(&gateway["status"], "the Gateway"));
            }
            problems
        }
        Some(_) => Vec::new(),
    }
}

fn check_route(objects: &dyn GatewayObjects, plural: &str, route: &Value) -> Vec<Problem> {
    let parents = items(route, "/spec/parentRefs").iter().filter(|parent| {
        ["", GROUP].contains(&text(parent, "/group")) && ["", "Gateway"].contains(&text(parent, "/kind"))
    });
    let mut problems: Vec<Problem> =
        parents.filter_map(|parent| check_parent(objects, plural, route, parent)).collect();

    for status in items(route, "/status/parents") {
        if text(status, "/controllerName") == CONTROLLER {
            problems.extend(false_condition(status, &format!("Gateway {}", text(status, "/parentRef/name"))));
        }
    }
    problems
}

fn check_parent(objects: &dyn GatewayObjects, plural: &str, route: &Value, parent: &Value) -> Option<Problem> {
    let namespace = parent["namespace"].as_str().unwrap_or(meta::namespace(route));
    let name = text(parent, "/name");

    let Some(gateway) = objects.get("gateways", &Name::new(namespace, name)) else {
        let message = format!("Gateway {namespace}/{name} does not exist; create it, or correct spec.parentRefs");
        return Some(Problem::new("GatewayNotFound", message));
    };

    match controller_of(objects, &gateway) {
        None => Some(missing_class(&gateway)),
        Some(controller) if controller == CONTROLLER && !PLURALS.contains(&plural) => {
            let message = format!("Mesh does not serve {plural}; use a Service of type LoadBalancer");
            Some(Problem::new("UnsupportedKind", message))
        }
        Some(_) => None,
    }
}

/// Returns the controller of a Gateway's class, or `None` if the class does not exist.
fn controller_of(objects: &dyn GatewayObjects, gateway: &Value) -> Option<String> {
    let class = objects.get("gatewayclasses", &class_of(gateway))?;
    Some(text(&class, "/spec/controllerName").to_owned())
}

fn missing_class(gateway: &Value) -> Problem {
    let message = format!(
        "GatewayClass {:?} of Gateway {} does not exist; install its controller, or choose one of Mesh's classes",
        class_of(gateway).name,
        meta::name(gateway)
    );
    Problem::new("NoController", message)
}

/// Returns the most fundamental condition of a status that is false.
fn false_condition(status: &Value, subject: &str) -> Option<Problem> {
    let conditions = Condition::of_slice(items(status, "/conditions"));
    let condition = ["Accepted", "ResolvedRefs", "Programmed"].into_iter().find_map(|kind| {
        conditions.iter().find(|condition| condition.type_() == kind && condition.status() == "False")
    })?;

    let detail = if condition.message().is_empty() { condition.reason() } else { condition.message() };
    let message = format!("condition {} is false for {subject}: {detail}", condition.type_());

    // A new Gateway waits for its address.
    let reporting = if condition.type_() == "Programmed" { Reporting::IfLasting } else { Reporting::Immediate };
    Some(Problem::new(condition.reason(), message).reported(reporting))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_json::json;

    use super::*;

    /// Every Gateway except `none` exists, and has the class of its own name.
    struct Objects;

    impl GatewayObjects for Objects {
        fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>> {
            let spec = match (plural, name.name.as_str()) {
                ("gateways", class) if class != "none" => json!({ "gatewayClassName": class }),
                (_, "mesh") => json!({ "controllerName": CONTROLLER }),
                (_, "other") => json!({ "controllerName": "other" }),
                _ => return None,
            };
            Some(Arc::new(json!({ "spec": spec })))
        }

        fn grants(&self, _: &str) -> Vec<Arc<Value>> {
            Vec::new()
        }
    }

    #[test]
    fn reports_own_conditions_and_missing_parents() {
        let conditions = json!([
            { "type": "Conflicted", "status": "False", "reason": "NoConflicts" },
            { "type": "ResolvedRefs", "status": "False", "reason": "RefNotPermitted" },
        ]);
        let route = |gateway: &str, controller: &str| {
            let status = json!({ "parents": [{ "controllerName": controller, "conditions": conditions }] });
            json!({ "spec": { "parentRefs": [{ "name": gateway }] }, "status": status })
        };
        let gateway = |class: &str| json!({ "spec": { "gatewayClassName": class }, "status": { "listeners": [{ "conditions": conditions }] } });

        for (plural, object, expected) in [
            ("httproutes", route("mesh", ""), ""),
            ("httproutes", route("mesh", CONTROLLER), "RefNotPermitted"),
            ("httproutes", route("other", "other"), ""),
            ("httproutes", route("none", ""), "GatewayNotFound"),
            ("httproutes", route("cilium", ""), "NoController"),
            ("tcproutes", route("mesh", ""), "UnsupportedKind"),
            ("gateways", gateway("mesh"), "RefNotPermitted"),
            ("gateways", gateway("other"), ""),
            ("gateways", gateway("cilium"), "NoController"),
        ] {
            let reasons: String = check(&Objects, plural, &object).into_iter().map(|problem| problem.reason).collect();
            assert_eq!(reasons, expected, "{object}");
        }
    }
}
