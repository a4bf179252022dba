//! Tests how the Ingresses of a host are combined in each dialect.

use api_json::json;

use super::*;
use crate::source::{Filter, ToHttps};
use crate::{RouteRequest, Table, TableBuilder, Target};

const PEM_HEADER_BASE64: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t";

/// Reads `NAME HOST/PATH WORD...`. A word is a path type, an annotation, `class=NAME`, `tls`, `default` for a default
/// backend, or `lock` or `middleware` for an allowlist. The Service has the Ingress's name.
fn source(class: &str, age: usize, line: &str) -> (String, Source) {
    let words: Vec<&str> = line.split(' ').collect();
    let (host, path) = words[1].split_at(words[1].find('/').unwrap());
    let backend = json!({ "service": { "name": words[0], "port": { "number": 80 } } });

    let mut path = json!({ "path": path, "pathType": "Prefix", "backend": backend.clone() });
    let mut spec = json!({ "ingressClassName": class });
    let mut metadata = json!({ "namespace": "d", "creationTimestamp": age.to_string(), "annotations": {} });
    for word in &words[2..] {
        let word = match *word {
            "lock" => "allowlist-source-range=192.0.2.0/24",
            "middleware" => "router.middlewares=d-lan@kubernetescrd",
            other => other,
        };
        match word.split_once('=') {
            None if word == "tls" => spec["tls"] = json!([{ "hosts": [host] }]),
            None if word == "default" => spec["defaultBackend"] = backend.clone(),
            None => path["pathType"] = word.into(),
            Some(("class", class)) => spec["ingressClassName"] = class.into(),
            Some(("created", time)) => metadata["creationTimestamp"] = time.into(),
            Some((name, value)) => {
                let controller = if name.starts_with("router.") { "traefik" } else { "nginx" };
                metadata["annotations"][&*format!("{controller}.ingress.kubernetes.io/{name}")] = value.into();
            }
        }
    }
    spec["rules"] = json!([{ "host": host, "http": { "paths": [path] } }]);

    let lookup = |key: &str| {
        if key.ends_with("/ca") {
            return Some(json!({ "data": { "ca.crt": PEM_HEADER_BASE64 } }));
        }
        key.ends_with("/lan").then(|| json!({ "spec": { "ipAllowList": { "sourceRange": ["10.0.0.0/8"] } } }))
    };
    let parsed = read_in(&json!({ "metadata": metadata, "spec": spec }), &Settings::default(), &lookup);
    let sent = serde_json::to_vec(&parsed.source).unwrap();
    (format!("d/ingresses/{}", words[0]), Source::decode(&sent).unwrap())
}

/// Returns the proxy's status, or the names of the Ingress that serves a URL and of its guards.
fn outcome(table: &Table, url: &str) -> String {
    let (port, url) = url.strip_prefix("https://").map_or((HTTP, url), |url| (HTTPS, url));
    let (host, path) = url.split_at(url.find('/').unwrap());
    let target = &Target::new(host, path).unwrap();
    let request = RouteRequest { port, target, method: &http::Method::GET, headers: &http::HeaderMap::new() };

    let Some(found) = table.find(&request) else { return "404".into() };
    match &found.rule.filters[..] {
        [Filter::Respond(status), ..] => status.to_string(),
        [Filter::Redirect(to), ..] => to.status.to_string(),
        _ if port == HTTP && found.to_https == ToHttps::Always => "308".into(),
        _ => {
            let rules = [&found.rule].into_iter().chain(&found.guards);
            rules.map(|rule| rule.object.name.name.as_str()).collect::<Vec<_>>().join("+")
        }
    }
}

/// `ingresses` are ordered by age. Each case is a URL and its outcome.
#[track_caller]
fn check(classes: &str, ingresses: &[&str], cases: &[&str]) {
    for class in classes.split(' ') {
        let sources: Vec<_> = ingresses.iter().enumerate().map(|(age, line)| source(class, age, line)).collect();
        let table = Table::new(sources.iter().map(|(name, source)| (name.as_str(), source)));

        for (url, expect) in cases.iter().map(|case| case.split_once(' ').unwrap()) {
            assert_eq!(outcome(&table, url), expect, "class {class}: {url}");
        }
    }
}

const ALL: &str = "mesh nginx traefik";

#[test]
fn an_alias_has_all_paths_of_its_host() {
    check(ALL, &["site a/ server-alias=b", "admin a/admin lock"], &["b/admin admin", "b/x site"]);
    check(ALL, &["site a/ server-alias=b", "broken a/x auth-tls-secret=missing"], &["b/ 503"]);
    check("nginx", &["site a/ server-alias=*.w", "wild *.x.w/"], &["y.z.w/ site", "y.x.w/ site"]);
    check("nginx", &["site a/ server-alias=b,*.w", "own b/x", "wild *.w/"], &["b/ 404", "x.w/ wild", "y.x.w/ 404"]);
    check("nginx", &["first a/ server-alias=b", "second a/x server-alias=c"], &["b/x second", "c/x 404"]);
}

