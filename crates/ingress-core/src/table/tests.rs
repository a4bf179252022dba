//! Tests rule precedence and matching.

use super::*;
use crate::source::{Backend, LEVEL_MAX, Listener, Match, PathMatch, Route, ValueMatch};

/// Routes a plain HTTP request for `host/path` from a client on no allowlist. Returns the proxy's status code or the
/// Service's name.
pub(crate) fn outcome(table: &Table, url: &str) -> String {
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let method = Method::GET;
    let headers = HeaderMap::new();
    let request =
        RouteRequest { port: 80, target: &crate::Target::new(host, path).unwrap(), method: &method, headers: &headers };
    let Some(RouteMatch { rule, .. }) = table.find(&request) else { return "404".into() };
    match rule.filters[..] {
        _ if !rule.clients.is_empty() => "403".into(),
        _ if rule.to_https == ToHttps::Always => "308".into(),
        [Filter::Respond(status), ..] => status.to_string(),
        _ => rule.backends[0].service.name.clone(),
    }
}

/// Checks which named rule matches each request. Requests are written as `METHOD path?query header`.
fn check(rules: &[(&str, Match)], cases: &[(&str, &str)]) {
    let rule = |(name, conditions): &(&str, Match)| Rule {
        matches: vec![conditions.clone()],
        backends: vec![Backend { service: Name::new("d", name), ..Backend::default() }],
        ..Rule::default()
    };
    let routes = vec![Route {
        ports: vec![80],
        hosts: vec![String::new()],
        rules: rules.iter().map(rule).collect(),
        ..Route::default()
    }];
    let source = Source { routes, ..Source::default() };
    let table = Table::new([("one", &source)]);
    for (request, expect) in cases {
        let mut parts = request.split(' ');
        let method: Method = parts.next().unwrap_or_default().parse().expect("a method");
        let (path, query) = parts.next().map(|url| url.split_once('?').unwrap_or((url, ""))).unwrap_or_default();
        let mut headers = HeaderMap::new();
        for header in parts {
            let (name, value) = header.split_once('=').expect("a header");
            headers.append(name.parse::<http::HeaderName>().expect("a name"), value.parse().expect("a value"));
        }
        let found = table.find(&RouteRequest {
            port: 80,
            target: &crate::Target::new("a.test", &format!("{path}?{query}")).unwrap(),
            method: &method,
            headers: &headers,
        });
        let name = found.map(|found| found.rule.backends[0].service.name.clone()).unwrap_or_default();
        assert_eq!(name, *expect, "{request}");
    }
}

fn path(path: PathMatch) -> Match {
    Match { path, ..Match::default() }
}

fn value(name: &str, value: &str, regex: bool) -> ValueMatch {
    ValueMatch { name: name.into(), value: value.into(), regex }
}

#[test]
fn the_more_specific_match_wins() {
    let prefix = |text: &str| path(PathMatch::Prefix(text.into()));
    let version = Match { headers: vec![value("version", "two", false)], ..Match::default() };
    let both = Match { headers: vec![value("version", "two", false), value("color", "b.*", true)], ..Match::default() };
    check(
        &[
            ("any", Match::default()),
            ("post", Match { method: "POST".into(), ..Match::default() }),
            ("version", version),
            ("both", both),
            ("query", Match { query: vec![value("animal", "whale x", false)], ..Match::default() }),
            ("a", prefix("/a")),
            ("exact", path(PathMatch::Exact("/a/b".into()))),
            ("regex", path(PathMatch::Regex("/r/[0-9]+$".into(), false))),
        ],
        &[
            ("GET /", "any"),
            ("POST /", "post"),
            ("GET / version=two", "version"),
            ("GET / version=two color=blue", "both"),
            ("GET / version=two color=red", "version"),
            ("GET /?animal=whale+x", "query"),
            ("GET /?animal=whale%20x&animal=y", "query"),
            ("GET /?animal=y", "any"),
            ("POST /a/", "a"),
            ("GET /a/b", "exact"),
            ("GET /a/b/", "a"),
            ("GET /r/12", "regex"),
            ("GET /r/x", "any"),
        ],
    );
}

