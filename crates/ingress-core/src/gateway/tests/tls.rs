//! Tests BackendTLSPolicies and client certificates.

use super::*;
use crate::source::{LEVEL, LEVEL_MAX};

fn ca() -> String {
    rcgen::generate_simple_self_signed([]).unwrap().cert.pem()
}

/// A Gateway with HTTPS on ports 443 and 8443, a route to the port `web` of a Service, and a ConfigMap with this CA.
fn site(ca: &str) -> Objects {
    let https = |name: &str, port: u16| {
        listener(name, json!({ "protocol": "HTTPS", "port": port, "tls": { "certificateRefs": [{ "name": "tls" }] } }))
    };
    let ports = json!([{ "name": "web", "port": 80, "protocol": "TCP" }]);
    let route = route(json!({ "name": "gw" }), json!([]), json!([{ "name": "app", "port": 80 }]));

    world(json!([https("a", 443), https("b", 8443)]))
        .with("services", "infra", "app", json!({ "spec": { "ports": ports } }))
        .with("httproutes", "infra", "route", route)
        .with("configmaps", "infra", "ca", json!({ "data": { "ca.crt": ca } }))
}

fn ca_refs(name: &str) -> Value {
    json!([{ "kind": "ConfigMap", "name": name }])
}

/// Adds a policy whose host name is its own name.
fn with_policy(objects: Objects, name: &str, section: &str, ca: &str) -> Objects {
    let spec = json!({
        "targetRefs": [{ "kind": "Service", "name": "app", "sectionName": section }],
        "validation": { "hostname": name, "caCertificateRefs": ca_refs(ca) },
    });
    objects.with("backendtlspolicies", "infra", name, json!({ "spec": spec }))
}

fn route_source(objects: &Objects) -> Source {
    evaluate(objects).sources.remove(&Key::new("httproutes", "infra", "route").unwrap()).unwrap()
}

fn accepted(objects: &Objects, policy: &str) -> String {
    conditions(&status(&evaluate(objects), "backendtlspolicies", policy)["ancestors"][0]).remove(0)
}

#[test]
fn the_first_policy_for_a_port_wins_over_those_for_its_service() {
    let mut objects = site(&ca());
    assert_eq!(route_source(&objects).needs, LEVEL);

    for (name, section, condition, winner) in [
        ("a", "", "True/Accepted", "a"),
        ("b", "", "False/Conflicted", "a"),
        ("c", "admin", "False/TargetNotFound", "a"),
        ("d", "web", "True/Accepted", "d"),
    ] {
        objects = with_policy(objects, name, section, "ca");
        let source = route_source(&objects);

        assert_eq!(accepted(&objects, name), format!("Accepted={condition}"));
        assert_eq!(source.routes[0].rules[0].backends[0].tls.as_ref().unwrap().server_name, winner);
        assert_eq!(source.needs, LEVEL_MAX);
    }
    check_incremental(&objects);
}

#[test]
fn a_backend_gets_no_requests_without_its_ca_or_the_client_certificate() {
    let with_client = |secret: &str| {
        let tls = json!({ "backend": { "clientCertificateRef": { "name": secret } } });
        with_policy(site(&ca()), "a", "", "ca").with_gateway_field("tls", tls)
    };
    let backend = |objects: &Objects| route_source(objects).routes[0].rules[0].backends[0].clone();

    assert_eq!(backend(&with_client("tls")).tls.unwrap().client_certificate, Some(Name::new("infra", "tls")));
    assert_eq!(backend(&with_client("bad")).service, Name::default());
    check_incremental(&with_client("tls"));

    for objects in [with_policy(site(&ca()), "a", "", "missing"), with_policy(site("text"), "a", "", "ca")] {
        assert_eq!(backend(&objects).service, Name::default());
        assert_eq!(accepted(&objects, "a"), "Accepted=False/NoValidCACertificate");
    }
}

#[test]
fn a_ca_may_be_saved_by_any_editor() {
    for file in [format!("\u{feff}{}", ca()), ca().replace('\n', "\r\n"), format!("Root CA\n{}", ca().trim_end())] {
        assert_eq!(accepted(&with_policy(site(&file), "a", "", "ca"), "a"), "Accepted=True/Accepted", "{file}");
    }
}

#[test]
fn joined_files_keep_all_their_cas() {
    for separator in ["", "\u{feff}", "\n\u{feff}"] {
        let objects = with_policy(site(&[ca().trim_end(), &ca()].join(separator)), "a", "", "ca");
        let tls = route_source(&objects).routes[0].rules[0].backends[0].tls.clone().unwrap();

        assert_eq!(tls.cas.lines().filter(|line| *line == "-----BEGIN CERTIFICATE-----").count(), 2, "{}", tls.cas);
    }
}

#[test]
fn a_listener_that_asks_for_client_certificates_is_never_open() {
    let with_ca = |name: &str| {
        let default = json!({ "validation": { "caCertificateRefs": ca_refs(name) } });
        let frontend = json!({ "default": default, "perPort": [{ "port": 8443, "tls": {} }] });
        site(&ca()).with_gateway_field("tls", json!({ "frontend": frontend }))
    };
    let ports = |objects: &Objects| -> Vec<_> {
        route_source(objects).routes.iter().map(|route| (route.ports[0], route.rules[0].client_ca.is_some())).collect()
    };

    assert_eq!(ports(&with_ca("ca")), [(443, true), (8443, false)]);
    assert_eq!(route_source(&with_ca("ca")).needs, LEVEL_MAX);
    check_incremental(&with_ca("ca"));

    assert_eq!(ports(&with_ca("missing")), [(8443, false)]);
    let listener = conditions(&status(&evaluate(&with_ca("missing")), "gateways", "gw")["listeners"][0]);
    assert_eq!(listener[0], "Accepted=False/NoValidCACertificate");
}

#[test]
fn rules_beyond_the_limit_of_ca_certificates_are_blocked() {
    // Each of the two listeners repeats the CA, so only the second one exceeds 1 MiB.
    let padded = format!("{}{}", ca(), "#\n".repeat(300_000));
    let objects = with_policy(site(&padded), "a", "", "ca");

    let blocked: Vec<bool> = route_source(&objects).routes.iter().map(|route| route.rules[0].is_blocked()).collect();
    assert_eq!(blocked, [false, true]);

    let route = status(&evaluate(&objects), "httproutes", "route");
    assert_eq!(conditions(&route["parents"][0])[0], "Accepted=False/UnsupportedValue");
}
