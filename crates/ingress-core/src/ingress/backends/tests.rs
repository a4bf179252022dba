//! Tests how far the servers that a tenant names may lead.

use api_json::{Value, json};
use auth::exposure::RESTRICTED;

use super::*;
use crate::settings::Settings;

fn lookup(key: &str) -> Option<Value> {
    let alias = |annotations: Value| {
        let spec = json!({ "type": "ExternalName", "externalName": "192.0.2.1", "ports": [{ "port": 80 }] });
        json!({ "metadata": { "annotations": annotations }, "spec": spec })
    };

    Some(match key {
        "core/services/team/admins" | "core/services/open/admins" => alias(json!({})),
        "core/services/team/tenants" => alias(json!({ RESTRICTED: "true" })),
        "core/services/isolated/sso" => json!({ "metadata": { "annotations": { AUTH_SERVER: "true" } } }),
        "networking.k8s.io/networkpolicies/isolated/" => json!([{ "spec": { "policyTypes": ["Ingress"] } }]),
        _ => return None,
    })
}

/// Returns the reach of an Ingress's authentication server, or `None` if the Ingress is not served.
fn reach(host: &str, is_tenants: bool) -> Option<Reach> {
    let mut annotations = json!({ "nginx.ingress.kubernetes.io/auth-url": format!("http://{host}/") });
    if is_tenants {
        annotations[RESTRICTED] = "true".into();
    }
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let ingress = json!({ "metadata": { "namespace": "team", "annotations": annotations }, "spec": { "defaultBackend": backend } });

    let parsed = crate::ingress::read_in(&ingress, &Settings::default(), &lookup);
    if parsed.report.is_refused() {
        return None;
    }
    Some(parsed.source.options?.access.external.as_ref()?.backend.as_ref()?.reach)
}

#[test]
fn reach_depends_on_the_author_of_the_host_and_port() {
    use Reach::{Nodes, Outside, Websites};

    for (host, for_administrator, for_tenant) in [
        ("sso.example.com", Nodes, Some(Websites)),
        ("admins.team.svc", Nodes, Some(Nodes)),
        ("admins.team.svc:30080", Nodes, Some(Outside)),
        ("admins.open.svc", Nodes, Some(Outside)),
        ("tenants.team.svc", Outside, Some(Outside)),
        ("web.open.svc", Nodes, Some(Nodes)),
        ("sso.isolated.svc", Nodes, Some(Nodes)),
        ("web.isolated.svc", Nodes, None),
    ] {
        assert_eq!(reach(host, false), Some(for_administrator), "{host}");
        assert_eq!(reach(host, true), for_tenant, "{host}");
    }
}

#[test]
fn names_resolve_as_in_a_pod() {
    let lookup = |key: &str| key.ends_with("/sso").then(|| json!({ "spec": { "clusterIP": "None" } }));
    let environment = Environment {
        lookup: &lookup,
        settings: &Settings::default(),
        namespace: "team",
        dialect: Default::default(),
        is_restricted: false,
    };

    for (url, expected) in [
        ("http://sso", "in team"),
        ("http://sso.dev:9091", "in dev"),
        ("http://SSO.qa", "in qa"),
        ("https://sso.net:8443", "in net"),
        ("https://sso.io.svc", "in io"),
        ("http://absent.dev.svc.cluster.local.", "in dev"),
        ("http://absent.dev", "outside"),
        ("https://sso.dev.", "outside"),
        ("http://sso.com", "outside"),
        ("https://sso.io", "both a Service and a public domain"),
        ("http://sso-0.sso.dev", "single pod"),
        ("http://sso-0.sso.dev.svc.cluster.local", "single pod"),
    ] {
        let outcome = match of_url(&environment, &Template::parse(url).unwrap()).map(Option::unwrap) {
            Ok(backend) if backend.external.is_some() => "outside".to_owned(),
            Ok(backend) => format!("in {}", backend.service.namespace),
            Err(error) => error.to_string(),
        };
        assert!(outcome.contains(expected), "{url}: {outcome}");
    }
}
