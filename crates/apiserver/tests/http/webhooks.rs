//! Webhooks over real TLS: mutation, denial, conversion and outages.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api_json::{Value, json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::net::TcpListener;

use crate::cluster::{ClientIdentity, Cluster, TestCa};
use crate::custom::{define, version};
use crate::wire::{Connection, Protocol, check, http_request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// Starts a webhook server that runs until the test ends, and returns its port.
async fn serve(authority: &TestCa) -> u16 {
    let (certificate, key) = authority.leaf("webhook", "");
    serve_as(&certificate, &key).await
}

async fn serve_as(certificate: &rcgen::Certificate, key: &rcgen::KeyPair) -> u16 {
    let provider = Arc::new(tls_compat::ring_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let config = config.with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
                hyper::server::conn::http1::Builder::new().serve_connection(stream, service_fn(handle_review)).await
            });
        }
    });
    port
}

/// `/label` adds a label, `/add` adds two fields, `/image` sets a required field, `/judge` denies objects named `bad`,
/// `/moved` redirects to `/judge`, and `/convert` converts between versions.
async fn handle_review(request: Request<Incoming>) -> Result<Response<Full<bytes::Bytes>>, Infallible> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let review: Value = serde_json::from_slice(&body).unwrap();
    let review_request = &review["request"];
    if path == "/moved" {
        return Ok(Response::builder().status(307).header("location", "/judge").body(Full::default()).unwrap());
    }
    if path == "/convert" {
        return Ok(Response::new(Full::new(converted(review_request).to_string().into())));
    }
    let mut response = json!({ "uid": review_request["uid"], "allowed": true });
    if path == "/label" {
        let seen = format!(
            "{}-{}",
            review_request["operation"].as_str().unwrap(),
            review_request["userInfo"]["username"].as_str().unwrap()
        );
        let patch = json!([{ "op": "add", "path": "/metadata/labels", "value": { "seen": seen } }]);
        response["patchType"] = "JSONPatch".into();
        response["patch"] = STANDARD.encode(patch.to_string()).into();
    } else if path == "/add" {
        let patch =
            json!([{ "op": "add", "path": "/a", "value": "new" }, { "op": "add", "path": "/b", "value": "new" }]);
        response["patchType"] = "JSONPatch".into();
        response["patch"] = STANDARD.encode(patch.to_string()).into();
    } else if path == "/image" {
        let object = &review_request["object"];
        let seen =
            json!([review_request["name"], object["metadata"]["uid"], review_request["options"]["fieldManager"]]);
        response["warnings"] = json!([seen.to_string().replace('"', "")]);
        let patch = json!([{ "op": "add", "path": "/template/spec/containers/0/image", "value": "set" }]);
        response["patchType"] = "JSONPatch".into();
        response["patch"] = STANDARD.encode(patch.to_string()).into();
    } else if path == "/deepen" {
        let deep = (0..98).fold(json!(1), |inner, _| json!({ "a": inner }));
        response["patchType"] = "JSONPatch".into();
        response["patch"] =
            STANDARD.encode(json!([{ "op": "add", "path": "/data/a/a", "value": deep }]).to_string()).into();
    } else if review_request["name"] == "bad" {
        response["allowed"] = false.into();
        response["status"] = json!({ "code": 403, "message": "bad by name" });
        response["warnings"] = json!(["try another name"]);
    } else {
        response["warnings"] = json!([format!(
            "{} with {}",
            review_request["object"]["kind"], review_request["object"]["metadata"]["labels"]
        )]);
    }
    let review = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response });
    Ok(Response::new(Full::new(review.to_string().into())))
}

