//! Tests request routing for typical Ingresses.

use api_json::json;

use super::*;
use crate::Table;
use crate::source::{Filter, PathChange, Rewrite, ToHttps};
use crate::table::RouteRequest;

fn ingress(annotations: Value, spec: Value) -> Value {
    json!({ "metadata": { "namespace": "d", "name": "web", "annotations": annotations }, "spec": spec })
}

fn backend(name: &str) -> Value {
    json!({ "service": { "name": name, "port": { "number": 80 } } })
}

fn site() -> Value {
    let path = |path: &str, kind: &str, to: &str| json!({ "path": path, "pathType": kind, "backend": backend(to) });
    json!({
        "defaultBackend": backend("rest"),
        "tls": [{ "hosts": ["a.test", "*.w.test"], "secretName": "tls" }],
        "rules": [
            { "host": "a.test", "http": { "paths": [
                path("/", "Exact", "root"), path("/api", "Prefix", "api"), path("/api/v2", "Prefix", "v2"),
                path("/api/v2", "Exact", "exact"), path("/old/*", "ImplementationSpecific", "old"),
            ] } },
            { "host": "*.w.test", "http": { "paths": [path("/", "Prefix", "wild")] } },
        ],
    })
}

/// Checks which backend serves each `host/path`.
fn check(table: &Table, cases: &[(&str, &str)]) {
    for (url, expect) in cases {
        let (host, path) = url.split_at(url.find('/').expect("a path"));
        let method = http::Method::GET;
        let headers = http::HeaderMap::new();
        let request = RouteRequest {
            port: 80,
            target: &crate::Target::new(host, path).unwrap(),
            method: &method,
            headers: &headers,
        };
        let found = table.find(&request).map(|found| found.rule.backends[0].service.name.clone());
        assert_eq!(found.unwrap_or_default(), *expect, "{url}");
    }
}

#[test]
fn routes_hosts_and_paths_to_their_services() {
    let reading = read(&ingress(json!({}), site()));
    let table = Table::new([("web", &reading.source)]);
    check(
        &table,
        &[
            ("a.test/", "root"),
            ("a.test/api", "api"),
            ("a.test/api/x", "api"),
            ("a.test/api/v2/", "v2"),
            ("a.test/api/v2", "exact"),
            ("a.test/apix", "rest"),
            ("a.test/old/x", "old"),
            ("x.w.test/y", "wild"),
            ("y.x.w.test/", ""),
            ("b.test/", ""),
        ],
    );
    assert_eq!(table.ports().map(|(port, _)| port).collect::<Vec<_>>(), [80, 443]);
    let shown = |host| table.certificates(443, host).map(|name| name.name.clone()).collect::<Vec<_>>();
    assert_eq!((shown("a.test"), shown("x.w.test"), shown("b.test")), (vec!["tls".into()], vec!["tls".into()], vec![]));
}

#[test]
fn ingress_without_rules_is_the_default_backend() {
    let all = read(&ingress(json!({}), json!({ "defaultBackend": backend("all") }))).source;
    let web = read(&ingress(json!({}), site())).source;
    let table = Table::new([("all", &all), ("web", &web)]);
    check(&table, &[("b.test/x", "all"), ("a.test/x", "rest"), ("a.test/api", "api")]);
}

#[test]
fn acme_challenges_are_not_redirected() {
    let path = json!({ "path": "/.well-known/acme-challenge/t", "pathType": "Exact", "backend": backend("solver") });
    let spec = json!({ "rules": [{ "host": "a.test", "http": { "paths": [path] } }] });
    let notes = json!({ "nginx.ingress.kubernetes.io/whitelist-source-range": "0.0.0.0/0,::/0" });
    let solver = read(&ingress(notes, spec));
    let web = read(&ingress(json!({}), site()));
    let rule = &solver.source.routes[0].rules[0];
    assert_eq!((rule.to_https, rule.clients.len()), (ToHttps::Never, 2));
    let table = Table::new([("web", &web.source), ("solver", &solver.source)]);
    check(&table, &[("a.test/.well-known/acme-challenge/t", "solver"), ("a.test/.well-known/x", "rest")]);
}

#[test]
fn rewrite_uses_regex_captures() {
    let path = json!({ "path": "/app(/|$)(.*)", "pathType": "ImplementationSpecific", "backend": backend("app") });
    let spec = json!({ "rules": [{ "http": { "paths": [path] } }] });
    let reading = read(&ingress(json!({ "nginx.ingress.kubernetes.io/rewrite-target": "/$2" }), spec));
    let table = Table::new([("web", &reading.source)]);
    let method = http::Method::GET;
    let headers = http::HeaderMap::new();
    let request = RouteRequest {
        port: 80,
        target: &crate::Target::new("x", "/App/a/b").unwrap(),
        method: &method,
        headers: &headers,
    };
    let found = table.find(&request).expect("a rule");
    assert_eq!(found.captures, ["/App/a/b", "/", "a/b"].map(str::as_bytes));
    assert_eq!(
        found.rule.filters,
        [Filter::Rewrite(Rewrite { host: None, path: Some(PathChange::Captures("/$2".into())) })]
    );
}