#[test]
fn older_object_wins_ties_and_excluded_hosts_are_skipped() {
    let source = |name: &str, created: &str, host: &str, except: &[&str]| {
        let backends = vec![Backend { service: Name::new("d", name), ..Backend::default() }];
        let rules = vec![Rule { backends, ..Rule::default() }];
        let except = except.iter().map(|host| (*host).to_owned()).collect();
        let routes = vec![Route { ports: vec![80], hosts: vec![host.into()], except, rules, ..Route::default() }];
        Source { created: created.into(), routes, ..Source::default() }
    };
    let young = source("young", "2026-02", "a.test", &[]);
    let old = source("old", "2026-01", "a.test", &[]);
    let wide = source("wide", "2026-01", "", &["**.w.test"]);
    let table = Table::new([("a", &young), ("b", &old), ("c", &wide)]);
    let find = |host: &str| {
        let method = Method::GET;
        let headers = HeaderMap::new();
        let found = table.find(&RouteRequest {
            port: 80,
            target: &crate::Target::new(host, "/").unwrap(),
            method: &method,
            headers: &headers,
        });
        found.map(|found| found.rule.backends[0].service.name.clone())
    };
    assert_eq!(find("a.test").as_deref(), Some("old"));
    assert_eq!((find("b.test").as_deref(), find("x.w.test")), (Some("wide"), None));
}

#[test]
fn unsupported_rule_returns_503() {
    let source = |needs: u32, path: &str, filters: &str| {
        let rule = format!(
            r#"{{"matches":[{{"path":{path}}}],"filters":[{filters}],"backends":[{{"service":{{"name":"web"}}}}]}}"#
        );
        let json = format!(r#"{{"needs":{needs},"routes":[{{"ports":[80],"hosts":["a.test"],"rules":[{rule}]}}]}}"#);
        Source::decode(json.as_bytes()).expect("a source")
    };
    let public = source(1, r#"{"prefix":"/"}"#, "");
    let admin = r#"{"prefix":"/admin"}"#;
    for (protected, path) in [
        (source(LEVEL_MAX + 1, admin, ""), "/admin".to_owned()),
        (source(1, admin, r#"{"later":1}"#), "/admin".to_owned()),
        (source(1, r#"{"regex":["/admin(",false]}"#, ""), "/admin".to_owned()),
        (source(1, r#"{"regex":["/admin[0-9]{500}",false]}"#, ""), format!("/admin{}", "x".repeat(20_000))),
    ] {
        let table = Table::new([("public", &public), ("protected", &protected)]);
        assert_eq!([outcome(&table, &format!("a.test{path}")), outcome(&table, "a.test/x")], ["503", "web"]);
    }
}

#[test]
fn a_conflicting_listener_does_not_change_the_protocol_of_a_standard_port() {
    for (port, protocols, is_secure) in [
        (443, &[Protocol::Https, Protocol::Http][..], true),
        (8443, &[Protocol::Http, Protocol::Passthrough], true),
        (80, &[Protocol::Http, Protocol::Https], false),
        (443, &[Protocol::Http], false),
        (80, &[Protocol::Https], true),
    ] {
        let listeners = protocols.iter().map(|&protocol| Listener { port, protocol, ..Listener::default() }).collect();
        let source = Source { listeners, ..Source::default() };
        assert_eq!(Table::new([("gateways", &source)]).is_secure(port), is_secure, "{port} {protocols:?}");
    }
}

#[test]
fn an_update_compiles_only_its_own_hosts() {
    let source = |host: &str| {
        let ingress =
            api_json::json!({ "spec": { "rules": [{ "host": host, "http": { "paths": [{ "path": "/" }] } }] } });
        Some(crate::ingress::read(&ingress).source)
    };
    let mut builder = TableBuilder::default();
    builder.set("a", source("a.test"));
    builder.set("any", source(""));
    let before = builder.build();

    builder.set("b", source("b.test"));
    let after = builder.build();
    let compiled = |table: &Table| table.hosts.matching("a.test").map(Arc::as_ptr).collect::<Vec<_>>();
    assert_eq!(compiled(&before), compiled(&after));

    ["a", "any", "b"].into_iter().for_each(|name| builder.set(name, None));
    assert_eq!(builder.build().ports().count(), 0);
}
