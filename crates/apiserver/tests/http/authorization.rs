//! Authorization.

use std::time::Duration;

use api::kinds::certificate_signing_request::CERTIFICATE_SIGNING_REQUEST;
use api::kinds::volume_attachment::VOLUME_ATTACHMENT;
use api_json::{Value, json};
use auth::User;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::stream;
use rcgen::{CertificateParams, DnType, KeyPair};

use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{BOTH, Connection, Protocol, TestRequest, check, http_request};

/// Much longer than any of these tests takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

const CORE: &str = "/api/v1/namespaces/default";

/// Grants a user these rules cluster-wide.
pub(crate) async fn grant(admin: &mut Connection, user: &str, rules: Value) {
    let roles = "/apis/rbac.authorization.k8s.io/v1";
    let role = json!({ "metadata": { "name": user }, "rules": rules });
    check(admin, http_request(&format!("POST {roles}/clusterroles")).json(&role), 201, "").await;
    let binding = json!({
        "metadata": { "name": user },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user },
        "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user }],
    });
    check(admin, http_request(&format!("POST {roles}/clusterrolebindings")).json(&binding), 201, "").await;
}

fn rule(verbs: &[&str], resource: &str) -> Value {
    json!({ "apiGroups": [""], "resources": [resource], "verbs": verbs })
}

fn apply(name: &str) -> TestRequest {
    let object = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "k": "v" } });
    let apply = http_request(&format!("PATCH {CORE}/configmaps/{name}?fieldManager=test")).json(&object);
    apply.with("content-type", "application/apply-patch+yaml")
}

#[tokio::test]
async fn binding_to_a_missing_role_names_the_bindings_resource() {
    const GROUP: &str = "rbac.authorization.k8s.io";

    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let rules = json!([{ "apiGroups": [GROUP], "resources": ["*"], "verbs": ["create"] }]);
    grant(&mut admin, "jane", rules).await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;

    for (scope, resource, role) in [
        ("/namespaces/default", "rolebindings", "Role"),
        ("/namespaces/default", "rolebindings", "ClusterRole"),
        ("", "clusterrolebindings", "ClusterRole"),
    ] {
        let binding =
            json!({ "metadata": { "name": "b" }, "roleRef": { "apiGroup": GROUP, "kind": role, "name": "absent" } });
        let request = http_request(&format!("POST /apis/{GROUP}/v1{scope}/{resource}")).json(&binding);

        let status = check(&mut jane, request, 404, "").await.json();
        assert_eq!(status["message"], format!("{resource}.{GROUP} \"absent\" not found"));
    }
}

#[tokio::test]
async fn read_or_update_permission_does_not_allow_create() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let mut only_mine = rule(&["list", "delete", "deletecollection", "create"], "secrets");
    only_mine["resourceNames"] = json!(["mine"]);
    let rules = json!([
        rule(&["patch"], "configmaps"),
        rule(&["get"], "pods/exec"),
        rule(&["get"], "pods/portforward"),
        only_mine
    ]);
    grant(&mut admin, "jane", rules).await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;

    check(&mut jane, apply("a"), 403, r#"User \"jane\" cannot create resource \"configmaps\""#).await;
    check(&mut admin, apply("a"), 201, "").await;
    check(&mut jane, apply("a"), 200, "").await;

    let spdy = |path: &str| {
        http_request(&format!("GET {CORE}/pods/p/{path}")).with("connection", "Upgrade").with("upgrade", "SPDY/3.1")
    };
    check(&mut jane, spdy("exec?command=id&stdout=1"), 403, r#"cannot create resource \"pods/exec\""#).await;
    check(&mut jane, spdy("portforward"), 403, r#"cannot create resource \"pods/portforward\""#).await;

    let mine = "secrets?fieldSelector=metadata.name%3Dmine";
    check(&mut jane, http_request(&format!("GET {CORE}/{mine}")), 200, "SecretList").await;
    check(&mut jane, http_request(&format!("GET {CORE}/secrets")), 403, "cannot list").await;
    check(&mut jane, http_request(&format!("DELETE {CORE}/{mine}")), 403, "cannot deletecollection").await;
    let secret = json!({ "metadata": { "name": "other" } });
    check(&mut jane, http_request(&format!("POST {CORE}/{mine}")).json(&secret), 403, "cannot create").await;
}

#[tokio::test]
async fn impersonation_requires_user_and_permission() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let review = || http_request("POST /apis/authentication.k8s.io/v1/selfsubjectreviews").json(&json!({}));
    check(&mut admin, review().with("impersonate-group", "g"), 400, "without impersonating a user name").await;
    let mut broken = cluster.connect(&ClientIdentity::Admin, Protocol::H1).await;
    let latin = http::HeaderValue::from_bytes(b"j\xfcrgen").unwrap();
    check(&mut broken, review().header("impersonate-user", latin), 400, "is not valid UTF-8").await;
    let umlaut = http::HeaderValue::from_bytes("jürgen".as_bytes()).unwrap();
    check(&mut broken, review().header("impersonate-user", umlaut), 201, "jürgen").await;

    let as_bob = json!({ "apiGroups": ["authentication.k8s.io"], "resources": ["users"], "verbs": ["impersonate:user-info"], "resourceNames": ["bob"] });
    grant(&mut admin, "jane", json!([as_bob, rule(&["impersonate-on:user-info:list"], "configmaps")])).await;
    grant(&mut admin, "bob", json!([rule(&["get", "list"], "configmaps")])).await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;
    let list = || http_request(&format!("GET {CORE}/configmaps"));
    check(&mut jane, list(), 403, r#"User \"jane\" cannot list"#).await;
    check(&mut jane, list().with("impersonate-user", "bob"), 200, "ConfigMapList").await;
    let get = http_request(&format!("GET {CORE}/configmaps/a")).with("impersonate-user", "bob");
    check(&mut jane, get, 403, "cannot impersonate-on:user-info:get resource").await;
    check(&mut jane, list().with("impersonate-user", "ann"), 403, "cannot impersonate:user-info resource").await;
}

#[tokio::test]
async fn does_not_wait_for_unauthorized_body() {
    let cluster = Cluster::with(|config| config.max_writes_in_flight = 1).await;
    let path = format!("POST {CORE}/configmaps");
    for protocol in BOTH {
        let mut outsider = cluster.connect(&ClientIdentity::Anonymous, protocol).await;
        let never = http_request(&path).with("content-type", "application/json").chunks(stream::pending());
        let refused = tokio::time::timeout(TEST_TIMEOUT, outsider.begin(never))
            .await
            .expect("the server responds without reading the body")
            .unwrap();
        assert_eq!(refused.status(), 403);
        let mut admin = cluster.admin(protocol).await;
        let object = json!({ "metadata": { "generateName": "a-" } });
        check(&mut admin, http_request(&path).json(&object), 201, "").await;
    }
}

#[tokio::test]
async fn denied_body_does_not_break_connection() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let mut outsider = cluster.connect(&ClientIdentity::Anonymous, protocol).await;
        for size in [10, 100 << 10] {
            let body = json!({ "metadata": { "name": "a" }, "data": { "k": "x".repeat(size) } });
            check(&mut outsider, http_request(&format!("POST {CORE}/configmaps")).json(&body), 403, "cannot create")
                .await;
        }
        check(&mut outsider, http_request("GET /version"), 200, "major").await;
    }
}

