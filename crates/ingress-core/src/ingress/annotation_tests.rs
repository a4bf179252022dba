//! Tests what each annotation, Middleware and ExternalName Service is translated to.

use api_json::json;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::*;
use crate::source::Backend;

const CLASS: &str = "kubernetes.io/ingress.class";
const TRAEFIK: &str = "traefik.ingress.kubernetes.io/";
const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

fn lookup(key: &str) -> Option<Value> {
    let secret = |key: &str, bytes: &[u8]| json!({ "data": { key: STANDARD.encode(bytes) } });
    let alias = |host: &str| json!({ "spec": { "type": "ExternalName", "externalName": host, "ports": [{ "port": 80, "targetPort": 81 }] } });
    let utf16: Vec<u8> = "\u{feff}ann:{SHA}x\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    Some(match key {
        "core/secrets/d/users" | "core/secrets/kube-system/users" => secret("auth", b"ann:$apr1$a$b\n"),
        "core/secrets/d/windows" => secret("auth", &utf16),
        "core/secrets/d/returns" => secret("auth", b"ann:{SHA}x\rbob:{SHA}y"),
        "core/secrets/d/empty" => secret("auth", b""),
        "core/secrets/d/plain" => secret("auth", b"ann:hunter2"),
        "core/secrets/d/slow" => secret("auth", b"ann:$2y$31$x"),
        "core/secrets/d/ca" => secret("ca.crt", b"-----BEGIN CERTIFICATE-----"),
        "core/services/d/near" => alias("web.d.svc.cluster.local."),
        "core/services/d/other" => alias("web.e.svc.cluster.local"),
        "core/services/d/nas" => alias("nas.lan"),
        "core/services/auth/proxy" | "core/services/com/example" => json!({}),
        "traefik.io/middlewares/kube-system/basic" => json!({ "spec": { "basicAuth": { "secret": "users" } } }),
        "traefik.io/middlewares/d/gzip" => json!({ "spec": { "compress": {} } }),
        "traefik.io/middlewares/d/deep" => {
            json!({ "spec": { "ipAllowList": { "sourceRange": ["::1"], "ipStrategy": { "later": 1 } } } })
        }
        "traefik.io/middlewares/d/loop" => json!({ "spec": { "chain": { "middlewares": [{ "name": "loop" }] } } }),
        "traefik.io/middlewares/d/rate" => json!({ "spec": { "rateLimit": { "average": 6, "period": "1m" } } }),
        "traefik.io/middlewares/d/pruned" => json!({ "spec": {} }),
        "traefik.io/middlewares/d/plugin" => json!({ "spec": { "plugin": { "crowdsec": {} } } }),
        "traefik.io/middlewares/single-sign/on" | "traefik.io/middlewares/d-e/f" => {
            json!({ "spec": { "ipAllowList": { "sourceRange": ["::1"] } } })
        }
        "traefik.io/tlsoptions/d/modern" => json!({ "spec": { "minVersion": "VersionTLS12" } }),
        "traefik.io/tlsoptions/d/mutual" => json!({ "spec": { "clientAuth": {} } }),
        "traefik.io/serverstransports/d/own" => json!({ "spec": { "serverName": "nas.test" } }),
        "traefik.io/serverstransports/d/mutual" => json!({ "spec": { "certificatesSecrets": ["a"] } }),
        "core/services/d/guarded" => annotated_service("Middlewares", "d-basic@kubernetescrd"),
        "core/services/d/verified" => annotated_service("serverstransport", "d-own@kubernetescrd"),
        "core/services/d/mutual" => annotated_service("serverstransport", "d-mutual@kubernetescrd"),
        _ => return None,
    })
}

fn annotated_service(option: &str, value: &str) -> Value {
    let name = format!("{TRAEFIK}service.{option}");
    json!({ "metadata": { "annotations": { name: value } }, "spec": { "ports": [{ "name": "https", "port": 80 }] } })
}

