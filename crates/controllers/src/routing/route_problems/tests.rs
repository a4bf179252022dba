//! Breaks a working Ingress in one way at a time.

use std::sync::Arc;

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::endpoint_slice::{ENDPOINT_SLICE, SERVICE_NAME};
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::pod::POD;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api_json::json;
use base64::prelude::{BASE64_STANDARD, Engine};
use ingress_core::ingress;
use network_policy::proxy::{self, StandIns};

use super::*;
use crate::routing::test_definitions::{definition, stored_kind};
use crate::world::World;

fn ingress(annotations: Value, tls: Value) -> Value {
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    let rules = json!([{ "host": "web.home.test", "http": { "paths": paths } }]);

    json!({
        "metadata": { "annotations": annotations },
        "spec": { "ingressClassName": "mesh", "tls": tls, "rules": rules },
    })
}

fn secret(host: &str, expiry_year: i32) -> Value {
    let mut parameters = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    let certificate = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();

    json!({ "data": { "tls.crt": BASE64_STANDARD.encode(certificate.pem()) } })
}

fn working() -> World {
    let slice = json!({
        "metadata": { "labels": { SERVICE_NAME: "web" } },
        "ports": [{ "port": 8080 }],
        "endpoints": [{ "targetRef": { "name": "web" } }],
    });

    World::default()
        .with(&INGRESS_CLASS, "", "mesh", json!({ "spec": { "controller": ingress::CONTROLLER } }))
        .with(&INGRESS, "a", "web", ingress(json!({}), json!([{ "secretName": "tls" }])))
        .with(&SECRET, "a", "tls", secret("*.home.test", 2040))
        .with(&SECRET, "a", "broken", json!({}))
        .with(&SERVICE, "a", "web", json!({ "spec": { "ports": [{ "port": 80 }] } }))
        .with(&ENDPOINT_SLICE, "a", "web", slice)
        .with(&POD, "a", "web", json!({ "status": { "podIPs": [{ "ip": "10.42.0.2" }] } }))
}

/// Asserts that there is exactly one problem, whose description contains `expected`, or none if that is empty.
#[track_caller]
fn check(world: World, expected: &str) {
    let parsed = ingress::read(&world.object(&INGRESS, "a", "web"));
    let mut evaluator = GatewayEvaluator::default();
    evaluator.findings.ingresses.insert(Name::new("a", "web"), parsed.report);

    let stand_ins = Arc::new(StandIns::new(Vec::new(), |_| true, |_| None));
    let proxy = ProxyState {
        sources: [(Name::new("a", "ingresses/web"), parsed.source)].into(),
        unusable_secrets: [(Name::new("a", "broken"), "no key".to_owned())].into(),
        pod: proxy::pod(vec!["10.42.0.0".parse().unwrap()], Some(stand_ins)),
        ..ProxyState::default()
    };

    let problems = find(&world.with_evaluator(evaluator), &proxy, "2030-01-01T00:00:00Z".parse().unwrap());

    let describe = |Problem { reporting, reason, message, .. }| format!("{reporting:?} {reason}: {message}");
    let lines: Vec<String> = problems.into_iter().map(|(_, problem)| describe(problem)).collect();
    assert_eq!(lines.len(), usize::from(!expected.is_empty()), "{lines:?}");
    assert!(lines.concat().contains(expected), "{lines:?}");
}

#[test]
fn backends() {
    let with_port = |port: Value| working().with(&SERVICE, "a", "web", json!({ "spec": { "ports": [port] } }));

    check(working(), "");
    check(working().without(&SERVICE, "a", "web"), "Immediate ServiceNotFound: Service a/web");
    check(with_port(json!({ "port": 81 })), "has no TCP port 80");
    check(with_port(json!({ "port": 80, "protocol": "UDP" })), "has no TCP port 80");
    check(working().without(&ENDPOINT_SLICE, "a", "web"), "IfLasting NoEndpoints");
}

#[test]
fn network_policies() {
    let admitting = |namespace: &str, port: u16| {
        let peer = json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": namespace } } });
        let spec = json!({ "policyTypes": ["Ingress"], "ingress": [{ "from": [peer], "ports": [{ "port": port }] }] });
        working().with(&NETWORK_POLICY, "a", "fence", json!({ "spec": spec }))
    };

    check(admitting("ingress-nginx", 8080), "");
    check(admitting("ingress-nginx", 80), "NetworkPolicy fence blocks the ingress proxy from port 8080");
    check(admitting("edge", 8080), "If Mesh replaces a controller in namespace edge,");
}

