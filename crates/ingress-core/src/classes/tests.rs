//! Tests which controller serves a class, an Ingress and a host, and at which address.

use std::net::SocketAddr;

use api_json::json;
use http::{HeaderMap, Method};

use super::handover::{NGINX_PREFIX, on_write, original, reasons};
use super::shared_ports::{SharedPorts, object_hosts};
use super::*;
use crate::claims::Sharing;
use crate::gateway::Key;
use crate::registry::Registry;
use crate::settings::Settings;
use crate::source::Filter;
use crate::table::tests::outcome;
use crate::{RouteRequest, Table, Target};

const OWN: (&str, &str) = ("mesh", CONTROLLER);
const TRAEFIK: (&str, &str) = ("traefik", TRAEFIK_CONTROLLER);
const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

fn class((name, controller): &(&str, &str)) -> IngressClass {
    json!({ "metadata": { "name": name }, "spec": { "controller": controller } }).into()
}

fn classes(adopt: &str, objects: &[(&str, &str)]) -> Classes {
    let (settings, _) = Settings::read(&json!({ "data": { "adopt-classes": adopt } }));
    settings.with_classes(&objects.iter().map(class).collect::<Vec<_>>()).classes
}

/// Returns an Ingress for `host/path` whose namespace and Service have its name.
fn web(name: &str, class: &str, url: &str) -> Ingress {
    let (host, path) = url.split_at(url.find('/').expect("a path"));
    let backend = json!({ "service": { "name": name, "port": { "number": 80 } } });
    let rule =
        json!({ "host": host, "http": { "paths": [{ "path": path, "pathType": "Prefix", "backend": backend }] } });
    let class = Some(class).filter(|class| !class.is_empty());

    Ingress::from(json!({
        "metadata": { "namespace": name, "name": name },
        "spec": { "ingressClassName": class, "rules": [rule], "tls": [{ "secretName": name }] },
    }))
}

fn annotated(mut ingress: Ingress, name: &str, value: &str) -> Ingress {
    let name = if name.contains('/') { name.to_owned() } else { format!("{NGINX_PREFIX}{name}") };
    ingress.as_value_mut()["metadata"]["annotations"][name] = value.into();
    ingress
}

fn protected(ingress: Ingress) -> Ingress {
    annotated(ingress, "allowlist-source-range", "10.0.0.0/8")
}

#[test]
fn adopts_classes_whose_controller_is_not_installed() {
    for (adopt, objects, expected) in [
        ("", &[OWN][..], "mesh nginx traefik"),
        ("", &[], ""),
        ("", &[("internal", DEDICATED_CONTROLLER)], "internal"),
        ("", &[OWN, ("nginx", "nginx.org/ingress-controller")], "mesh traefik"),
        ("", &[OWN, ("traefik-2", TRAEFIK_CONTROLLER)], "mesh nginx"),
        ("none", &[OWN], "mesh"),
        ("public, nginx", &[OWN], "mesh nginx public"),
    ] {
        let classes = classes(adopt, objects);
        let served: Vec<&str> = classes.owners.keys().map(String::as_str).filter(|name| classes.serves(name)).collect();

        assert_eq!(served.join(" "), expected, "{adopt} {objects:?}");
    }

    assert_eq!(classes("nginx", &[OWN, ("nginx", DEDICATED_CONTROLLER)]).owner("nginx"), Some(ClassOwner::Dedicated));
}

#[test]
fn a_class_follows_the_controller_in_its_annotation_or_name() {
    let mut lan = class(&("lan", DEDICATED_CONTROLLER));
    lan.as_value_mut()["metadata"]["annotations"][RULES_ANNOTATION] = "traefik".into();
    let settings = Settings::default().with_classes(&[lan, class(&OWN)]);
    let of_class = |class| web("a", class, "a.test/");

    for (ingress, expected) in [
        (of_class("nginx-internal"), Dialect::Nginx),
        (of_class("public-traefik"), Dialect::Traefik),
        (of_class("lan"), Dialect::Traefik),
        (of_class("other"), Dialect::Mesh),
        (annotated(of_class("mesh"), handover::ORIGINAL_CLASS, "traefik"), Dialect::Traefik),
        (annotated(of_class("nginx"), handover::ORIGINAL_CLASS, "traefik"), Dialect::Nginx),
    ] {
        assert_eq!(settings.classes.dialect(ingress.as_value()), expected, "{ingress:?}");
    }
}

