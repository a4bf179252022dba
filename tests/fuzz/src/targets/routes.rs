//! Ingress fields that tenants control, and the route data that data planes receive.

use api_json::json;
use ingress_core::{RouteRequest, Source, Table};

use super::{text, texts};
use crate::Target;

fn find(source: &Source, path: &str) -> Option<ingress_core::RouteMatch> {
    let method = http::Method::GET;
    let headers = http::HeaderMap::new();
    Table::new([("web", source)]).find(&RouteRequest {
        port: 80,
        target: &ingress_core::Target::new("a.test", path).ok()?,
        method: &method,
        headers: &headers,
    })
}

/// A path's regular expression, with a request path on the next line.
pub(super) const REGEX: Target = Target {
    name: "Ingress path",
    run: |bytes| {
        let input = text(bytes);
        let (expression, path) = input.split_once('\n').unwrap_or((&input, "/"));
        let ingress = json!({
            "metadata": { "annotations": { "nginx.ingress.kubernetes.io/use-regex": "true" } },
            "spec": { "rules": [{ "http": { "paths": [{ "path": expression }] } }] },
        });

        let source = ingress_core::ingress::read(&ingress).source;
        let is_served = find(&source, path).is_some();

        let later = Source { needs: u32::MAX, ..source };
        assert!(
            !is_served || find(&later, path).is_some(),
            "a blocked rule must still match the paths that it would have served"
        );
    },
    seeds: || texts(&["/app(/|$)(.*)\n/App/a", "^/a\\.b[^]/]{2,9}|/c\n/c", "/admin/(?!login)\n/admin/%0a"]),
};

/// An encoded route source, possibly from a later release.
pub(super) const SOURCE: Target = Target {
    name: "route source",
    run: |bytes| drop(Source::decode(bytes).map(|source| find(&source, "/a/b"))),
    seeds: || {
        texts(&[
            r#"{"routes":[{"ports":[80],"hosts":["*.test"],"rules":[{"matches":[{"path":{"regex":["/a(.*)",true]}}],"filters":[{"later":1}]}]}]}"#,
        ])
    },
};

/// Annotations, as `name=value` pairs separated by `|`.
pub(super) const ANNOTATIONS: Target = Target {
    name: "Ingress annotations",
    run: |bytes| {
        let input = text(bytes);
        let backend = json!({ "service": { "name": "web" } });
        let mut ingress = json!({ "metadata": { "annotations": {} }, "spec": { "defaultBackend": backend } });
        for (name, value) in input.split('|').filter_map(|pair| pair.split_once('=')) {
            ingress["metadata"]["annotations"][&*format!("nginx.ingress.kubernetes.io/{name}")] = value.into();
        }

        let source = ingress_core::ingress::read(&ingress).source;
        let sent = serde_json::to_vec(&source).expect("JSON");
        assert_eq!(Source::decode(&sent).ok().as_ref(), Some(&source), "a data plane receives what a voter read");
        find(&source, "/");
    },
    seeds: || {
        texts(&[
            "auth-url=https://a.test:1/${uri}x|auth-signin=https://$host/?a|auth-response-headers=a, b",
            "configuration-snippet=more_set_headers 'a: \\'b'; # c\nproxy_set_header d $http_e;",
            "limit-rpm=6|proxy-body-size=8m|proxy-read-timeout=5s|enable-cors=1|server-alias=*.a.test|affinity=cookie",
        ])
    },
};

/// The spec of a Middleware, as JSON.
pub(super) const MIDDLEWARE: Target = Target {
    name: "Traefik Middleware",
    run: |bytes| {
        let Ok(spec) = serde_json::from_slice::<api_json::Value>(bytes) else { return };
        let annotations = json!({ "traefik.ingress.kubernetes.io/router.middlewares": "default-a@kubernetescrd" });
        let ingress = json!({ "metadata": { "annotations": annotations } });

        let parsed = ingress_core::ingress::read_in(&ingress, &Default::default(), &|_| Some(json!({ "spec": spec })));
        let sent = serde_json::to_vec(&parsed.source).expect("JSON");
        assert_eq!(Source::decode(&sent).ok(), Some(parsed.source), "a data plane receives what a voter read");
    },
    seeds: || {
        texts(&[
            r#"{"redirectRegex":{"regex":"^(?i)/a/(?P<b>.{1,9})","replacement":"/$b"}}"#,
            r#"{"errors":{"status":["401-403"],"service":{"name":"a","port":80},"query":"/{url}"}}"#,
            r#"{"ipAllowList":{"sourceRange":["::ffff:10.0.0.0/104"]},"rateLimit":{"average":1,"period":"1m"}}"#,
            r#"{"chain":{"middlewares":[{"name":"a-b-c@kubernetescrd"}]}}"#,
        ])
    },
};