/// Converts between `spec.size` in v1 and `spec.replicas` in v2.
fn converted(review_request: &Value) -> Value {
    let desired = review_request["desiredAPIVersion"].as_str().unwrap();
    let (from, to) = if desired.ends_with("/v2") { ("size", "replicas") } else { ("replicas", "size") };
    let mut objects = review_request["objects"].as_array().unwrap().clone();
    for object in &mut objects {
        assert_ne!(object["apiVersion"], desired, "no conversion to the same version is requested");
        object["apiVersion"] = desired.into();
        let size = object["spec"].as_object_mut().unwrap().remove(from);
        object["spec"][to] = size.unwrap_or_default();
    }
    json!({ "kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1",
        "response": { "uid": review_request["uid"], "result": { "status": "Success" }, "convertedObjects": objects } })
}

fn webhook(cluster: &Cluster, port: u16, path: &str, more: &Value) -> Value {
    let bundle = STANDARD.encode(cluster.authority.pem());
    let mut webhook = json!({
        "name": "maps.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 5,
        "clientConfig": { "url": format!("https://localhost:{port}{path}"), "caBundle": bundle },
        "rules": [{ "operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"] }],
    });
    for (field, value) in more.as_object().unwrap() {
        webhook[field] = value.clone();
    }
    webhook
}

async fn configure(admin: &mut Connection, kind: &str, name: &str, webhook: Value) {
    let object = json!({ "metadata": { "name": name }, "webhooks": [webhook] });
    let path = format!("{GROUP}/{kind}webhookconfigurations");
    check(admin, http_request(&format!("POST {path}")).json(&object), 201, name).await;
}

fn map(name: &str) -> Value {
    json!({ "metadata": { "name": name } })
}

#[tokio::test]
async fn mutating_webhooks_run_before_validating() {
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rule = json!({ "operations": ["CREATE", "UPDATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"] });
    configure(&mut admin, "mutating", "first", webhook(&cluster, port, "/label", &json!({ "rules": [rule] }))).await;
    configure(&mut admin, "validating", "second", webhook(&cluster, port, "/judge", &json!({}))).await;
    let made = check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("good")), 201, "CREATE-admin").await;
    assert!(made.header("warning").contains("CREATE-admin"), "validating webhooks see the mutated object");
    let why = r#"admission webhook \"maps.example.com\" denied the request: bad by name"#;
    let denied = check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("bad")), 403, why).await;
    assert!(denied.header("warning").contains("try another name"));
    check(&mut admin, http_request(&format!("POST {MAPS}?dryRun=All")).json(&map("bad")), 403, why).await;
    check(&mut admin, http_request(&format!("GET {MAPS}/bad")), 404, "not found").await;
    let changed = json!({ "metadata": { "name": "good" }, "data": { "a": "b" } });
    check(&mut admin, http_request(&format!("PUT {MAPS}/good")).json(&changed), 200, "UPDATE-admin").await;
    check(&mut admin, http_request(&format!("DELETE {MAPS}/good")), 200, "Success").await;
    check(&mut admin, http_request("POST /api/v1/namespaces/default/secrets").json(&map("other")), 201, "other").await;
}

#[tokio::test]
async fn webhooks_cannot_block_token_and_access_reviews() {
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let everything = json!({ "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"] });
    for kind in ["mutating", "validating"] {
        configure(&mut admin, kind, "broken", webhook(&cluster, port, "/moved", &json!({ "rules": [everything] })))
            .await;
    }
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("a")), 500, "webhook").await;

    let access = json!({ "user": "a", "resourceAttributes": { "namespace": "default" } });
    for (path, spec) in [
        ("authentication.k8s.io/v1/selfsubjectreviews", json!({})),
        ("authentication.k8s.io/v1/tokenreviews", json!({ "token": "a" })),
        ("authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews", access.clone()),
        ("authorization.k8s.io/v1/selfsubjectaccessreviews", json!({ "resourceAttributes": {} })),
        ("authorization.k8s.io/v1/selfsubjectrulesreviews", json!({ "namespace": "default" })),
        ("authorization.k8s.io/v1/subjectaccessreviews", access),
    ] {
        check(&mut admin, http_request(&format!("POST /apis/{path}")).json(&json!({ "spec": spec })), 201, "status")
            .await;
    }
}

