//! Tests ListenerSets.

use super::tenants::serve;
use super::*;
use crate::table::tests::outcome;

fn gateway(from: &str) -> Objects {
    let namespaces = json!({ "from": from, "selector": { "matchLabels": { "team": "a" } } });
    world(json!([listener("own", json!({ "hostname": "own.test" }))]))
        .with_gateway_field("allowedListeners", json!({ "namespaces": namespaces }))
}

/// Adds a ListenerSet, a route and a Service, which are all named after their namespace.
fn with_set(objects: Objects, namespace: &str, year: u16, host: &str) -> Objects {
    let listeners = [listener("web", json!({ "hostname": host }))];
    let set = json!({
        "metadata": { "creationTimestamp": format!("{year}-01-01T00:00:00Z") },
        "spec": { "parentRef": { "name": "gw", "namespace": "infra" }, "listeners": listeners },
    });
    let parent = json!({ "kind": "ListenerSet", "name": namespace });

    objects.with("listenersets", namespace, namespace, set).with("services", namespace, namespace, json!({})).with(
        "httproutes",
        namespace,
        namespace,
        route(parent, json!([]), json!([{ "name": namespace, "port": 80 }])),
    )
}

#[test]
fn a_gateway_chooses_the_namespaces_of_its_sets() {
    for (from, namespace, is_allowed) in [
        ("", "infra", false),
        ("None", "infra", false),
        ("Same", "infra", true),
        ("Same", "apps", false),
        ("Selector", "apps", true),
        ("Selector", "other", false),
        ("All", "other", true),
    ] {
        let objects = with_set(gateway(from), namespace, 2026, "a.test");
        let (table, evaluated) = serve(None, &objects, None);

        let accepted = if is_allowed { "Accepted=True/Accepted" } else { "Accepted=False/NotAllowed" };
        assert_eq!(conditions(&status(&evaluated, "listenersets", namespace))[0], accepted, "{from} {namespace}");
        assert_eq!(status(&evaluated, "gateways", "gw")["attachedListenerSets"], u64::from(is_allowed));
        assert_eq!(outcome(&table, "a.test/"), if is_allowed { namespace } else { "404" });
        check_incremental(&objects);
    }
}

#[test]
fn a_listener_never_displaces_that_of_the_gateway_or_of_an_older_set() {
    let mut objects = gateway("All");
    for (namespace, year, host) in [("late", 2026, "a.test"), ("older", 2025, "a.test"), ("rival", 2024, "own.test")] {
        objects = with_set(objects, namespace, year, host);
    }
    let (table, evaluated) = serve(None, &objects, None);

    assert_eq!([outcome(&table, "a.test/"), outcome(&table, "own.test/")], ["older", "404"]);
    for loser in ["late", "rival"] {
        let listener = conditions(&status(&evaluated, "listenersets", loser)["listeners"][0]);
        assert!(listener.contains(&"Conflicted=True/HostnameConflict".to_owned()), "{listener:?}");
    }
    assert_eq!(conditions(&status(&evaluated, "gateways", "gw"))[0], "Accepted=True/Accepted");
    check_incremental(&objects);
}

#[test]
fn a_listener_that_loses_its_port_leaves_the_others_of_its_set_alone() {
    let listeners = [listener("web", json!({ "hostname": "a.test" })), listener("tcp", json!({ "protocol": "TCP" }))];
    let set = json!({ "spec": { "parentRef": { "name": "gw" }, "listeners": listeners } });
    let set = status(&evaluate(&gateway("Same").with("listenersets", "infra", "set", set)), "listenersets", "set");

    let accepted = [0, 1].map(|index| conditions(&set["listeners"][index]).remove(0));
    assert_eq!(accepted, ["Accepted=True/Accepted", "Accepted=False/ProtocolConflict"]);
}

#[test]
fn a_set_cannot_take_the_host_of_another_namespace() {
    let objects = with_set(gateway("All"), "apps", 2026, "a.test");
    let (table, evaluated) = serve(Some(("other", "a.test")), &objects, None);

    assert_eq!([outcome(&table, "a.test/ingress"), outcome(&table, "a.test/")], ["ingress", "404"]);
    assert_eq!(conditions(&status(&evaluated, "listenersets", "apps"))[0], "Accepted=False/ListenersNotValid");
}

#[test]
fn a_route_of_the_gateway_does_not_attach_to_its_sets() {
    let route = route(json!({ "name": "gw" }), json!([]), json!([{ "name": "v1", "port": 80 }]));
    let objects = with_set(gateway("Same"), "infra", 2026, "a.test").without("httproutes", "infra");
    let (table, _) = serve(None, &objects.with("httproutes", "infra", "own", route), None);

    assert_eq!([outcome(&table, "own.test/"), outcome(&table, "a.test/")], ["v1", "404"]);
}

#[test]
fn a_set_that_would_exceed_the_limit_of_listeners_is_rejected() {
    // The Gateway has one listener itself.
    for (count, expected) in [(999, "Accepted=True/Accepted"), (1000, "Accepted=False/TooManyListeners")] {
        let for_host = |index| listener("web", json!({ "hostname": format!("h{index}.test") }));
        let listeners: Vec<Value> = (0..count).map(for_host).collect();
        let set = json!({ "spec": { "parentRef": { "name": "gw" }, "listeners": listeners } });

        let evaluated = evaluate(&gateway("Same").with("listenersets", "infra", "set", set));
        assert_eq!(conditions(&status(&evaluated, "listenersets", "set"))[0], expected);
    }
}
