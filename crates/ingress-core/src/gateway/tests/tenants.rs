//! Tests routes that cannot be served, and namespaces that compete for hosts through Gateways.

use super::*;
use crate::claims::Sharing;
use crate::registry::Registry;
use crate::table::tests::outcome;

/// A Gateway in `infra` that accepts routes of all namespaces. Each namespace has a Service of its own name.
fn shared(hostname: &str) -> Objects {
    let open = json!({ "hostname": hostname, "allowedRoutes": { "namespaces": { "from": "All" } } });
    let objects = world(json!([listener("one", open)]));
    ["a", "b", "infra"].into_iter().fold(objects, |objects, name| objects.with("services", name, name, json!({})))
}

fn with_route(objects: Objects, namespace: &str, hosts: &[&str], path: &str) -> Objects {
    let parent = json!({ "name": "gw", "namespace": "infra" });
    let mut route = route(parent, json!(hosts), json!([{ "name": namespace, "port": 80 }]));
    route["spec"]["rules"][0]["matches"][0]["path"]["value"] = path.into();
    objects.with("httproutes", namespace, namespace, route)
}

fn ingress(namespace: &str, host: &str) -> (Key, Option<Source>) {
    let paths = json!([{ "path": "/ingress", "backend": { "service": { "name": "ingress" } } }]);
    let spec = json!({ "rules": [{ "host": host, "http": { "paths": paths } }] });
    let source = crate::ingress::read(&json!({ "metadata": { "namespace": namespace }, "spec": spec })).source;
    (Key { plural: "ingresses", name: Name::new(namespace, "web") }, Some(source))
}

/// Writes an optional Ingress, the objects in their order, and another optional Ingress.
pub(super) fn serve(
    before: Option<(&str, &str)>,
    objects: &Objects,
    after: Option<(&str, &str)>,
) -> (Table, Evaluation) {
    let mut gateway_evaluator = GatewayEvaluator::default();
    let mut registry = Registry::default();
    gateway_evaluator.update(objects, objects.keys());
    registry.set_policy(Sharing::default(), true);
    let [before, after] = [before, after].map(|one| one.map(|(namespace, host)| ingress(namespace, host)));
    let own = objects.keys().into_iter().map(|key| (key.clone(), gateway_evaluator.source(&key)));
    for ((key, source), revision) in before.into_iter().chain(own).chain(after).zip(1..) {
        registry.set(key, source, revision);
    }
    let mut sources = Vec::new();
    for key in registry.resolve() {
        let Some((source, rejection)) = registry.allowed(&key) else { continue };
        gateway_evaluator.findings.rejections.insert(key, rejection);
        sources.push(source);
    }
    (Table::new(sources.iter().map(|source| ("", source))), evaluation(&gateway_evaluator, objects))
}

#[test]
fn a_listener_shares_its_hosts_with_the_routes_that_it_accepts() {
    // Columns: the listener's host, the hosts of a's route for /, the hosts of b's later route for /b, and the backend
    // that serves x.apps.test/b.
    for (hostname, first, second, expect) in [
        ("", &["x.apps.test"][..], &["x.apps.test"][..], "a"),
        ("*.apps.test", &["x.apps.test"], &["x.apps.test"], "a"),
        ("*.apps.test", &["y.apps.test"], &["x.apps.test"], "b"),
        ("x.apps.test", &["x.apps.test"], &["x.apps.test"], "b"),
        ("*.apps.test", &[], &[], "b"),
    ] {
        let objects = with_route(with_route(shared(hostname), "a", first, "/"), "b", second, "/b");
        let (table, evaluated) = serve(None, &objects, None);
        assert_eq!(outcome(&table, "x.apps.test/b"), expect, "{hostname} {first:?} {second:?}");
        let accepted = if expect == "b" { "Accepted=True/Accepted" } else { "Accepted=False/HostnameConflict" };
        assert_eq!(conditions(&status(&evaluated, "httproutes", "b")["parents"][0])[0], accepted);
    }
}

#[test]
fn ingresses_and_gateways_compete_for_the_same_hosts() {
    let objects = with_route(shared("x.apps.test"), "a", &[], "/");
    let (table, _) = serve(None, &objects, Some(("b", "x.apps.test")));
    assert_eq!(outcome(&table, "x.apps.test/ingress"), "a");

    let (table, evaluated) = serve(Some(("b", "x.apps.test")), &objects, None);
    assert_eq!([outcome(&table, "x.apps.test/ingress"), outcome(&table, "x.apps.test/")], ["ingress", "404"]);
    let listener = conditions(&status(&evaluated, "gateways", "gw")["listeners"][0]);
    assert!(listener.contains(&"Conflicted=True/HostnameConflict".to_owned()), "{listener:?}");

    // A Gateway's owner does not share the hosts of its other objects.
    let objects = with_route(shared(""), "b", &["x.apps.test"], "/");
    assert_eq!(outcome(&serve(Some(("infra", "x.apps.test")), &objects, None).0, "x.apps.test/"), "404");
}