#[test]
fn a_dedicated_class_is_served_only_at_its_address_and_keeps_tenants_apart() {
    let mut registry = Registry::default();
    registry.set_policy(Sharing::default(), true);
    for (revision, ingress) in (1..).zip([
        web("public", "mesh", "public.test/"),
        web("owner", "internal", "internal.test/app"),
        web("late", "internal", "internal.test/late"),
        web("hostless", "internal", "/rest"),
    ]) {
        let mut source = ingress::read(ingress.as_value()).source;
        if ingress::class(ingress.as_value()) == "internal" {
            dedicate(&mut source, "internal");
        }
        registry.set(
            Key { plural: "ingresses", name: Name::new(ingress.metadata().name(), "web") },
            Some(source),
            revision,
        );
    }
    registry.resolve();

    let table = |addresses| {
        let sources: Vec<Source> = registry.all_allowed().chain([address_source("internal", addresses)]).collect();
        let names: Vec<String> = (0..sources.len()).map(|number| format!("{number}/ingresses/web")).collect();
        Table::new(names.iter().map(String::as_str).zip(&sources))
    };
    let outcomes = |table: &Table| {
        ["public.test/", "internal.test/app", "internal.test/late", "internal.test/rest"].map(|url| outcome(table, url))
    };

    let pending = table(Vec::new());
    assert_eq!(outcomes(&pending), ["public", "404", "404", "404"]);
    assert!(pending.at(Some(ADDRESS), 80).is_none());

    let nodes = table(vec![ADDRESS]);
    assert_eq!(outcomes(&nodes), ["public", "404", "404", "404"]);
    assert_eq!(nodes.certificates(443, "internal.test").count(), 0);

    let own = nodes.at(Some(ADDRESS), 80).expect("the table of the class");
    assert_eq!(outcomes(own), ["404", "owner", "404", "404"]);
    assert_eq!(Vec::from_iter(own.certificates(443, "internal.test")), [&Name::new("owner", "owner")]);
    assert!(!own.is_misdirected(443, "other.test", "internal.test"));
}

#[test]
fn a_protected_ingress_is_never_stored_for_traefik() {
    let installed = classes("", &[OWN, TRAEFIK]);
    let open = web("a", "traefik", "a.test/");
    let classless = protected(web("a", "", "a.test/"));

    for (new, old, is_retained) in [
        (open.clone(), None, false),
        (annotated(open.clone(), "proxy-body-size", "0"), None, false),
        (annotated(open.clone(), "server-snippet", "deny all;"), None, true),
        (annotated(open.clone(), handover::ORIGINAL_CLASS, "traefik"), None, true),
        (protected(open.clone()), None, true),
        (protected(open.clone()), Some(open.clone()), true),
        (protected(open.clone()), Some(protected(open.clone())), false),
        (classless.clone(), Some(protected(web("a", "mesh", "a.test/"))), true),
        (annotated(classless, "kubernetes.io/ingress.class", "traefik"), None, true),
        (protected(web("a", "nginx", "a.test/")), None, false),
    ] {
        let stored = on_write(&new, old.as_ref(), &installed);
        assert_eq!(stored.is_some(), is_retained, "{new:?}");

        if let Some(stored) = stored {
            assert!(!installed.is_for_traefik(&stored), "{stored:?}");
            assert_eq!(ingress::class(original(&stored, &installed).as_value()), ingress::class(new.as_value()));
        }
    }

    assert_eq!(on_write(&protected(open), None, &classes("", &[OWN])), None);
}