#[test]
fn an_alias_of_a_denied_host_does_not_publish_its_owner() {
    let (_, owner) = source("nginx", 0, "owner a/private");
    let (_, mut tenant) = source("nginx", 1, "tenant a/ server-alias=b");
    tenant.routes.retain(|route| route.hosts != ["a"]);

    let table = Table::new([("d/ingresses/owner", &owner), ("e/ingresses/tenant", &tenant)]);
    assert_eq!(outcome(&table, "b/private"), "tenant");
}

#[test]
fn one_expression_changes_the_whole_host_in_nginx() {
    let ingresses = ["site a/", "admin a/admin lock", "exact a/e.x Exact", "app a/app rewrite-target=/"];
    check("nginx", &ingresses, &["a/ADMINx admin", "a/E-X/y exact", "a/apple app"]);
    check("mesh", &ingresses, &["a/ADMINx admin", "a/E-X/y site", "a/apple site"]);
    check("nginx", &["site a/ use-regex=true", "v a/v[12]", "bad a/b("], &["a/v2 v", "a/b 503"]);
    check("mesh nginx", &["site a/ rewrite-target=/", "admin a/admin lock"], &["a/ADMIN site"]);
    check("mesh nginx", &["site a/", "admin a/x$|/y lock use-regex=true"], &["a/z/y admin", "a/x%0A 400"]);
}

#[test]
fn nginx_selects_one_server_and_one_location() {
    let ingresses = ["dir a.w/dir/", "wild *.w/", "any /"];
    check("nginx", &ingresses, &["a.w/dir 301", "a.w/dir/ dir", "a.w/x 404", "b.w/ wild", "c.b.w/ any"]);
    check("mesh", &ingresses, &["a.w/dir dir", "a.w/x wild"]);
    check("mesh nginx", &["old a/x default", "young a/x default"], &["a/x old", "a/y old"]);
    check("nginx", &["a a/ created=0", "b a/ created=0"], &["a/ b"]);
    check("nginx", &["secure a/x tls", "site a/", "plain a/y ssl-redirect=false"], &["a/ 308", "a/y plain"]);
    check(ALL, &["site a/", "app a/x app-root=/x from-to-www-redirect=true"], &["a/ 302", "www.a/y 308"]);
    check("nginx", &["site a/ from-to-www-redirect=true", "own www.a/x"], &["www.a/y 404"]);
}

#[test]
fn traefik_compares_characters_and_prefers_the_longest_rule() {
    let ingresses = ["site a/", "api a/api", "admin a/admin middleware"];
    check("traefik", &ingresses, &["a/api-docs api", "a/API site", "a/adminx admin"]);
    check("mesh", &ingresses, &["a/api-docs site", "a/adminx admin"]);
    check("traefik", &["site a.w/", "wild *.w/x", "exact a.w/e Exact"], &["a.w/x wild", "a.w/e site"]);
    check("mesh traefik", &["site a.w/", "wild *.w/x middleware"], &["a.w/x wild"]);
    check("mesh traefik", &["site a/ router.priority=100", "x a/x middleware"], &["a/x site"]);
    check("traefik", &["site a/x default tls"], &["a/x site", "a/y 404"]);

    let expression = "css a/[a-z]+.css$ ImplementationSpecific router.pathmatcher=PathRegexp";
    check("mesh traefik", &["site a/", expression], &["a/1/x.css css", "a/X.css site"]);
    check("mesh traefik", &["site a/", "x a/x router.priority=high"], &["a/x 503"]);
}

#[test]
fn an_escaped_slash_passes_no_protection() {
    check("mesh traefik", &["site a/ middleware", "open a/x/y"], &["a/x%2Fy site", "a/x/y open"]);
    check(ALL, &["site a/", "admin a/x/y middleware"], &["a/x%2Fy admin", "a/%2fx/y admin"]);
}

#[test]
fn entry_points_are_separate() {
    let web = "web a/ router.entrypoints=web";
    let secure = "secure a/ router.entrypoints=websecure middleware";
    check("mesh traefik", &[web, secure], &["a/ web", "https://a/ secure"]);
    check("mesh traefik", &[secure, web], &["a/ web", "https://a/ secure"]);
    check("mesh traefik", &[web], &["https://a/ 404"]);
    check(ALL, &[secure], &["a/ 308"]);
    check(ALL, &["site a/", "x a/x router.tls=true middleware"], &["a/x 308"]);
    check(ALL, &["site a/", "x a/x router.entrypoints=web middleware"], &["https://a/x x"]);
}

