//! Tests cert-manager's Ingress solvers on hosts that redirect, authenticate and have Mesh's own responder.

use api_json::{Value, json};

use crate::settings::Settings;
use crate::source::ToHttps;
use crate::{RouteMatch, RouteRequest, Table, Target, acme, ingress};

const TOKEN: &str = "/.well-known/acme-challenge/a-_1";
const SOLVER: &str = "cm-acme-http-solver-x";

/// The annotations of the application's Ingress, without ingress-nginx's prefix.
const PROTECTIONS: [&str; 5] = [
    "force-ssl-redirect=true",
    "auth-type=basic auth-secret=secret",
    "auth-url=https://sso.example.com/check",
    "auth-tls-secret=d/secret",
    "use-regex=true auth-type=basic auth-secret=secret",
];

fn path(path: &str, kind: &str, service: &str) -> Value {
    json!({ "path": path, "pathType": kind, "backend": { "service": { "name": service, "port": { "number": 80 } } } })
}

fn ingress(class: &str, annotations: &str, paths: Value) -> Value {
    let mut object = json!({
        "metadata": { "namespace": "d", "annotations": { "kubernetes.io/ingress.class": class } },
        "spec": { "rules": [{ "host": "a.test", "http": { "paths": paths } }] },
    });
    for (name, value) in annotations.split(' ').filter_map(|pair| pair.split_once('=')) {
        object["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")] = value.into();
    }
    object
}

fn application(class: &str, annotations: &str, paths: Value) -> Value {
    let mut object = ingress(class, annotations, paths);
    object["spec"]["tls"] = json!([{ "secretName": "tls" }]);
    object
}

fn find(ingresses: &[Value], path: &str) -> RouteMatch {
    // `ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=` and the header of a PEM certificate.
    let data = json!({
        "auth": "YW5uOntTSEF9NWVuNkc2TWV6UnJvVDNYS3FrZFBPbVkvQmZRPQ==",
        "ca.crt": "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t",
    });
    let lookup = |key: &str| key.ends_with("/secret").then(|| json!({ "data": data }));

    let mut sources = Vec::from_iter(acme::challenge_source("thumbprint", ["a.test".to_owned()].into()));
    for object in ingresses {
        let parsed = ingress::read_in(object, &Settings::default(), &lookup);
        assert!(!parsed.report.is_refused(), "{:?}", parsed.report);
        sources.push(parsed.source);
    }

    let table = Table::new(sources.iter().map(|source| ("d/ingresses/web", source)));
    let target = &Target::new("a.test", path).unwrap();
    let request = RouteRequest { port: 80, target, method: &http::Method::GET, headers: &http::HeaderMap::new() };
    table.find(&request).unwrap()
}

fn is_open(found: &RouteMatch) -> bool {
    let is_checked = found.rule.is_restricted() || !found.guards.is_empty() || found.client_ca().is_some();
    !is_checked && found.to_https == ToHttps::Never
}

#[test]
fn challenge_reaches_the_solver_without_redirect_or_credentials() {
    for class in ["mesh", "nginx", "traefik"] {
        // cert-manager writes the second type before version 1.18.
        for kind in ["Exact", "ImplementationSpecific"] {
            for protection in PROTECTIONS {
                let root = path("/", "Prefix", "web");
                let token = path(TOKEN, kind, SOLVER);
                let in_place = vec![application(class, protection, json!([token, root]))];
                let separate = vec![application(class, protection, json!([root])), ingress(class, "", json!([token]))];

                for ingresses in [in_place, separate] {
                    let found = find(&ingresses, TOKEN);
                    let service = found.rule.backends.first().map(|backend| backend.service.name.as_str());
                    assert_eq!(service, Some(SOLVER), "{ingresses:?}");
                    assert!(is_open(&found), "{ingresses:?}");
                    assert!(!is_open(&find(&ingresses, "/")), "{ingresses:?}");
                }
            }
        }
    }
}

#[test]
fn only_a_token_path_to_a_solver_is_exempt_and_not_from_an_allowlist() {
    let basic = "auth-type=basic auth-secret=secret";
    for (annotations, written, service) in
        [(basic, TOKEN, "web"), (basic, "/admin", SOLVER), ("allowlist-source-range=10.0.0.0/8", TOKEN, SOLVER)]
    {
        let object = application("nginx", annotations, json!([path(written, "Exact", service)]));
        assert!(find(&[object], written).rule.is_restricted(), "{annotations} {written} {service}");
    }
}