const TOKEN: &str = "/.well-known/acme-challenge/token";

/// Adds the route that cert-manager creates for a Certificate in `namespace`.
fn with_solver(objects: Objects, namespace: &str, path: &str) -> Objects {
    let parent = json!({ "name": "gw", "namespace": "infra" });
    let mut route = route(parent, json!(["x.apps.test"]), json!([{ "name": namespace, "port": 80 }]));
    route["spec"]["rules"][0]["matches"][0]["path"] = json!({ "type": "Exact", "value": path });
    objects.with("httproutes", namespace, "solver", route)
}

#[test]
fn the_owner_of_a_gateway_may_answer_challenges_for_its_routes() {
    for hostname in ["", "*.apps.test"] {
        for (namespace, path, expect) in
            [("infra", TOKEN, "infra"), ("a", TOKEN, "a"), ("b", TOKEN, "a"), ("infra", "/login", "a")]
        {
            let objects = with_solver(with_route(shared(hostname), "a", &["x.apps.test"], "/"), namespace, path);
            let (table, evaluated) = serve(None, &objects, None);
            assert_eq!(outcome(&table, &format!("x.apps.test{path}")), expect, "{hostname} {namespace} {path}");

            let accepted = &status(&evaluated, "httproutes", "solver")["parents"][0]["conditions"][0];
            assert_eq!(accepted["status"] == "True", expect == namespace, "{accepted}");
        }
    }

    // The host of an Ingress has nothing to do with the Gateway.
    let (table, _) = serve(Some(("a", "x.apps.test")), &with_solver(shared(""), "infra", TOKEN), None);
    assert_eq!(outcome(&table, &format!("x.apps.test{TOKEN}")), "404");
}

#[test]
fn a_pending_challenge_does_not_reserve_its_host() {
    for (namespace, expect) in [("infra", "infra"), ("b", "a")] {
        let objects = with_route(with_solver(shared("*.apps.test"), namespace, TOKEN), "a", &["x.apps.test"], "/");
        let (table, _) = serve(None, &objects, None);

        assert_eq!(outcome(&table, "x.apps.test/"), "a");
        assert_eq!(outcome(&table, &format!("x.apps.test{TOKEN}")), expect);
    }
}

#[test]
fn a_rule_that_cannot_be_served_does_not_fall_through() {
    let prefix = json!({ "value": "/admin" });
    let backend = json!([{ "name": "a", "port": 80 }]);
    let regex = |value: &str| json!({ "type": "RegularExpression", "value": value });
    for (rule, expect) in [
        (json!({ "matches": [{ "path": prefix }], "filters": [{ "type": "ExternalAuth" }] }), "500"),
        (json!({ "matches": [{ "path": regex("/admin/[z-a].*") }] }), "503"),
    ] {
        let mut protected = route(json!({ "name": "gw", "namespace": "infra" }), json!([]), json!([]));
        protected["spec"]["rules"] = json!([rule]);
        protected["spec"]["rules"][0]["backendRefs"] = backend.clone();
        let mut public = route(json!({ "name": "gw" }), json!([]), json!([{ "name": "infra", "port": 80 }]));
        public["spec"]["rules"][0]["matches"][0]["path"] = regex("/([a-z]+/?)*");
        let objects = shared("").with("httproutes", "infra", "public", public).with("httproutes", "a", "a", protected);
        let (table, evaluated) = serve(None, &objects, None);
        assert_eq!([outcome(&table, "a.test/admin/x"), outcome(&table, "a.test/x")], [expect, "infra"]);
        assert_eq!(
            conditions(&status(&evaluated, "httproutes", "a")["parents"][0])[0],
            "Accepted=False/UnsupportedValue"
        );
    }
}

#[test]
fn unserved_listener_does_not_fall_through_to_a_wider_one() {
    let https = |host: &str, secret: &str| json!({ "protocol": "HTTPS", "hostname": host, "tls": { "certificateRefs": [{ "name": secret }] } });
    let objects = world(json!([listener("wide", https("", "tls")), listener("own", https("a.test", "missing"))]));
    let to_wide = route(json!({ "name": "gw", "sectionName": "wide" }), json!([]), json!([{ "name": "v1" }]));
    let (table, _) = serve(None, &objects.with("httproutes", "infra", "r", to_wide), None);
    assert_eq!([outcome(&table, "a.test/"), outcome(&table, "b.test/")], ["404", "v1"]);
}
