//! Tests certificate requests, renewal times and the challenge route.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use super::*;
use crate::Table;
use crate::table::RouteRequest;

fn object(kind: &str, annotation: &str, spec: Value) -> Value {
    let metadata = json!({ "namespace": "d", "name": "web", "uid": "u", "annotations": { ANNOTATION: annotation } });
    json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec })
}

fn summarize(desired_certs: &DesiredCertificates) -> Vec<String> {
    let hosts = |desired_cert: &DesiredCertificate| desired_cert.hosts.iter().cloned().collect::<Vec<_>>().join(",");
    desired_certs
        .iter()
        .map(|(secret, desired_cert)| format!("{}/{}: {}", secret.namespace, secret.name, hosts(desired_cert)))
        .collect()
}

#[test]
fn only_annotated_objects_request_certificates() {
    let spec = || {
        json!({
            "tls": [{ "hosts": ["A.test", "b.test"], "secretName": "one" }, { "secretName": "two" }, { "hosts": ["c.test"] }],
            "rules": [{ "host": "d.test" }],
        })
    };
    let ingress = of_ingress(&object("Ingress", "true", spec()));
    assert_eq!(summarize(&ingress), ["d/one: a.test,b.test", "d/two: d.test"]);
    assert_eq!(summarize(&of_ingress(&object("Ingress", "false", spec()))), [""; 0]);
    let listener = |protocol: &str, host: &str, of: Value| json!({ "protocol": protocol, "hostname": host, "tls": { "certificateRefs": [of] } });
    let gateway = of_gateway(&object(
        "Gateway",
        "true",
        json!({ "listeners": [
            listener("HTTPS", "e.test", json!({ "name": "one" })),
            listener("HTTPS", "", json!({ "name": "all" })),
            listener("HTTPS", "f.test", json!({ "name": "other", "namespace": "x" })),
            listener("HTTP", "g.test", json!({ "name": "clear" })),
        ] }),
    ));
    assert_eq!(summarize(&gateway), ["d/one: e.test"]);
    let mut all = ingress;
    merge(&mut all, gateway);
    assert_eq!(summarize(&all), ["d/one: a.test,b.test,e.test", "d/two: d.test"]);
    assert_eq!(all.values().map(|desired_cert| desired_cert.requesters.len()).collect::<Vec<_>>(), [2, 1]);
}

#[test]
fn secret_that_cert_manager_was_asked_for_is_left_to_it() {
    let secret = Name::new("d", "tls");
    let plain = object("Ingress", "true", json!({ "tls": [{ "hosts": ["a.test"], "secretName": "tls" }] }));
    let mut with_issuer = plain.clone();
    with_issuer["metadata"]["annotations"]["cert-manager.io/issuer"] = "ca".into();

    let certificate_in = |namespace: &str| {
        let mut managed = ManagedSecrets::default();
        managed.add(&json!({ "metadata": { "namespace": namespace }, "spec": { "secretName": "tls" } }));
        Some(managed)
    };

    for (ingresses, managed, expect) in [
        (vec![&with_issuer], None, false),
        (vec![&with_issuer], certificate_in("other"), true),
        (vec![&with_issuer, &plain], certificate_in("other"), true),
        (vec![&plain], certificate_in("other"), false),
        (vec![&plain], certificate_in("d"), true),
    ] {
        let mut desired = DesiredCertificates::new();
        for ingress in &ingresses {
            merge(&mut desired, of_ingress(ingress));
        }

        let is_left = desired[&secret].is_left_to_cert_manager(&secret, managed.as_ref());
        assert_eq!(is_left, expect, "{ingresses:?} {managed:?}");
    }
}