#[test]
fn certificates() {
    let with_tls = |tls: Value| working().with(&INGRESS, "a", "web", ingress(json!({}), json!([tls])));
    let with_secret = |host, year| working().with(&SECRET, "a", "tls", secret(host, year));

    check(working().without(&SECRET, "a", "tls"), "Immediate CertificateMissing: TLS Secret a/tls");
    check(with_tls(json!({ "secretName": "broken" })), "cannot be used: no key");
    check(with_tls(json!({ "hosts": ["*.home.test"], "secretName": "tls" })), "");
    check(with_tls(json!({ "hosts": ["web.home.test"] })), "host web.home.test gets a self-signed");
    check(with_tls(json!({ "hosts": ["wbe.home.test"], "secretName": "tls" })), "gets a self-signed");
    check(with_secret("*.test", 2040), "does not cover host web.home.test");
    check(with_secret("web.home.test", 2020), "expired at 2020");
}

#[test]
fn annotations() {
    for (annotation, value, expected) in [
        ("cert-manager.io/cluster-issuer", "a", "needs cert-manager"),
        ("kubernetes.io/tls-acme", "true", "needs accept-terms"),
        ("nginx.ingress.kubernetes.io/auth-url", "a", "StatusOnly Refused"),
        ("nginx.ingress.kubernetes.io/auth-url", "http://sso.a.svc/", "Service a/sso does not exist"),
    ] {
        let annotated = ingress(json!({ annotation: value }), json!([{ "secretName": "tls" }]));
        check(working().with(&INGRESS, "a", "web", annotated), expected);
    }
}

#[test]
fn issuers() {
    let certificate = stored_kind(&definition("cert-manager.io", "Certificate", "certificates", "Namespaced"));
    let annotated = |annotations: &[&str]| {
        let mut object = ingress(json!({}), json!([{ "secretName": "tls" }]));
        for annotation in annotations {
            object["metadata"]["annotations"][*annotation] = "true".into();
        }

        let settings = json!({ "data": { "accept-terms": "true" } });
        working().with(&INGRESS, "a", "web", object).with(&CONFIG_MAP, "kube-system", "mesh-acme", settings)
    };
    let with_crds = |annotations: &[&str]| annotated(annotations).with_custom_kinds(std::slice::from_ref(&certificate));
    let issuer = "cert-manager.io/issuer";
    let acme = "kubernetes.io/tls-acme";

    check(annotated(&[issuer, acme]), "");
    check(with_crds(&[acme]), "");
    check(with_crds(&[issuer]), "Immediate CertificateIssuerMissing");
    check(with_crds(&[issuer, acme]), "annotation cert-manager.io/issuer needs cert-manager");

    let request = json!({ "spec": { "secretName": "tls" } });
    check(with_crds(&[]).with(&certificate, "a", "web", request), "the Certificate for Secret tls needs");

    let mut written = secret("*.home.test", 2040);
    written["metadata"]["annotations"]["cert-manager.io/certificate-name"] = "web".into();
    check(annotated(&[acme]).with(&SECRET, "a", "tls", written), "Secret tls is from cert-manager");

    for (label, image, replicas, expected) in [
        ("cert-manager", "mirror/controller", 1, ""),
        ("renamed", "jetstack/cert-manager-controller", 1, ""),
        ("webhook", "jetstack/cert-manager-webhook", 1, "needs cert-manager"),
        ("cert-manager", "jetstack/cert-manager-controller", 0, "needs cert-manager"),
    ] {
        let deployment = json!({
            "metadata": { "labels": { "app.kubernetes.io/name": label } },
            "spec": { "replicas": replicas, "template": { "spec": { "containers": [{ "image": image }] } } },
        });
        check(with_crds(&[issuer]).with(&DEPLOYMENT, "b", "controller", deployment), expected);
    }
}

#[test]
fn classes() {
    let of_class =
        |class: &str| working().with(&INGRESS, "a", "other", json!({ "spec": { "ingressClassName": class } }));
    check(of_class("unknown"), "StatusOnly NoController");

    let class = json!({ "spec": { "controller": "k8s.io/ingress-nginx" } });
    let imported = || of_class("nginx").with(&INGRESS_CLASS, "", "nginx", class.clone());
    check(imported(), "IfLasting NoController");

    let template = json!({ "spec": { "containers": [{ "image": "ingress-nginx/controller" }] } });
    check(imported().with(&DEPLOYMENT, "b", "nginx", json!({ "spec": { "template": template } })), "");
}