#[tokio::test]
async fn node_requests_certificates_only_in_own_name() {
    let cluster = Cluster::new().await;
    let node = cluster.server.client().as_user(User::node("n1"), "test");
    let cases = [
        ("kubernetes.io/kubelet-serving", "system:node:n1", 201),
        ("kubernetes.io/kubelet-serving", "system:node:n2", 403),
        ("kubernetes.io/kube-apiserver-client-kubelet", "admin", 403),
        ("kubernetes.io/kube-apiserver-client", "system:node:n2", 403),
        ("example.com/custom", "anything", 201),
    ];
    for (signer, name, expect) in cases {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let pem = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
        let spec = json!({ "request": STANDARD.encode(pem), "signerName": signer, "usages": ["client auth"] });
        let request = json!({ "metadata": { "generateName": "csr-" }, "spec": spec });
        let created = node.create(&CERTIFICATE_SIGNING_REQUEST, "", &request).await;
        assert_eq!(created.map_or_else(|error| error.code(), |_| 201), expect, "{signer} {name}");
    }
}

#[tokio::test]
async fn applied_signing_request_names_its_real_requester() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let rule = json!({
        "apiGroups": ["certificates.k8s.io"], "resources": ["certificatesigningrequests"], "verbs": ["create", "patch"],
    });
    grant(&mut admin, "jane", json!([rule])).await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;

    let pem = CertificateParams::default().serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": { "name": "a" },
        "spec": {
            "request": STANDARD.encode(pem), "signerName": "example.com/custom", "usages": ["client auth"],
            "username": "forged", "uid": "forged", "groups": ["forged"], "extra": { "forged": ["forged"] },
        },
    });

    // The first request creates the object, and the second updates it.
    for code in [201, 200] {
        let apply = http_request("PATCH /apis/certificates.k8s.io/v1/certificatesigningrequests/a?fieldManager=test");
        let apply = apply.json(&object).with("content-type", "application/apply-patch+yaml");
        let stored = check(&mut jane, apply, code, "").await.json();
        assert_eq!(stored["spec"]["username"], "jane");
        assert!(!stored["spec"].to_string().contains("forged"), "{stored}");
    }
}

#[tokio::test]
async fn node_reads_only_own_volume_attachments() {
    let cluster = Cluster::new().await;
    let admin = cluster.server.client().as_user(User::new("admin", &["system:masters"]), "test");
    let spec = json!({ "attacher": "d", "nodeName": "n1", "source": { "persistentVolumeName": "v" } });
    admin.create(&VOLUME_ATTACHMENT, "", &json!({ "metadata": { "name": "a" }, "spec": spec })).await.unwrap();
    for (node, expect) in [("n1", 200), ("n2", 403)] {
        let read = cluster.server.client().as_user(User::node(node), "test").get(&VOLUME_ATTACHMENT, "", "a").await;
        assert_eq!(read.map_or_else(|error| error.code(), |_| 200), expect, "{node}");
    }
}