#[test]
fn unissuable_certificate_reports_fix() {
    let desired_cert = |hosts: &[&str]| DesiredCertificate {
        hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        ..DesiredCertificate::default()
    };
    for (hosts, fault) in [(&["*.a.test"][..], "cert-manager"), (&["web"], "public DNS"), (&["10.0.0.1"], "public DNS")]
    {
        assert!(desired_cert(hosts).problem().is_some_and(|summarize| summarize.contains(fault)), "{hosts:?}");
    }
    assert_eq!(desired_cert(&["a.test"]).problem(), None);
    let foreign = DesiredCertificate { foreign: BTreeSet::from(["a.test".to_owned()]), ..desired_cert(&["a.test"]) };
    assert!(foreign.problem().is_some_and(|why| why.starts_with("a.test belongs to another namespace")));
}

#[test]
fn renews_after_two_thirds_of_lifetime() {
    let mut params = CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
    (params.not_before, params.not_after) = (date_time_ymd(2026, 1, 1), date_time_ymd(2026, 3, 31));
    let made = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let secret = |directory: Option<&str>, certificate: &str| {
        let mut secret = json!({ "metadata": {}, "data": { "tls.crt": STANDARD.encode(certificate) } });
        if let Some(directory) = directory {
            secret["metadata"]["annotations"] = json!({ DIRECTORY: directory });
        }
        secret
    };
    let at = |day: &str| format!("{day}T00:00:00Z").parse::<Timestamp>().unwrap();
    let pem = made.pem();
    let hosts = |host: &str| BTreeSet::from([host.to_owned()]);
    let mine = secret(Some("x"), &pem);
    let mut taken_over = mine.clone();
    taken_over["metadata"]["annotations"]["cert-manager.io/certificate-name"] = "web".into();
    for (secret, host, directory, day, expect) in [
        (&taken_over, "a.test", "x", "2026-03-02", Due::Foreign),
        (&mine, "a.test", "x", "2026-02-01", Due::At(at("2026-03-01") + jiff::SignedDuration::from_hours(8))),
        (&mine, "a.test", "x", "2026-03-02", Due::Now),
        (&mine, "b.test", "x", "2026-02-01", Due::Now),
        (&mine, "a.test", "y", "2026-02-01", Due::Now),
        (&secret(Some("x"), "no"), "a.test", "x", "2026-02-01", Due::Now),
        (&secret(None, &pem), "b.test", "x", "2027-01-01", Due::Foreign),
    ] {
        assert_eq!(due(secret, &hosts(host), directory, at(day)), expect, "{host} {directory} {day}");
    }
}

#[test]
fn challenge_route_outranks_other_routes() {
    let path = |kind: &str, path: &str| json!({ "path": path, "pathType": kind, "backend": { "service": { "name": "web", "port": { "number": 80 } } } });
    let solver = "/.well-known/acme-challenge/theirs";
    let paths = json!([path("Prefix", "/"), path("ImplementationSpecific", "/(.*)"), path("Exact", solver)]);
    let mut web = object("Ingress", "true", json!({ "rules": [{ "host": "a.test", "http": { "paths": paths } }] }));
    web["metadata"]["annotations"]["nginx.ingress.kubernetes.io/rewrite-target"] = "/$1".into();
    let web = crate::ingress::read(&web).source;
    let challenges = challenge_source("thumb", BTreeSet::from(["a.test".to_owned()])).unwrap();
    let table = Table::new([("web", &web), ("acme", &challenges)]);
    let method = http::Method::GET;
    let headers = http::HeaderMap::new();
    for (path, token) in
        [("/.well-known/acme-challenge/x-_1", Some("x-_1")), (solver, None), ("/.well-known/acme-challenge/%3C", None)]
    {
        let found = table
            .find(&RouteRequest {
                port: 80,
                target: &crate::Target::new("a.test", path).unwrap(),
                method: &method,
                headers: &headers,
            })
            .unwrap();
        let is_ours = found.rule.filters == [Filter::Challenge("thumb".into())];
        assert_eq!(is_ours.then(|| str::from_utf8(&found.captures[1]).unwrap()), token, "{path}");
    }
    assert!(super::challenge_source("thumb", BTreeSet::new()).is_none());
}
