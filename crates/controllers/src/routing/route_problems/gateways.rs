//! Finds the problems of Gateways and their routes: the conditions that Mesh has set to false, and missing parents,
//! for which no controller sets a condition. These are custom resources, so they have no typed views.

use api::kinds::read::{at, items, text};
use api::meta;
use api_json::Value;
use api_views::Condition;
use ingress_core::gateway::{CONTROLLER, GROUP, GatewayObjects, class_of, parent_of};
use ingress_core::{Name, Port};

use super::{Problem, Reporting};

pub(super) fn check(objects: &dyn GatewayObjects, plural: &str, object: &Value) -> Vec<Problem> {
    match plural {
        "gateways" => check_gateway(objects, object),
        "listenersets" => check_set(objects, object),
        "backendtlspolicies" => own_conditions(object, "/status/ancestors", "/ancestorRef"),
        _ if plural.ends_with("routes") => check_route(objects, object),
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
        Some(controller) if controller == CONTROLLER => check_listeners(gateway, "the Gateway"),
        Some(_) => Vec::new(),
    }
}

fn check_set(objects: &dyn GatewayObjects, set: &Value) -> Vec<Problem> {
    let Some(parent) = parent_of(set) else { return Vec::new() };

    match objects.get("gateways", &parent) {
        None => vec![missing_parent("Gateway", &parent)],
        Some(gateway) if controller_of(objects, &gateway).is_some_and(|controller| controller == CONTROLLER) => {
            check_listeners(set, "the ListenerSet")
        }
        Some(_) => Vec::new(),
    }
}

fn check_listeners(owner: &Value, subject: &str) -> Vec<Problem> {
    let listeners = items(owner, "/status/listeners").iter();
    let mut problems: Vec<Problem> = listeners
        .filter_map(|listener| false_condition(listener, &format!("listener {}", text(listener, "/name"))))
        .collect();

    // The owner's conditions mostly summarize those of its listeners.
    if problems.is_empty() {
        problems.extend(false_condition(&owner["status"], subject));
    }
    problems
}

fn check_route(objects: &dyn GatewayObjects, route: &Value) -> Vec<Problem> {
    let parents =
        items(route, "/spec/parentRefs").iter().filter(|parent| ["", GROUP].contains(&text(parent, "/group")));
    let mut problems: Vec<Problem> = parents.filter_map(|parent| check_parent(objects, route, parent)).collect();

    problems.extend(own_conditions(route, "/status/parents", "/parentRef"));
    problems
}

/// Returns the conditions that Mesh has set to false in a list of statuses, each of which has a `reference`.
fn own_conditions(object: &Value, list: &str, reference: &str) -> Vec<Problem> {
    let own = items(object, list).iter().filter(|status| text(status, "/controllerName") == CONTROLLER);

    own.filter_map(|status| {
        let parent = at(status, reference).unwrap_or(&Value::Null);
        false_condition(status, &format!("{} {}", kind_of(parent), text(parent, "/name")))
    })
    .collect()
}

fn kind_of(parent: &Value) -> &str {
    parent["kind"].as_str().unwrap_or("Gateway")
}

fn check_parent(objects: &dyn GatewayObjects, route: &Value, parent: &Value) -> Option<Problem> {
    let name = Name::new(parent["namespace"].as_str().unwrap_or(meta::namespace(route)), text(parent, "/name"));

    match kind_of(parent) {
        "Gateway" => match objects.get("gateways", &name) {
            Some(gateway) => controller_of(objects, &gateway).is_none().then(|| missing_class(&gateway)),
            None => Some(missing_parent("Gateway", &name)),
        },
        "ListenerSet" => objects.get("listenersets", &name).is_none().then(|| missing_parent("ListenerSet", &name)),
        _ => None,
    }
}

fn missing_parent(kind: &str, Name { namespace, name }: &Name) -> Problem {
    let message = format!("{kind} {namespace}/{name} does not exist; create it, or correct the reference to it");
    Problem::new("GatewayNotFound", message)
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
        let set = |gateway: &str| json!({ "spec": { "parentRef": { "name": gateway } }, "status": { "conditions": conditions } });
        let policy = |controller: &str| json!({ "status": { "ancestors": [{ "controllerName": controller, "conditions": conditions }] } });

        for (plural, object, expected) in [
            ("httproutes", route("mesh", ""), ""),
            ("httproutes", route("mesh", CONTROLLER), "RefNotPermitted"),
            ("httproutes", route("other", "other"), ""),
            ("httproutes", route("none", ""), "GatewayNotFound"),
            ("httproutes", route("cilium", ""), "NoController"),
            ("tcproutes", route("mesh", CONTROLLER), "RefNotPermitted"),
            ("listenersets", set("mesh"), "RefNotPermitted"),
            ("listenersets", set("other"), ""),
            ("listenersets", set("none"), "GatewayNotFound"),
            ("backendtlspolicies", policy(CONTROLLER), "RefNotPermitted"),
            ("backendtlspolicies", policy("other"), ""),
            ("gateways", gateway("mesh"), "RefNotPermitted"),
            ("gateways", gateway("other"), ""),
            ("gateways", gateway("cilium"), "NoController"),
        ] {
            let reasons: String = check(&Objects, plural, &object).into_iter().map(|problem| problem.reason).collect();
            assert_eq!(reasons, expected, "{object}");
        }
    }
}
