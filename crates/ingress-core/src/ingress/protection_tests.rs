//! Protected paths are never served by another rule, and paths are ordered as in ingress-nginx.

use api_json::json;

use super::*;
use crate::Table;
use crate::table::tests::outcome;

const REGEX: (&str, &str) = ("use-regex", "true");
const ALLOWLIST: (&str, &str) = ("whitelist-source-range", "192.0.2.0/24");
const BASIC_AUTH: (&str, &str) = ("auth-type", "basic");
const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";
const NONE: (&str, &str) = ("example.com/note", "");

/// An annotation, which is ingress-nginx's unless it has a domain, and a path.
type Declaration = ((&'static str, &'static str), &'static str);

fn reading(service: &str, ((name, value), path): Declaration) -> ParsedIngress {
    let name = if name.contains('/') { name.to_owned() } else { format!("nginx.ingress.kubernetes.io/{name}") };
    let mut annotations = json!({ name: value });
    if path.contains('(') {
        annotations["nginx.ingress.kubernetes.io/use-regex"] = "true".into();
    }
    let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
    let paths = json!([{ "path": path, "pathType": "ImplementationSpecific", "backend": backend }]);
    read(&json!({
        "metadata": { "namespace": "d", "name": service, "annotations": annotations },
        "spec": { "rules": [{ "host": "a.test", "http": { "paths": paths } }] },
    }))
}

/// Returns the outcome of a plain HTTP request from outside the allowlist, with two Ingresses on one host.
fn route_request(first: Declaration, second: Declaration, path: &str) -> String {
    let first = reading("first", first).source;
    let second = reading("second", second).source;
    outcome(&Table::new([("first", &first), ("second", &second)]), &format!("a.test{path}"))
}

#[test]
fn paths_are_ordered_by_length() {
    for (first, second, path, expect) in [
        ((REGEX, "/(.*)"), (NONE, "/reports"), "/reports/1", "second"),
        ((REGEX, "/(.*)"), (NONE, "/reports"), "/other", "first"),
        ((NONE, "/api"), (REGEX, "/api/v(1|2)"), "/api/v1", "second"),
        ((NONE, "/"), (REGEX, "/(.*)"), "/x", "second"),
        ((REGEX, "/(.*)"), (NONE, "/shop"), "/shop", "second"),
        ((REGEX, "/(.*)"), (NONE, "/v1"), "/v1", "first"),
    ] {
        assert_eq!(route_request(first, second, path), expect, "{first:?} {second:?} {path}");
    }
}

#[test]
fn a_protected_path_never_falls_through() {
    let site = (NONE, "/");
    let catch_all = (REGEX, "/(.*)");
    for (first, second, path, expect) in [
        (site, (BASIC_AUTH, "/admin"), "/admin/x", "503"),
        (site, (BASIC_AUTH, "/admin"), "/x/../%61dmin", "503"),
        (site, (BASIC_AUTH, "/admin"), "/public", "first"),
        (catch_all, (ALLOWLIST, "/admin"), "/admin", "403"),
        (catch_all, (ALLOWLIST, "/admin"), "/ADMIN/x", "403"),
        (catch_all, (ALLOWLIST, "/v1"), "/v1/x", "403"),
        ((REGEX, "/(.*)(/|$)"), (BASIC_AUTH, "/a/(.*)"), "/a/x", "503"),
        ((REGEX, "/public/(.*)"), (ALLOWLIST, "/"), "/public/x", "first"),
        (site, ((ENTRY_POINTS, "websecure"), "/admin"), "/admin", "308"),
        (site, ((ENTRY_POINTS, "web, websecure"), "/admin"), "/admin", "second"),
        (site, ((ENTRY_POINTS, "intranet"), "/admin"), "/admin", "503"),
        (site, (("traefik.ingress.kubernetes.io/router.tls", "true"), "/admin"), "/admin", "308"),
        (site, (("kubernetes.io/ingress.allow-http", "false"), "/admin"), "/admin", "308"),
        (site, (("traefik.ingress.kubernetes.io/router.middlewares", "a@file"), "/admin"), "/admin", "503"),
        (site, (("alb.ingress.kubernetes.io/inbound-cidrs", "10.0.0.0/8"), "/admin"), "/admin", "503"),
        (site, (("whitelist-source-range", "office"), "/admin"), "/admin", "503"),
        (site, (("whitelist-source-range", ","), "/admin"), "/admin", "503"),
        (site, (("configuration-snippet", "deny all;"), "/admin"), "/admin", "503"),
        (site, (("backend-protocol", "FCGI"), "/admin"), "/admin", "503"),
        (site, (ALLOWLIST, "/admin/(?!login)"), "/admin/x", "403"),
        (site, (ALLOWLIST, "/admin/(?!login)"), "/admin/login", "first"),
        (site, (ALLOWLIST, "/admin/(login"), "/admin/x", "503"),
        (site, (ALLOWLIST, "/admin/(?!login)"), "/public", "first"),
        // These apply to every Ingress of the host.
        ((NONE, "/other"), (("auth-tls-secret", "d/ca"), "/admin"), "/other", "503"),
        ((NONE, "/other"), (("server-snippet", "deny all;"), "/admin"), "/other", "503"),
        // A canary only takes a share of another Ingress's requests.
        ((("canary", "true"), "/"), site, "/", "second"),
    ] {
        assert_eq!(route_request(first, second, path), expect, "{first:?} {second:?} {path}");
    }
}

#[test]
fn blocked_path_reports_reason() {
    let blocked = reading("web", (ALLOWLIST, "/admin/(login"));
    assert!(
        blocked.report.invalid_paths.is_some_and(|why| why.contains("\"/admin/(login\" is rejected: unclosed group"))
    );
    assert!(reading("web", (BASIC_AUTH, "/")).report.messages()[0].1.contains("auth-type"));
}

#[test]
fn a_blocked_ingress_uses_only_what_the_previous_release_understands() {
    let source = api_json::to_value(reading("web", (BASIC_AUTH, "/admin/(login")).source).expect("JSON");
    let rule = &source["routes"][0]["rules"][0];
    assert_eq!((&source["needs"], &rule["filters"]), (&json!(1), &json!([{ "answer": 503 }])));
    assert_eq!(rule["matches"][0]["path"], json!({ "regex": ["/admin/", true] }));
}