#[test]
fn a_narrower_protected_path_stays_protected() {
    check(ALL, &["site a/", "login a/wp-login ImplementationSpecific lock"], &["a/wp-login.php login"]);
    check("mesh nginx", &["site a/ lock", "open a/pub ImplementationSpecific"], &["a/pubx site", "a/pub/x open"]);
    check(ALL, &["site a/", "x a/x Exact lock", "y a/y/* ImplementationSpecific lock"], &["a/x x", "a/y/z y"]);
    check(ALL, &["a a/ created=0", "b a/ created=0 lock", "c a/ created=0"], &["a/ b"]);

    let both = ["all a/(.*) use-regex=true lock", "v1 a/v1 allowlist-source-range=::1"];
    check("nginx", &both, &["a/v1 all+v1"]);
    check("mesh", &both, &["a/v1 v1+all"]);
}

#[test]
fn a_protected_path_does_not_replace_a_redirect() {
    check("nginx", &["root a/ Exact lock app-root=/x"], &["a/ 302"]);
    check("nginx", &["old a/", "duplicate a/ app-root=/x"], &["a/ old"]);
    check("nginx", &["dir a/x/ lock"], &["a/x 301"]);
    check("traefik", &["site a/ force-ssl-redirect=true", "x a/x Exact middleware"], &["a/x 308", "https://a/x x"]);
}

#[test]
fn mixed_classes_follow_mesh_and_keep_their_protections() {
    let ingresses = ["site a/", "n a/n class=nginx use-regex=true lock", "t a/t class=traefik middleware", "p a/p"];
    check(ALL, &ingresses, &["a/N n", "a/tx t", "a/px site"]);

    let solver = "solver a/.well-known/acme-challenge/t ImplementationSpecific class=mesh";
    check("traefik", &["p a/p", solver], &["a/px p", "a/.well-known/acme-challenge/t solver"]);
}

#[test]
fn updates_give_the_same_table_as_a_fresh_start() {
    let lines = ["site a/ server-alias=b,*.w", "x a/x lock", "own b/x", "r a/r use-regex=true", "wild *.w/x", "any /"];
    let sources: Vec<_> = lines.iter().enumerate().map(|(age, line)| source("nginx", age, line)).collect();
    let mut builder = TableBuilder::default();
    let mut present = BTreeSet::new();

    // A Gray code visits every subset, with one change at a time.
    for step in 1_usize..1 << lines.len() {
        let index = step.trailing_zeros() as usize;
        let is_added = !present.remove(&index) && present.insert(index);
        builder.set(&sources[index].0, is_added.then(|| sources[index].1.clone()));

        let updated = builder.build();
        let fresh = Table::new(present.iter().map(|index| (sources[*index].0.as_str(), &sources[*index].1)));
        assert!(updated.services().eq(fresh.services()));
        for url in ["a/x", "a/X", "b/", "b/x", "b/X", "c.w/x", "d.c.w/x", "e/"] {
            assert_eq!(outcome(&updated, url), outcome(&fresh, url), "{present:?} {url}");
        }
    }
}

fn find_on_https(class: &str, ingresses: &[&str], path: &str) -> crate::RouteMatch {
    let sources: Vec<_> = ingresses.iter().map(|line| source(class, 0, line)).collect();
    let table = Table::new(sources.iter().map(|(name, source)| (name.as_str(), source)));

    let target = &Target::new("a", path).unwrap();
    let request = RouteRequest { port: HTTPS, target, method: &http::Method::GET, headers: &http::HeaderMap::new() };
    table.find(&request).unwrap()
}

#[test]
fn an_optional_client_certificate_does_not_replace_a_required_one() {
    let optional = "optional a/x auth-tls-secret=d/ca auth-tls-verify-client=optional";
    let ingresses = ["site a/", "required a/y auth-tls-secret=d/ca", optional];

    for class in ["mesh", "nginx"] {
        for path in ["/", "/x", "/y"] {
            assert!(!find_on_https(class, &ingresses, path).client_ca().unwrap().optional, "class {class}: {path}");
        }
    }
}

#[test]
fn canaries_of_the_same_second_are_in_the_order_of_nginx() {
    let ingresses = ["site a/", "first a/ canary=true canary-weight=1", "last a/ canary=true canary-weight=1"];

    let found = find_on_https("nginx", &ingresses, "/");
    assert_eq!(found.rule.canary.as_ref().unwrap().backend.service.name, "last");
}