#[tokio::test]
async fn mutating_webhook_runs_before_validation() {
    const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rule = json!({ "operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["podtemplates"] });
    configure(&mut admin, "mutating", "image", webhook(&cluster, port, "/image", &json!({ "rules": [rule] }))).await;
    let template = |metadata: Value| {
        let spec = json!({ "containers": [{ "name": "c" }] });
        json!({ "apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata, "template": { "spec": spec } })
    };
    let create =
        http_request(&format!("POST {TEMPLATES}?fieldManager=me")).json(&template(json!({ "generateName": "a-" })));
    let created = check(&mut admin, create, 201, r#""name":"a-"#).await;
    assert!(created.header("warning").contains("[null,null,me]"), "no name or UID yet: {}", created.header("warning"));
    let named = template(json!({ "name": "b" }));
    let apply = || {
        let request = http_request(&format!("PATCH {TEMPLATES}/b?fieldManager=me"));
        request.with("content-type", "application/apply-patch+yaml").bytes(named.to_string())
    };
    let update = http_request(&format!("PUT {TEMPLATES}/b")).json(&named);
    for (request, code) in [(apply(), 201), (update, 200), (apply(), 200)] {
        let response = check(&mut admin, request, code, r#""image":"set""#).await;
        assert!(!response.text().contains("f:image\""), "the client does not own what the webhook set");
    }
}

#[tokio::test]
async fn webhooks_see_unchanged_updates_and_token_requests() {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    check(&mut admin, http_request(&format!("POST {ACCOUNTS}")).json(&map("bad")), 201, "bad").await;
    let rule =
        json!({ "operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["serviceaccounts/*"] });
    configure(&mut admin, "validating", "all", webhook(&cluster, port, "/judge", &json!({ "rules": [rule] }))).await;
    check(&mut admin, http_request(&format!("PUT {ACCOUNTS}/bad")).json(&map("bad")), 403, "bad by name").await;
    check(&mut admin, http_request(&format!("POST {ACCOUNTS}/bad/token")).json(&json!({})), 403, "bad by name").await;
}

#[tokio::test]
async fn webhook_sees_scale_object() {
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rule = json!({ "operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments/scale"] });
    configure(&mut admin, "validating", "sizes", webhook(&cluster, port, "/judge", &json!({ "rules": [rule] }))).await;
    let template =
        json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
    let spec = json!({ "selector": { "matchLabels": { "a": "b" } }, "template": template });
    let path = "/apis/apps/v1/namespaces/default/deployments";
    let made = json!({ "metadata": { "name": "web" }, "spec": spec });
    check(&mut admin, http_request(&format!("POST {path}")).json(&made), 201, "web").await;
    let scale = json!({ "metadata": { "name": "web" }, "spec": { "replicas": 3 } });
    let scaled = check(&mut admin, http_request(&format!("PUT {path}/web/scale")).json(&scale), 200, "replicas").await;
    assert!(scaled.header("warning").contains("Scale"), "{}", scaled.header("warning"));
}

#[tokio::test]
async fn unreachable_webhook_blocks_writes_but_not_its_own_configuration() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let away = |more: Value| webhook(&cluster, 1, "/", &more);
    configure(&mut admin, "validating", "ignored", away(json!({ "failurePolicy": "Ignore" }))).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("one")), 201, "one").await;
    let everything = json!([{ "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"] }]);
    configure(&mut admin, "validating", "needed", away(json!({ "rules": everything }))).await;
    let why = r#"failed calling webhook \"maps.example.com\": failed to call webhook: Post \"https://localhost:1/?timeout=5s\""#;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("two")), 500, why).await;
    check(&mut admin, http_request(&format!("DELETE {GROUP}/validatingwebhookconfigurations/needed")), 200, "Success")
        .await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("two")), 201, "two").await;
    let conditions = json!([{ "name": "big", "expression": "object.metadata.name.startsWith('big')" }]);
    configure(&mut admin, "validating", "chosen", away(json!({ "matchConditions": conditions }))).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("small")), 201, "small").await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map("big")), 500, "failed calling webhook").await;
}

#[tokio::test]
async fn conversion_webhook_converts_versions() {
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let version = |name: &str, field: &str| {
        let spec = json!({ "type": "object", "properties": { field: { "type": "integer" } }, "required": [field] });
        json!({ "name": name, "served": true, "storage": name == "v1",
            "selectableFields": [{ "jsonPath": format!(".spec.{field}") }],
            "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": spec } } } })
    };
    let client = webhook(&cluster, port, "/convert", &json!({}))["clientConfig"].clone();
    let names = json!({ "kind": "Tab", "listKind": "TabList", "plural": "tabs", "singular": "tab" });
    let definition = json!({
        "metadata": { "name": "tabs.example.com" },
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": names, "versions": [version("v1", "size"), version("v2", "replicas")],
            "conversion": { "strategy": "Webhook", "webhook": { "clientConfig": client, "conversionReviewVersions": ["v1"] } },
        },
        // The naming controller does not run here.
        "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }], "storedVersions": ["v1"] },
    });
    check(&mut admin, http_request(&format!("POST {DEFINITIONS}")).json(&definition), 201, "").await;
    let merge = "application/merge-patch+json";
    let established = http_request(&format!("PATCH {DEFINITIONS}/tabs.example.com/status"));
    check(&mut admin, established.json(&definition).with("content-type", merge), 200, "True").await;
    configure(&mut admin, "validating", "judge", {
        let rule = json!({ "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["tabs"] });
        webhook(&cluster, port, "/judge", &json!({ "rules": [rule] }))
    })
    .await;
    let at = |version: &str, name: &str| format!("/apis/example.com/{version}/namespaces/default/tabs{name}");
    let tab = |size: u32| json!({ "apiVersion": "example.com/v2", "kind": "Tab", "metadata": { "name": "a" }, "spec": { "replicas": size } });
    let two = r#""spec":{"replicas":3}"#;
    let one = r#""spec":{"size":3}"#;
    check(&mut admin, http_request(&format!("POST {}", at("v2", ""))).json(&tab(3)), 201, two).await;
    check(&mut admin, http_request(&format!("GET {}", at("v1", "/a"))), 200, one).await;
    check(&mut admin, http_request(&format!("GET {}", at("v2", "/a"))), 200, two).await;
    check(&mut admin, http_request(&format!("GET {}", at("v2", ""))), 200, two).await;
    check(&mut admin, http_request(&format!("GET {}?watch=1&timeoutSeconds=1", at("v2", ""))), 200, two).await;
    for (selector, found) in [("spec.replicas%3D3", two), ("spec.replicas%3D4", r#""items":[]"#)] {
        check(&mut admin, http_request(&format!("GET {}?fieldSelector={selector}", at("v2", ""))), 200, found).await;
    }
    let watch = format!("GET {}?watch=1&timeoutSeconds=1&fieldSelector=spec.replicas%3D3", at("v2", ""));
    check(&mut admin, http_request(&watch), 200, two).await;
    let merge = http_request(&format!("PATCH {}", at("v2", "/a"))).with("content-type", "application/merge-patch+json");
    check(&mut admin, merge.bytes(r#"{"spec":{"replicas":4}}"#), 200, r#""spec":{"replicas":4}"#).await;
    check(&mut admin, http_request(&format!("GET {}", at("v1", "/a"))), 200, r#""spec":{"size":4}"#).await;
    let apply = http_request(&format!("PATCH {}?fieldManager=me&force=true", at("v2", "/a")))
        .with("content-type", "application/apply-patch+yaml");
    check(&mut admin, apply.bytes(tab(5).to_string()), 200, r#""spec":{"replicas":5}"#).await;
    check(&mut admin, http_request(&format!("DELETE {}", at("v2", "/a"))), 200, "Success").await;
}

#[tokio::test]
async fn prunes_unknown_fields_added_by_webhook() {
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    define(&mut admin, json!([version("v1", true, json!({ "a": { "type": "string" } }))])).await;
    let rule =
        json!({ "operations": ["CREATE"], "apiGroups": ["example.com"], "apiVersions": ["*"], "resources": ["notes"] });
    configure(&mut admin, "mutating", "adds", webhook(&cluster, port, "/add", &json!({ "rules": [rule] }))).await;
    let note = json!({ "apiVersion": "example.com/v1", "kind": "Note", "metadata": { "name": "one" } });
    let expect = r#"{"a":"new","apiVersion":"example.com/v1","kind":"Note""#;
    check(&mut admin, http_request("POST /apis/example.com/v1/notes").json(&note), 201, expect).await;
}

#[tokio::test]
async fn self_signed_webhook_sees_last_finalizer_removed() {
    let cluster = Cluster::new().await;
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).unwrap();
    let mut hook = webhook(&cluster, serve_as(&certificate, &key).await, "/judge", &json!({}));
    hook["clientConfig"]["caBundle"] = STANDARD.encode(certificate.pem()).into();
    let mut admin = cluster.admin(Protocol::H1).await;
    configure(&mut admin, "validating", "own", hook).await;
    let held = json!({ "metadata": { "name": "held", "finalizers": ["example.com/f"] } });
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&held), 201, "held").await;
    check(&mut admin, http_request(&format!("DELETE {MAPS}/held")), 200, "deletionTimestamp").await;
    let released = check(&mut admin, http_request(&format!("PUT {MAPS}/held")).json(&map("held")), 200, "held").await;
    assert!(released.header("warning").contains("ConfigMap"), "{}", released.header("warning"));
    check(&mut admin, http_request(&format!("GET {MAPS}/held")), 404, "not found").await;
}

#[tokio::test]
async fn webhook_cannot_nest_object_too_deep() {
    const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rule = json!({ "operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["*"] });
    configure(&mut admin, "mutating", "deep", webhook(&cluster, port, "/deepen", &json!({ "rules": [rule] }))).await;
    let revision = json!({ "metadata": { "name": "r" }, "revision": 1, "data": { "a": {} } });
    check(&mut admin, http_request(&format!("POST {REVISIONS}")).json(&revision), 500, "more than 100 levels deep")
        .await;
}

/// CVE-2020-8561: a redirect would let a webhook's owner send the API server's requests to private servers.
#[tokio::test]
async fn redirect_of_a_webhook_is_not_followed() {
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;
    configure(&mut admin, "validating", "moved", webhook(&cluster, port, "/moved", &json!({}))).await;

    let create = http_request(&format!("POST {MAPS}")).json(&map("good"));
    check(&mut admin, create, 500, "the server responded with 307").await;
}

#[tokio::test]
async fn webhook_sees_no_connect_of_a_user_without_the_create_verb() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let cluster = Cluster::new().await;
    let port = serve(&cluster.authority).await;
    let mut admin = cluster.admin(Protocol::H1).await;

    let resources = ["pods/exec", "pods/attach", "pods/portforward"];
    let rule = json!({ "operations": ["CONNECT"], "apiGroups": [""], "apiVersions": ["v1"], "resources": resources });
    configure(&mut admin, "validating", "connect", webhook(&cluster, port, "/judge", &json!({ "rules": [rule] })))
        .await;

    let rule = json!({ "verbs": ["get"], "apiGroups": [""], "resources": resources });
    let role = json!({ "metadata": { "name": "get" }, "rules": [rule] });
    let binding = json!({
        "metadata": { "name": "get" }, "subjects": [{ "kind": "User", "name": "jane" }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "get" },
    });
    check(&mut admin, http_request(&format!("POST {RBAC}/clusterroles")).json(&role), 201, "").await;
    check(&mut admin, http_request(&format!("POST {RBAC}/clusterrolebindings")).json(&binding), 201, "").await;

    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;
    for subresource in ["exec", "attach", "portforward"] {
        let connect = || http_request(&format!("GET /api/v1/namespaces/default/pods/bad/{subresource}"));
        check(&mut admin, connect(), 403, "bad by name").await;
        check(&mut jane, connect(), 403, "cannot create resource").await;
    }
}
