//! Tests the conditions and routes produced from JSON objects, covering what the upstream conformance tests require.

use std::collections::BTreeMap;

use api::kinds::read::text;

use super::*;
use crate::Table;
use crate::ingress_address::IngressAddress;
use crate::source::Source;
use crate::table::RouteRequest;

mod dedicated;
mod forwards;
mod listener_sets;
mod tenants;
mod tls;

/// Objects by plural, namespace and name.
#[derive(Default)]
struct Objects(Vec<(&'static str, Arc<Value>)>);

impl Objects {
    fn with(mut self, plural: &'static str, namespace: &str, name: &str, mut object: Value) -> Self {
        let kind = match plural {
            "httproutes" => "HTTPRoute",
            "grpcroutes" => "GRPCRoute",
            "tlsroutes" => "TLSRoute",
            "tcproutes" => "TCPRoute",
            "udproutes" => "UDPRoute",
            _ => "",
        };
        object["kind"] = kind.into();
        object["metadata"]["namespace"] = namespace.into();
        object["metadata"]["name"] = name.into();
        object["metadata"]["generation"] = 3.into();
        self.0.push((plural, Arc::new(object)));
        self
    }

    fn without(mut self, plural: &str, name: &str) -> Self {
        self.0.retain(|(of, object)| *of != plural || meta::name(object) != name);
        self
    }

    /// Sets a field in the spec of the Gateway that [`world`] creates.
    fn with_gateway_field(self, field: &str, value: Value) -> Self {
        let mut gateway = Value::clone(&self.get("gateways", &Name::new("infra", "gw")).unwrap());
        gateway["spec"][field] = value;
        self.without("gateways", "gw").with("gateways", "infra", "gw", gateway)
    }

    fn keys(&self) -> Vec<Key> {
        let key = |(plural, object): &(&str, Arc<Value>)| Key::new(plural, meta::namespace(object), meta::name(object));
        self.0.iter().filter_map(key).collect()
    }

    fn ingress_addresses(&self) -> Vec<IngressAddress> {
        let taken = self.0.iter().filter(|(plural, _)| *plural == "taken");
        let taken =
            taken.filter_map(|(_, one)| Some((one["port"].as_u64()?.try_into().ok()?, Name::new("d", "nginx"))));
        vec![IngressAddress { ip: "192.0.2.1".into(), taken: taken.collect() }]
    }
}

impl GatewayObjects for Objects {
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>> {
        let is = |object: &Value| Name::new(meta::namespace(object), meta::name(object)) == *name;
        self.0.iter().find(|(of, object)| *of == plural && is(object)).map(|(_, object)| object.clone())
    }
    fn grants(&self, namespace: &str) -> Vec<Arc<Value>> {
        let all = self.0.iter().filter(|(of, one)| *of == "referencegrants" && meta::namespace(one) == namespace);
        all.map(|(_, object)| object.clone()).collect()
    }
}

/// The result of evaluating all objects.
struct Evaluation {
    statuses: Vec<(&'static str, DesiredStatus)>,
    sources: BTreeMap<Key, Source>,
}

fn evaluate(objects: &Objects) -> Evaluation {
    let mut evaluator = GatewayEvaluator::default();
    evaluator.update(objects, objects.keys());
    evaluation(&evaluator, objects)
}

fn evaluation(evaluator: &GatewayEvaluator, objects: &Objects) -> Evaluation {
    let addresses = objects.ingress_addresses();
    let statuses = objects
        .0
        .iter()
        .filter_map(|(plural, one)| Some((*plural, evaluator.desired_status(plural, one.clone(), &addresses)?)));
    let sources = objects.keys().into_iter().filter_map(|key| Some((key.clone(), evaluator.source(&key)?)));
    Evaluation { statuses: statuses.collect(), sources: sources.collect() }
}

/// Adds the objects one at a time and then removes them again, in both orders. After each step, the objects that the
/// evaluator reports as affected must be enough to bring the previous result up to that of a full evaluation.
fn check_incremental(all: &Objects) {
    type Results = BTreeMap<Key, (Option<Value>, Option<Source>)>;

    let result = |evaluator: &GatewayEvaluator, objects: &Objects, key: &Key| {
        let status = objects.get(key.plural, &key.name).and_then(|object| {
            Some(evaluator.desired_status(key.plural, object, &objects.ingress_addresses())?.status)
        });
        (status, evaluator.source(key))
    };

    for order in [all.0.clone(), all.0.iter().rev().cloned().collect()] {
        let order = Objects(order);
        let keys = order.keys();
        let mut evaluator = GatewayEvaluator::default();
        let mut known: Results = keys.iter().map(|key| (key.clone(), (None, None))).collect();

        for step in 1..=2 * keys.len() {
            let objects = Objects(order.0[step.saturating_sub(keys.len())..step.min(keys.len())].to_vec());
            let changed = &keys[(step - 1) % keys.len()];
            for key in evaluator.update(&objects, [changed.clone()]) {
                known.entry(key.clone()).and_modify(|known| *known = result(&evaluator, &objects, &key));
            }

            let mut full = GatewayEvaluator::default();
            full.update(&objects, objects.keys());
            for (key, known) in &known {
                assert_eq!(*known, result(&full, &objects, key), "{key:?} after a change to {changed:?}");
            }
        }
    }
}

fn world(listeners: Value) -> Objects {
    let pem = "LS0tLS1CRUdJTiBD";
    Objects::default()
        .with("gatewayclasses", "", "mesh", json!({ "spec": { "controllerName": CONTROLLER } }))
        .with("gateways", "infra", "gw", json!({ "spec": { "gatewayClassName": "mesh", "listeners": listeners } }))
        .with("services", "infra", "v1", json!({}))
        .with("services", "apps", "v2", json!({}))
        .with("secrets", "infra", "tls", json!({ "data": { "tls.crt": pem, "tls.key": pem } }))
        .with(
            "secrets",
            "infra",
            "bad",
            json!({ "data": { "tls.crt": "SGVsbG8gd29ybGQK", "tls.key": "SGVsbG8gd29ybGQK" } }),
        )
        .with("namespaces", "", "apps", json!({ "metadata": { "labels": { "team": "a" } } }))
}

fn route(parent: Value, hosts: Value, backends: Value) -> Value {
    let rules = json!([{ "matches": [{ "path": { "type": "PathPrefix", "value": "/" } }], "backendRefs": backends }]);
    json!({ "spec": { "parentRefs": [parent], "hostnames": hosts, "rules": rules } })
}

fn listener(name: &str, more: Value) -> Value {
    let mut listener = json!({ "name": name, "port": 80, "protocol": "HTTP" });
    more.as_object().into_iter().flatten().for_each(|(field, value)| listener[field.as_str()] = value.clone());
    listener
}

/// Conditions as `Type=Status/Reason`.
fn conditions(status: &Value) -> Vec<String> {
    let all = status["conditions"].as_array().into_iter().flatten();
    all.map(|one| format!("{}={}/{}", text(one, "/type"), text(one, "/status"), text(one, "/reason"))).collect()
}

fn status(evaluation: &Evaluation, plural: &str, name: &str) -> Value {
    let found = evaluation.statuses.iter().find(|(of, reported)| *of == plural && meta::name(&reported.object) == name);
    found.map(|(_, reported)| reported.status.clone()).unwrap_or_default()
}

#[test]
fn listeners_are_validated_individually() {
    let secret =
        |name: &str| json!({ "protocol": "HTTPS", "port": 443, "tls": { "certificateRefs": [{ "name": name }] } });
    let with = |mut one: Value, more: Value| {
        more.as_object().into_iter().flatten().for_each(|(field, value)| one[field.as_str()] = value.clone());
        one
    };
    for (more, accepted, resolved, kinds) in [
        (json!({}), "True/Accepted", "True/ResolvedRefs", 2),
        (json!({ "protocol": "SCTP" }), "False/UnsupportedProtocol", "True/ResolvedRefs", 0),
        (secret("tls"), "True/Accepted", "True/ResolvedRefs", 2),
        (secret("none"), "True/Accepted", "False/InvalidCertificateRef", 2),
        (secret("bad"), "True/Accepted", "False/InvalidCertificateRef", 2),
        (
            json!({ "protocol": "TLS", "tls": { "mode": "Terminate" } }),
            "True/Accepted",
            "False/InvalidCertificateRef",
            1,
        ),
        (
            json!({ "protocol": "HTTPS", "tls": { "mode": "Passthrough" } }),
            "False/UnsupportedValue",
            "True/ResolvedRefs",
            0,
        ),
        (json!({ "protocol": "TCP" }), "False/PortUnavailable", "True/ResolvedRefs", 1),
        (json!({ "protocol": "TLS", "tls": { "mode": "Passthrough" } }), "True/Accepted", "True/ResolvedRefs", 1),
        (json!({ "allowedRoutes": { "kinds": [{ "kind": "Odd" }] } }), "True/Accepted", "False/InvalidRouteKinds", 0),
        (
            json!({ "allowedRoutes": { "kinds": [{ "kind": "HTTPRoute" }, { "kind": "Odd" }] } }),
            "True/Accepted",
            "False/InvalidRouteKinds",
            1,
        ),
    ] {
        let evaluation = evaluate(&world(json!([with(listener("one", json!({})), more.clone())])));
        let actual = status(&evaluation, "gateways", "gw");
        let one = &actual["listeners"][0];
        let all = conditions(one);
        assert!(
            all.contains(&format!("Accepted={accepted}")) && all.contains(&format!("ResolvedRefs={resolved}")),
            "{more}: {all:?}"
        );
        assert_eq!(one["supportedKinds"].as_array().map(Vec::len), Some(kinds), "{more}");
        let programmed = accepted.starts_with("True") && resolved.starts_with("True");
        assert!(
            all.contains(&format!("Programmed={}", if programmed { "True/Programmed" } else { "False/Invalid" })),
            "{all:?}"
        );
    }
    let clash = json!([listener("a", json!({})), listener("b", json!({})), listener("c", json!({ "port": 81 }))]);
    let actual = status(&evaluate(&world(clash)), "gateways", "gw");
    assert!(conditions(&actual["listeners"][0]).contains(&"Conflicted=True/HostnameConflict".to_owned()));
    assert_eq!(conditions(&actual)[..2], ["Accepted=True/ListenersNotValid", "Programmed=True/Programmed"]);
    assert_eq!(actual["addresses"], json!([{ "type": "IPAddress", "value": "192.0.2.1" }]));
}

#[test]
fn gateway_with_parameters_is_rejected() {
    let infrastructure = json!({ "parametersRef": { "group": "x", "kind": "Y", "name": "z" } });
    let objects = world(json!([listener("one", json!({}))])).with_gateway_field("infrastructure", infrastructure);

    let actual = status(&evaluate(&objects), "gateways", "gw");
    assert_eq!(conditions(&actual)[..2], ["Accepted=False/InvalidParameters", "Programmed=False/Invalid"]);
}

#[test]
fn listener_reports_port_taken_by_service() {
    let two = || json!([listener("a", json!({})), listener("b", json!({ "port": 81 }))]);
    let programmed = |objects: &Objects| {
        let actual = status(&evaluate(objects), "gateways", "gw");
        let one = |status: &Value| conditions(status).into_iter().find(|one| one.starts_with("Programmed"));
        let addresses = actual["addresses"].as_array().map_or(0, Vec::len);
        (
            [&actual, &actual["listeners"][0], &actual["listeners"][1]].map(|one_of| one(one_of).unwrap_or_default()),
            addresses,
        )
    };
    let yes = "Programmed=True/Programmed".to_owned();
    let no = "Programmed=False/PortUnavailable".to_owned();
    let taken = |objects: Objects, port: u16| objects.with("taken", "", "", json!({ "port": port }));
    let one = taken(world(two()), 80);
    assert_eq!(programmed(&one), ([yes.clone(), no.clone(), yes], 1));
    assert_eq!(programmed(&taken(one, 81)), (["Programmed=False/AddressNotAssigned".into(), no.clone(), no], 0));
}

#[test]
fn routes_are_accepted_only_by_matching_listeners() {
    let selector = json!({ "namespaces": { "from": "Selector", "selector": { "matchLabels": { "team": "a" } } } });
    let listeners = || {
        json!([
            listener("own", json!({ "hostname": "*.own.test" })),
            listener("team", json!({ "hostname": "team.test", "allowedRoutes": selector.clone() })),
            listener(
                "tls",
                json!({ "protocol": "HTTPS", "port": 443, "tls": { "certificateRefs": [{ "name": "none" }] } })
            ),
        ])
    };
    let good = || json!([{ "name": "v1", "port": 80 }]);
    let to = |section: &str| json!({ "name": "gw", "namespace": "infra", "sectionName": section });
    for (namespace, parent, hosts, backends, accepted, resolved) in [
        ("infra", to("own"), json!([]), good(), "True/Accepted", "True/ResolvedRefs"),
        ("infra", to("own"), json!(["a.own.test"]), good(), "True/Accepted", "True/ResolvedRefs"),
        ("infra", to("own"), json!(["a.other.test"]), good(), "False/NoMatchingListenerHostname", "True/ResolvedRefs"),
        ("infra", to("odd"), json!([]), good(), "False/NoMatchingParent", "True/ResolvedRefs"),
        (
            "infra",
            json!({ "name": "gw", "port": 81 }),
            json!([]),
            good(),
            "False/NoMatchingParent",
            "True/ResolvedRefs",
        ),
        ("apps", to("own"), json!([]), json!([{ "name": "v2" }]), "False/NotAllowedByListeners", "True/ResolvedRefs"),
        ("apps", to("team"), json!([]), json!([{ "name": "v2" }]), "True/Accepted", "True/ResolvedRefs"),
        ("infra", to("own"), json!([]), json!([{ "name": "none" }]), "True/Accepted", "False/BackendNotFound"),
        ("infra", to("own"), json!([]), json!([{ "name": "v1", "kind": "Odd" }]), "True/Accepted", "False/InvalidKind"),
        (
            "infra",
            to("own"),
            json!([]),
            json!([{ "name": "v2", "namespace": "apps" }]),
            "True/Accepted",
            "False/RefNotPermitted",
        ),
        ("infra", to("tls"), json!([]), good(), "True/Accepted", "True/ResolvedRefs"),
    ] {
        let objects = world(listeners()).with(
            "httproutes",
            namespace,
            "r",
            route(parent.clone(), hosts.clone(), backends.clone()),
        );
        let evaluation = evaluate(&objects);
        let actual = status(&evaluation, "httproutes", "r");
        let expect = [format!("Accepted={accepted}"), format!("ResolvedRefs={resolved}")];
        assert_eq!(conditions(&actual["parents"][0]), expect, "{parent} {hosts} {backends}");
        let attached = status(&evaluation, "gateways", "gw")["listeners"]
            .as_array()
            .map(|all| all.iter().filter_map(|one| one["attachedRoutes"].as_u64()).sum::<u64>());
        assert_eq!(attached, Some(u64::from(accepted.starts_with("True"))), "{parent}");
    }
}

#[test]
fn reference_grant_allows_one_kind_across_namespaces() {
    let grant = |to: Value| json!({ "spec": { "from": [{ "group": GROUP, "kind": "HTTPRoute", "namespace": "infra" }], "to": [to] } });
    for (to, expect) in [
        (json!({ "group": "", "kind": "Service" }), "True"),
        (json!({ "group": "", "kind": "Service", "name": "v2" }), "True"),
        (json!({ "group": "", "kind": "Service", "name": "v3" }), "False"),
        (json!({ "group": "", "kind": "Secret" }), "False"),
    ] {
        let foreign = route(json!({ "name": "gw" }), json!([]), json!([{ "name": "v2", "namespace": "apps" }]));
        let objects = world(json!([listener("one", json!({}))])).with("httproutes", "infra", "r", foreign).with(
            "referencegrants",
            "apps",
            "g",
            grant(to.clone()),
        );
        let actual = status(&evaluate(&objects), "httproutes", "r");
        assert!(conditions(&actual["parents"][0])[1].starts_with(&format!("ResolvedRefs={expect}")), "{to}");
    }
}

#[test]
fn each_listener_serves_only_its_own_hosts() {
    let hosts = ["bar.com", "foo.bar.com", "*.bar.com", "*.foo.com"];
    let listeners: Vec<Value> =
        hosts.iter().enumerate().map(|(at, host)| listener(&format!("l{at}"), json!({ "hostname": host }))).collect();
    let to = |section: &str| json!({ "name": "gw", "sectionName": section });
    let mut objects = world(listeners.into());
    for (at, name) in [(0, "v1"), (2, "v3"), (3, "v3")] {
        objects = objects.with("services", "infra", name, json!({}));
        let backends = json!([{ "name": name, "port": 80 }]);
        let name = ["r0", "r1", "r2", "r3"][at];
        let parent = to(&format!("l{at}"));
        objects = objects.with("httproutes", "infra", name, route(parent, json!([]), backends));
    }
    let evaluation = evaluate(&objects);
    let named: Vec<_> =
        evaluation.sources.iter().map(|(key, source)| (format!("{}/{}", key.plural, key.name.name), source)).collect();
    let table = Table::new(named.iter().map(|(name, source)| (name.as_str(), *source)));
    let method = ::http::Method::GET;
    let headers = ::http::HeaderMap::new();
    for (host, expect) in [
        ("bar.com", "v1"),
        ("baz.bar.com", "v3"),
        ("multiple.prefixes.bar.com", "v3"),
        ("multiple.prefixes.foo.com", "v3"),
        // This host has its own listener without routes. The routes of a wider listener must not get its requests.
        ("foo.bar.com", ""),
        ("foo.com", ""),
        ("no.matching.host", ""),
    ] {
        let found = table.find(&RouteRequest {
            port: 80,
            target: &crate::Target::new(host, "/").unwrap(),
            method: &method,
            headers: &headers,
        });
        let name = found.map(|found| found.rule.backends[0].service.name.clone()).unwrap_or_default();
        assert_eq!(name, expect, "{host}");
    }
}

#[test]
fn status_is_written_only_when_it_changes() {
    let other = json!({ "parentRef": { "name": "x" }, "controllerName": "example.com/other", "conditions": [] });
    let mut object = route(json!({ "name": "gw" }), json!([]), json!([]));
    object["status"] = json!({ "parents": [other] });
    let objects = world(json!([listener("one", json!({}))])).with("httproutes", "infra", "r", object);
    let reported =
        |objects: &Objects| evaluate(objects).statuses.into_iter().find(|(of, _)| *of == "httproutes").expect("said").1;
    let first = reported(&objects).applied(Timestamp::UNIX_EPOCH).expect("a change");
    assert_eq!(first["parents"].as_array().map(Vec::len), Some(2));
    assert_eq!(first["parents"][0]["conditions"][0]["lastTransitionTime"], "1970-01-01T00:00:00Z");
    let mut written = Value::clone(&reported(&objects).object);
    written["status"] = first;
    let objects = world(json!([listener("one", json!({}))])).with("httproutes", "infra", "r", written);
    assert_eq!(reported(&objects).applied(Timestamp::from_second(9).expect("a time")), None);
}

/// Counts object lookups.
struct Counting<'a>(&'a Objects, std::cell::Cell<usize>);

impl GatewayObjects for Counting<'_> {
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>> {
        self.1.set(self.1.get() + 1);
        self.0.get(plural, name)
    }
    fn grants(&self, namespace: &str) -> Vec<Arc<Value>> {
        self.0.grants(namespace)
    }
}

#[test]
fn incremental_update_is_cheap_and_matches_full_evaluation() {
    const GATEWAYS: usize = 5;
    const ROUTES: usize = 100;
    let listeners = || json!([listener("one", json!({}))]);
    let with = |mut objects: Objects, plural, name: &str, object| {
        objects.0.retain(|(of, one)| *of != plural || meta::name(one) != name);
        objects.with(plural, "infra", name, object)
    };
    let mut objects = world(listeners());
    for at in 0..GATEWAYS {
        let spec = json!({ "spec": { "gatewayClassName": "mesh", "listeners": listeners() } });
        objects = with(objects, "gateways", &format!("g{at}"), spec);
    }
    for at in 0..ROUTES {
        let to = json!({ "name": format!("g{}", at % GATEWAYS) });
        let backends = json!([{ "name": if at % 10 == 0 { "v1" } else { "none" }, "port": 80 }]);
        objects = with(objects, "httproutes", &format!("r{at}"), route(to, json!([]), backends));
    }
    let mut incremental = GatewayEvaluator::default();
    incremental.update(&objects, objects.keys());
    let other = || route(json!({ "name": "g1" }), json!([]), json!([{ "name": "v1", "port": 80 }]));
    // Each case is the change, the number of affected objects, and the maximum number of lookups.
    for (plural, name, object, actual, max_lookups) in [
        ("httproutes", "r7", other(), 3, 4),
        ("httproutes", "r7", other(), 1, 4),
        ("services", "none", json!({}), 89, 400),
        ("gateways", "g3", json!({ "spec": { "gatewayClassName": "other" } }), 21, 100),
    ] {
        objects = with(objects, plural, name, object);
        let counting = Counting(&objects, Default::default());
        let affected = incremental.update(&counting, Key::new(plural, "infra", name));
        assert_eq!(affected.len(), actual, "{plural} {name}: {affected:?}");
        assert!(counting.1.get() <= max_lookups, "{plural} {name}: {} lookups", counting.1.get());
        let incremental = evaluation(&incremental, &objects);
        let fresh = evaluate(&objects);
        assert_eq!(incremental.sources, fresh.sources, "{plural} {name}");
        let statuses =
            |all: &Evaluation| all.statuses.iter().map(|(_, reported)| reported.status.clone()).collect::<Vec<_>>();
        assert_eq!(statuses(&incremental), statuses(&fresh), "{plural} {name}");
    }
}

#[test]
fn every_alternative_of_an_expression_must_match_in_full() {
    let path = json!({ "path": { "type": "RegularExpression", "value": "/a|/b" } });
    let method = json!({ "method": { "type": "RegularExpression", "service": "a|b", "method": "Get|List" } });

    for (plural, conditions, matching, other) in [
        ("httproutes", path, ["/a", "/b"], ["/admin", "/b/c"]),
        ("grpcroutes", method, ["/a/List", "/b/Get"], ["/admin/Delete", "/b/GetSecret"]),
    ] {
        let mut route = route(json!({ "name": "gw" }), json!([]), json!([{ "name": "v1", "port": 80 }]));
        route["spec"]["rules"][0]["matches"] = json!([conditions]);
        let evaluation = evaluate(&world(json!([listener("web", json!({}))])).with(plural, "infra", "route", route));
        let table = Table::new(evaluation.sources.iter().map(|(key, source)| (key.plural, source)));

        let is_routed = |path: &str| {
            let target = crate::Target::new("a.test", path).unwrap();
            let headers = ::http::HeaderMap::from_iter([(
                ::http::header::CONTENT_TYPE,
                ::http::HeaderValue::from_static("application/grpc"),
            )]);
            table
                .find(&RouteRequest { port: 80, target: &target, method: &::http::Method::POST, headers: &headers })
                .is_some()
        };
        assert_eq!(matching.map(is_routed), [true; 2], "{plural}");
        assert_eq!(other.map(is_routed), [false; 2], "{plural}");
    }
}

#[test]
fn a_timeout_of_zero_reaches_the_proxy() {
    let mut route = route(json!({ "name": "gw" }), json!([]), json!([{ "name": "v1", "port": 80 }]));
    route["spec"]["rules"][0]["timeouts"] = json!({ "request": "0s" });
    let evaluation = evaluate(&world(json!([listener("web", json!({}))])).with("httproutes", "infra", "route", route));

    let source = &evaluation.sources[&Key::new("httproutes", "infra", "route").unwrap()];
    let sent = Source::decode(&serde_json::to_vec(source).unwrap()).unwrap();
    let rule = &sent.routes[0].rules[0];
    assert_eq!((rule.request_timeout, rule.backend_timeout), (Some(0), None));
}

#[test]
fn a_udp_listener_leaves_its_port_to_https_in_either_order() {
    let udp = listener("quic", json!({ "protocol": "UDP", "port": 443 }));
    let tls = json!({ "certificateRefs": [{ "name": "tls" }] });
    let https = listener("web", json!({ "protocol": "HTTPS", "port": 443, "tls": tls }));

    for listeners in [json!([udp, https]), json!([https, udp])] {
        let gateway = status(&evaluate(&world(listeners)), "gateways", "gw");
        let accepted: Vec<String> =
            gateway["listeners"].as_array().unwrap().iter().map(|listener| conditions(listener)[0].clone()).collect();

        assert_eq!(accepted, ["Accepted=True/Accepted"; 2]);
    }
}

#[test]
fn text_may_precede_a_certificate() {
    use base64::Engine;

    let pem = base64::engine::general_purpose::STANDARD.encode("Bag Attributes\n-----BEGIN CERTIFICATE-----\n");
    let secret = json!({ "data": { "tls.crt": pem, "tls.key": pem } });
    let https = listener("web", json!({ "protocol": "HTTPS", "tls": { "certificateRefs": [{ "name": "exported" }] } }));

    let gateway =
        status(&evaluate(&world(json!([https])).with("secrets", "infra", "exported", secret)), "gateways", "gw");
    assert!(conditions(&gateway["listeners"][0]).contains(&"ResolvedRefs=True/ResolvedRefs".to_owned()));
}