/// `annotations` are `name=value` pairs, separated by `|`.
fn parse(annotations: &str, service: &str) -> ParsedIngress {
    let mut object = json!({ "metadata": { "namespace": "d", "annotations": {} } });
    for (name, value) in annotations.split('|').filter_map(|pair| pair.split_once('=')) {
        let name = if name.contains('/') { name.to_owned() } else { format!("nginx.ingress.kubernetes.io/{name}") };
        object["metadata"]["annotations"][&*name] = value.into();
    }
    let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
    object["spec"] =
        json!({ "rules": [{ "host": "a.test", "http": { "paths": [{ "path": "/", "backend": backend }] } }] });
    read_in(&object, &Settings::default(), &lookup)
}

#[test]
fn supported_annotations_are_translated_without_a_report() {
    for (annotations, expect) in [
        ("ssl-redirect=False|proxy-body-size=|helm.sh/authors=x|proxy-buffering=on", r#""toHttps":"never""#),
        ("force-ssl-redirect=true", r#""toHttps":"always""#),
        ("whitelist-source-range=10.0.0.0/8, 192.0.2.1", r#""clients":["10.0.0.0/8","192.0.2.1/32"]"#),
        ("proxy-body-size=8M|proxy-read-timeout=3600", r#""backendTimeout":3600000,"bodyLimit":8388608"#),
        ("denylist-source-range=::ffff:192.0.2.0/120", r#""refusedClients":["192.0.2.0/24"]"#),
        (&format!("{TRAEFIK}router.Middlewares=single-sign-on@kubernetescrd"), r#""ranges":["::1/128"]"#),
        ("backend-protocol=GRPC", r#""speaks":"h2c""#),
        ("auth-type=basic|auth-secret=d/users", r#""users":{"ann":"$apr1$a$b"}"#),
        ("auth-type=basic|auth-secret=windows", r#""users":{"ann":"{SHA}x"}"#),
        ("auth-type=basic|auth-secret=returns", r#""bob":"{SHA}y""#),
        ("auth-url=http://proxy.auth:4180/auth", r#"{"namespace":"auth","name":"proxy"},"port":{"number":4180}"#),
        ("auth-url=https://example.com/auth", r#""external":"example.com""#),
        (
            "auth-url=https://$host/auth|auth-signin=https://$host/start",
            "/start?rd=$scheme://$http_host$escaped_request_uri",
        ),
        ("auth-url=https://$host/auth|auth-signin=https://$host/start?rd=/", r#"/start?rd=/""#),
        ("enable-cors=true", r#""credentials":false"#),
        ("enable-cors=true|cors-allow-origin=https://b.test", r#""credentials":true"#),
        ("affinity=cookie|session-cookie-max-age=60", "; Path=/; HttpOnly; Max-Age=60"),
        ("limit-rpm=6", r#"{"interval":10000000,"burst":31}"#),
        ("from-to-www-redirect=true", r#""hosts":["www.a.test"]"#),
        ("server-alias=B.test", r#""aliasOf":"a.test""#),
        ("ssl-passthrough=true", r#""passthrough":true"#),
        ("canary=true|canary-weight=10", r#""routes":[],"canaries":[{"host":"a.test","path":"/""#),
        ("configuration-snippet=more_set_headers \"A: b;c\"; # x\nproxy_set_header D $host;", r#""set":[["a","b;c"]]"#),
        (&format!("{MIDDLEWARES}=kube-system-basic@kubernetescrd"), r#""realm":"traefik""#),
        (&format!("{MIDDLEWARES}=d-rate@kubernetescrd"), r#"{"interval":10000000,"burst":1}"#),
    ] {
        let ParsedIngress { source, report } = parse(annotations, "web");
        assert_eq!(report, Report::default(), "{annotations}");
        let json = serde_json::to_string(&source).unwrap();
        assert!(json.contains(expect), "{annotations}: {json}");
        assert_eq!(Source::decode(json.as_bytes()).unwrap(), source);
    }
}

#[test]
fn other_annotations_are_reported() {
    use Effect::{BlocksHosts, BlocksPaths, Ignored};
    for (annotations, is_invalid, effect, why) in [
        ("proxy-body-size=8 MB", true, BlocksPaths, "must be a size"),
        ("ssl-redirect=no", true, BlocksPaths, "must be true or false"),
        ("mirror-target=http://a", false, Ignored, "RequestMirror"),
        ("haproxy.org/timeout-server=5s", false, Ignored, "not supported"),
        ("whitelist-source-range=office", true, BlocksPaths, "\"office\" is not an IP address"),
        ("auth-type=basic|auth-secret=missing", false, BlocksPaths, "Secret d/missing does not exist"),
        ("auth-type=basic|auth-secret=kube-system/users", false, BlocksPaths, "must be in namespace d"),
        ("auth-type=basic|auth-secret=plain", false, BlocksPaths, "the password of \"ann\" is not"),
        ("auth-type=basic|auth-secret=slow", false, BlocksPaths, "at most 14"),
        ("auth-type=basic|auth-secret=empty", false, BlocksPaths, "has no users"),
        ("auth-secret=users", false, BlocksPaths, "requires auth-type"),
        ("auth-url=auth", true, BlocksPaths, "must be a URL"),
        ("auth-url=http://$http_x_server/", false, BlocksPaths, "must be constant"),
        ("configuration-snippet=add_header A b; deny all;", false, BlocksPaths, "deny all is not supported"),
        ("configuration-snippet=proxy_set_header Content-Length 0;", false, BlocksPaths, "cannot be set"),
        ("auth-tls-secret=ca|auth-tls-match-cn=CN=a", false, BlocksHosts, "not supported"),
        ("ssl-passthrough=true|allowlist-source-range=::1", false, BlocksHosts, "cannot be combined"),
        (&format!("{MIDDLEWARES}=d-gzip@kubernetescrd"), false, Ignored, "compress is not supported"),
        (&format!("{MIDDLEWARES}=d-deep@kubernetescrd"), false, BlocksPaths, "unknown field `later`"),
        (&format!("{MIDDLEWARES}=d-loop@kubernetescrd"), false, BlocksPaths, "more than 32"),
        (&format!("{MIDDLEWARES}=e-auth@kubernetescrd"), false, BlocksPaths, "e-auth does not exist"),
    ] {
        let ParsedIngress { mut source, report } = parse(annotations, "web");
        let [problem] = &report.problems[..] else { panic!("{annotations}: {report:?}") };
        assert_eq!((problem.is_invalid, problem.effect), (is_invalid, effect), "{annotations}");
        assert!(problem.why.contains(why) && !problem.why.contains("hunter2"), "{annotations}: {}", problem.why);
        assert_eq!(source.rules_mut().all(|rule| rule.backends.is_empty() && !rule.guarded), effect != Ignored);
    }
}

#[test]
fn the_effect_of_an_annotation_depends_on_the_class() {
    // One letter each for mesh, nginx and traefik: Served, Warned, blocked Paths or blocked Hosts.
    for (annotations, service, expect) in [
        ("hsts=true|ingress.kubernetes.io/rewrite-target=/", "web", "WWW"),
        ("hsts=false", "web", "WWW"),
        ("nginx.example.com/authors=ann|enable-modsecurity=false", "web", "SSS"),
        ("atuh-url=http://a", "web", "PPP"),
        ("white_list_source_range=::1", "web", "PPP"),
        ("nginx.ingress.k8s.io/auth-type=basic", "web", "PPP"),
        ("ingress.kubernetes.io/auth-type=basic", "web", "PPP"),
        ("konghq.com/strip-path=true", "web", "PWW"),
        ("proxy-ssl-secret=d/ca", "web", "PPW"),
        ("upstream-vhost=$service_name", "web", "PPP"),
        ("allowlist-source-range=", "web", "SPS"),
        ("allowlist-source-range=::1,", "web", "SPS"),
        ("allowlist-source-range=010.0.0.0/8", "web", "PPP"),
        ("allowlist-source-range=::1|whitelist-source-range=::/0", "web", "WWW"),
        ("satisfy=Any", "web", "SPP"),
        ("canary=tRue", "web", "SPP"),
        ("auth-tls-secret=ca", "web", "SHS"),
        (&format!("{TRAEFIK}router.midlewares=a"), "web", "PPP"),
        (&format!("{TRAEFIK}router.rule=a"), "web", "PWP"),
        (&format!("{TRAEFIK}router.tls.options=d-modern@kubernetescrd"), "web", "WWW"),
        (&format!("{TRAEFIK}router.tls.options=d-mutual@kubernetescrd"), "web", "HHH"),
        (&format!("{MIDDLEWARES}=d-pruned@kubernetescrd"), "web", "PPP"),
        (&format!("{MIDDLEWARES}=d-plugin@kubernetescrd"), "web", "PPP"),
        (&format!("{MIDDLEWARES}=d-e-f@kubernetescrd"), "web", "PPP"),
        (&format!("{MIDDLEWARES}=kube-system-basic@kubernetescrd|canary=true"), "web", "PSP"),
        (&format!("{MIDDLEWARES}=kube-system-basic@kubernetescrd|ssl-passthrough=true"), "web", "HHW"),
        ("", "guarded", "PSP"),
        ("", "mutual", "PSP"),
        ("", "verified", "SSS"),
    ] {
        let letters = ["mesh", "nginx", "traefik"].map(|class| {
            let report = parse(&format!("{CLASS}={class}|{annotations}"), service).report;
            match report.worst().map(|problem| problem.effect) {
                None => 'S',
                Some(Effect::Ignored) => 'W',
                Some(Effect::BlocksPaths) => 'P',
                Some(Effect::BlocksHosts) => 'H',
            }
        });
        assert_eq!(String::from_iter(letters), expect, "{annotations} {service}");
    }
}

#[test]
fn a_tenant_cannot_use_the_middlewares_of_other_tenants() {
    let settings = Settings::default();
    let tenant = Environment {
        lookup: &lookup,
        settings: &settings,
        namespace: "d",
        dialect: Dialect::Traefik,
        is_restricted: true,
    };
    let kind = traefik_objects::Kind { name: "Middleware", plural: "middlewares" };

    assert!(kind.resolve(&tenant, "kube-system-basic@kubernetescrd").is_ok());
    assert!(kind.resolve(&tenant, "single-sign-on@kubernetescrd").is_err());
    assert!(kind.get(&tenant, &Name::new("single-sign", "on")).is_err());
}

#[test]
fn a_canary_with_an_unusable_condition_diverts_nothing() {
    let source = parse("canary=true|canary-weight=100|canary-by-header=a|canary-by-header-pattern=b", "web").source;
    assert!(source.routes.is_empty());
    assert_eq!((source.canaries[0].weight.0, source.canaries[0].header.as_str()), (0, ""));
}

#[test]
fn steps_are_restated_for_the_previous_release_or_block_it() {
    let access = |annotations: &str| parse(annotations, "web").source.options.unwrap().access.clone();
    let password = format!("{MIDDLEWARES}=kube-system-basic@kubernetescrd");

    assert!(access(&password).basic.is_some());
    assert!(!serde_json::to_string(&access(&password)).unwrap().contains("needsSteps"));
    assert!(access(&format!("{password},kube-system-basic@kubernetescrd")).needs_steps);
    assert!(access(&format!("{password}|satisfy=any|allowlist-source-range=::/0")).needs_steps);
}

#[test]
fn older_data_planes_block_what_they_cannot_protect() {
    for annotations in ["auth-type=basic|auth-secret=users", "auth-url=https://$host/a", "auth-tls-secret=ca"] {
        let mut json = api_json::to_value(parse(annotations, "web").source).unwrap();
        for rule in json["routes"].as_array().unwrap().iter().flat_map(|route| route["rules"].as_array().unwrap()) {
            assert_eq!((&json["needs"], &rule["filters"][0]), (&json!(1), &json!({ "answer": 503 })), "{annotations}");
        }
        // This release in turn blocks a check that a later release adds.
        json["options"]["access"]["later"] = true.into();
        let later = Source::decode(json.to_string().as_bytes()).unwrap();
        assert_eq!(crate::table::tests::outcome(&crate::Table::new([("d/ingresses/a", &later)]), "a.test/"), "503");
    }
}

#[test]
fn external_names_stay_out_of_other_namespaces() {
    let backend = |service| {
        let ParsedIngress { source, report } = parse("", service);
        let Backend { service, port, external, .. } = &source.routes[0].rules[0].backends[0];
        format!("{} {port:?} {external:?} {:?}", service.name, report.invalid_backends)
    };
    assert_eq!(backend("near"), "web Number(81) None {}");
    assert_eq!(backend("nas"), "nas Number(81) Some(\"nas.lan\") {}");
    assert!(
        backend("other").starts_with(" Number(0) None") && backend("other").contains("set cross-namespace-backends")
    );
}