#[test]
fn a_host_stays_with_one_controller() {
    let installed = classes("", &[OWN, TRAEFIK, ("internal", DEDICATED_CONTROLLER)]);

    for (other, expected) in [
        (protected(web("other", "traefik", "a.test/admin")), "other site"),
        (protected(web("other", "traefik", "b.test/admin")), "other"),
        (protected(web("other", "nginx", "a.test/")), "site"),
        (web("other", "mesh", "a.test/api"), "site"),
        (web("other", "mesh", "a.test/"), ""),
        (web("other", "internal", "a.test/admin"), ""),
        (web("other", "traefik", "a.test/api"), ""),
    ] {
        let ingresses = [web("site", "traefik", "a.test/"), other];
        let retained = Vec::from_iter(reasons(&ingresses, &installed, |_| None).into_keys());

        assert_eq!(retained.join(" "), expected, "{:?}", ingresses[1]);
    }
}

#[test]
fn shared_ports_are_divided_by_the_most_specific_host() {
    let sources = [
        web("a", "mesh", "mesh.test/"),
        web("a", "mesh", "*.apps.test/"),
        web("a", "mesh", "both.test/"),
        web("b", "mesh", "owned.test/"),
        protected(web("a", "nginx", "private.test/")),
    ]
    .map(|ingress| ingress::read(ingress.as_value()).source);
    let rule = "Host(`X.apps.test`, `owned.test`) || (Host(`both.test`, \"private.test\") && PathPrefix(`/a`))";
    let route = json!({ "spec": { "routes": [{ "match": rule }, { "match": "HostSNI(`*`)" }] } });

    let mut shared = SharedPorts { addresses: [ADDRESS].into(), ..SharedPorts::default() };
    let traefik_hosts = object_hosts(&route).into_iter().map(|host| (host, ["a".to_owned()].into())).collect();
    let contested = shared.divide(&sources, &traefik_hosts);
    assert_eq!(Vec::from_iter(contested.keys()), ["both.test", "owned.test", "private.test"]);

    for (host, expected) in [
        ("mesh.test", false),
        ("owned.test", false),
        ("y.apps.test", false),
        ("private.test", false),
        ("x.apps.test", true),
        ("both.test", true),
        ("unknown.test", true),
    ] {
        assert_eq!(shared.forwards(SocketAddr::new(ADDRESS, 443), host), expected, "{host}");
        assert!(!shared.forwards(SocketAddr::new(ADDRESS, 8080), host));
        assert!(!shared.forwards(SocketAddr::from(([192, 0, 2, 2], 443)), host));
    }
}

#[test]
fn shared_ports_format_is_stable() {
    let sample =
        r#"{"service":{"namespace":"n","name":"t"},"addresses":["192.0.2.1"],"hosts":{"":"traefik","a.test":"mesh"}}"#;
    let read: SharedPorts = serde_json::from_str(sample).expect("the sample");

    assert_eq!(serde_json::to_string(&read).expect("JSON"), sample);
}

#[test]
fn acme_challenges_are_answered_at_the_address_of_a_class() {
    let mut source = ingress::read(protected(web("a", "nginx", "a.test/")).as_value()).source;
    dedicate(&mut source, "nginx");
    let challenges = crate::acme::challenge_source("thumbprint", ["a.test".to_owned()].into()).expect("a source");
    let address = address_source("nginx", vec![ADDRESS]);
    let tables = Table::new([("a/ingresses/a", &source), ("acme", &challenges), ("address", &address)]);

    let target = Target::new("a.test", "/.well-known/acme-challenge/token").expect("a valid target");
    let request = RouteRequest { port: 80, target: &target, method: &Method::GET, headers: &HeaderMap::new() };
    let found = tables.at(Some(ADDRESS), 80).and_then(|table| table.find(&request)).expect("a rule");

    assert_eq!(found.rule.filters, [Filter::Challenge("thumbprint".to_owned())]);
}
