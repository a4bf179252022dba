//! OpenID Connect, anonymous access, and the authentication and authorization webhooks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api_json::{Value, json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};

use crate::cluster::{ClientIdentity, Cluster, TestCa};
use crate::mock::{SECRETS, apply, kubeconfig, serve};
use crate::wire::{Connection, Protocol, TestRequest, check, http_request};

const AUTHENTICATION: &str = "mesh-authentication";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct SigningKey(&'static str, EcdsaKeyPair);

impl SigningKey {
    fn new(id: &'static str) -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Self(id, EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap())
    }

    fn published(&self) -> Value {
        let (x, y) = self.1.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "kid": self.0, "x": x, "y": y }] })
    }

    fn token(&self, issuer: &str, subject: &str) -> String {
        let expires = clock::unix_seconds() + 600;
        let claims = json!({ "iss": issuer, "aud": "mesh", "sub": subject, "exp": expires, "teams": ["dev"] });
        let parts = [json!({ "alg": "ES256", "kid": self.0 }), claims];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.1.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Starts a provider that publishes `keys`, and fails while they are null.
async fn provider(authority: &TestCa, keys: Arc<Mutex<Value>>) -> String {
    serve(authority, move |url, path, _| match (path, keys.lock().clone()) {
        (_, Value::Null) => (503, Value::Null),
        ("/keys", keys) => (200, keys),
        ("/token", _) => (200, json!({ "id_token": "redeemed" })),
        _ => {
            let [keys, authorize, token] = ["keys", "auth", "token"].map(|path| format!("{url}/{path}"));
            let document =
                json!({ "issuer": url, "jwks_uri": keys, "authorization_endpoint": authorize, "token_endpoint": token });
            (200, document)
        }
    })
    .await
}

fn authentication(mut fields: Value) -> Value {
    fields["apiVersion"] = "apiserver.config.k8s.io/v1".into();
    fields["kind"] = "AuthenticationConfiguration".into();
    json!({ "config.yaml": fields })
}

fn issuer(authority: &TestCa, url: &str, prefix: &str) -> Value {
    json!({
        "issuer": { "url": url, "audiences": ["mesh"], "certificateAuthority": authority.pem() },
        "claimMappings": {
            "username": { "claim": "sub", "prefix": prefix },
            "groups": { "expression": "dyn(claims.teams).map(team, 'team:' + team)" },
        },
    })
}

fn who_am_i(token: &str) -> TestRequest {
    let request = http_request("POST /apis/authentication.k8s.io/v1/selfsubjectreviews");
    request.json(&json!({})).with("authorization", &format!("Bearer {token}"))
}

async fn connections(cluster: &Cluster) -> (Connection, Connection) {
    (cluster.admin(Protocol::H2).await, cluster.connect(&ClientIdentity::Anonymous, Protocol::H2).await)
}

#[tokio::test]
async fn tokens_of_several_issuers_follow_key_rotation_and_survive_an_outage() {
    let cluster = Cluster::new().await;
    let authority = TestCa::new();
    let (mut admin, mut client) = connections(&cluster).await;
    let [old, new, other] = ["old", "new", "other"].map(SigningKey::new);
    let keys = Arc::new(Mutex::new(old.published()));
    let first = provider(&authority, keys.clone()).await;
    let second = provider(&authority, Arc::new(Mutex::new(other.published()))).await;
    check(&mut client, who_am_i(&old.token(&first, "ann")), 401, "").await;

    let issuers = json!({ "jwt": [issuer(&authority, &first, "a:"), issuer(&authority, &second, "b:")] });
    check(&mut admin, apply(AUTHENTICATION, &authentication(issuers)), 201, "").await;
    let user = check(&mut client, who_am_i(&old.token(&first, "ann")), 201, "\"a:ann\"").await.json();
    assert_eq!(user["status"]["userInfo"]["groups"], json!(["team:dev", "system:authenticated"]));
    check(&mut client, who_am_i(&other.token(&second, "ann")), 201, "\"b:ann\"").await;
    check(&mut client, who_am_i(&other.token(&first, "ann")), 401, "").await;
    let review = json!({ "spec": { "token": old.token(&first, "ann") } });
    check(&mut admin, http_request("POST /apis/authentication.k8s.io/v1/tokenreviews").json(&review), 201, "a:ann")
        .await;

    let review = json!({ "spec": { "token": old.token(&format!("{first}/"), "ann") } });
    let review = http_request("POST /apis/authentication.k8s.io/v1/tokenreviews").json(&review);
    check(&mut admin, review, 201, "is not exactly the URL of a configured one").await;

    *keys.lock() = new.published();
    check(&mut client, who_am_i(&new.token(&first, "bob")), 201, "a:bob").await;
    check(&mut client, who_am_i(&old.token(&first, "cy")), 401, "").await;

    *keys.lock() = Value::Null;
    check(&mut client, who_am_i(&old.token(&first, "dee")), 401, "").await;
    check(&mut client, who_am_i(&new.token(&first, "eve")), 201, "a:eve").await;
    check(&mut admin, http_request(&format!("DELETE {SECRETS}/{AUTHENTICATION}")), 200, "").await;
    check(&mut client, who_am_i(&new.token(&first, "eve")), 401, "").await;
}

#[tokio::test]
async fn dashboard_redeems_a_code_at_the_provider() {
    let cluster = Cluster::new().await;
    let (mut admin, mut client) = connections(&cluster).await;
    assert_eq!(check(&mut client, http_request("GET /ui/oidc"), 200, "").await.json(), json!({}));
    let url = provider(&cluster.authority, Arc::new(Mutex::new(SigningKey::new("a").published()))).await;
    let config = json!({ "jwt": [issuer(&cluster.authority, &url, "")], "anonymous": { "enabled": false } });
    let mut files = authentication(config);
    files["dashboard-client-id"] = "other".into();
    check(&mut admin, apply(AUTHENTICATION, &files), 422, "must be one of the audiences").await;
    files["dashboard-client-id"] = "mesh\n".into();
    check(&mut admin, apply(AUTHENTICATION, &files), 201, "").await;
    check(&mut client, http_request("GET /ui/oidc"), 200, &format!("{url}/auth")).await;
    let mut code = json!({ "code": "c", "redirect_uri": "https://mesh.test/ui/" });
    check(&mut client, http_request("POST /ui/oidc").json(&code), 400, "code_verifier is required").await;
    code["code_verifier"] = "v".into();
    check(&mut client, http_request("POST /ui/oidc").json(&code), 200, "redeemed").await;
}

#[tokio::test]
async fn invalid_settings_are_rejected_and_the_last_valid_ones_stay() {
    let cluster = Cluster::new().await;
    let (mut admin, mut client) = connections(&cluster).await;
    let only_livez = json!({ "anonymous": { "enabled": true, "conditions": [{ "path": "/livez" }] } });
    check(&mut admin, apply(AUTHENTICATION, &authentication(only_livez)), 201, "").await;
    for (name, files, expect) in [
        (AUTHENTICATION, authentication(json!({ "jwt": [{ "issuer": {} }] })), "jwt[0].issuer.url: required"),
        (AUTHENTICATION, json!({ "config.yml": "" }), "data[config.yml]: Forbidden: unknown key"),
        ("mesh-authorization", json!({}), "data[config.yaml]: Required value"),
        ("mesh-audit", json!({ "policy.yaml": "kind: Pod" }), "data[policy.yaml]"),
    ] {
        check(&mut admin, apply(name, &files), 422, expect).await;
    }
    check(&mut client, http_request("GET /livez"), 200, "ok").await;
    check(&mut client, http_request("GET /version"), 401, "").await;
}

#[tokio::test]
async fn permission_to_write_secrets_is_not_enough_to_change_settings() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/kube-system";
    let rule = json!({ "apiGroups": ["*"], "resources": ["*"], "verbs": ["*"] });
    let role = json!({ "metadata": { "name": "all" }, "rules": [rule] });
    let binding = json!({
        "metadata": { "name": "all" }, "roleRef": { "kind": "Role", "name": "all" },
        "subjects": [{ "kind": "User", "name": "ann" }],
    });
    check(&mut admin, http_request(&format!("POST {rbac}/roles")).json(&role), 201, "").await;
    check(&mut admin, http_request(&format!("POST {rbac}/rolebindings")).json(&binding), 201, "").await;
    let mut ann = cluster.connect(&ClientIdentity::User(&cluster.authority, "ann"), Protocol::H2).await;
    let files = authentication(json!({}));
    check(&mut ann, apply("ordinary", &files), 201, "").await;
    check(&mut ann, apply(AUTHENTICATION, &files), 403, "cluster-admin").await;
    check(&mut admin, apply(AUTHENTICATION, &files), 201, "").await;
    for path in [format!("{SECRETS}/{AUTHENTICATION}"), SECRETS.to_owned()] {
        check(&mut ann, http_request(&format!("DELETE {path}")), 403, "cluster-admin").await;
    }
}

#[tokio::test]
async fn token_webhook_decisions_are_cached() {
    let cluster = Cluster::new().await;
    let (mut admin, mut client) = connections(&cluster).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let url = serve(&cluster.authority, move |_, _, review| {
        counted.fetch_add(1, Ordering::Relaxed);
        let token = &review["spec"]["token"];
        let status = json!({ "authenticated": token != "bad", "user": { "username": "ann", "groups": ["ops"] } });
        (if token == "failing" { 500 } else { 200 }, json!({ "status": status }))
    });
    let files = json!({ "webhook.kubeconfig": kubeconfig(&cluster.authority, &url.await) });
    check(&mut admin, apply(AUTHENTICATION, &files), 201, "").await;
    for _ in 0..2 {
        check(&mut client, who_am_i("good"), 201, r#"["ops","system:authenticated"]"#).await;
        check(&mut client, who_am_i("bad"), 401, "").await;
    }
    assert_eq!(calls.load(Ordering::Relaxed), 2);
    check(&mut client, who_am_i("failing"), 401, "").await;
}

#[tokio::test]
async fn authorization_webhook_allows_denies_and_never_locks_out_administrators() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let url = serve(&cluster.authority, |_, _, review| match review["spec"]["resourceAttributes"]["name"].as_str() {
        Some("allowed") => (200, json!({ "status": { "allowed": true } })),
        Some("denied") => (200, json!({ "status": { "denied": true, "reason": "not on Fridays" } })),
        Some("failing") => (500, Value::Null),
        _ => (200, json!({ "status": { "allowed": false } })),
    });
    let webhook = json!({
        "timeout": "5s", "failurePolicy": "Deny", "subjectAccessReviewVersion": "v1",
        "connectionInfo": { "type": "KubeConfigFile", "kubeConfigFile": "/etc/kubernetes/hook.yaml" },
    });
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": [{ "type": "Webhook", "name": "hook", "webhook": webhook }, { "type": "RBAC", "name": "rbac" }],
    });
    let files = json!({ "config.yaml": config, "hook.yaml": kubeconfig(&cluster.authority, &url.await) });
    check(&mut admin, apply("mesh-authorization", &files), 201, "").await;
    let mut ann = cluster.connect(&ClientIdentity::User(&cluster.authority, "ann"), Protocol::H2).await;
    for (name, code, expect) in
        [("allowed", 404, ""), ("denied", 403, "not on Fridays"), ("failing", 403, "failed"), ("other", 403, "")]
    {
        let get = || http_request(&format!("GET {MAPS}/{name}"));
        check(&mut ann, get(), code, expect).await;
        check(&mut admin, get(), 404, "").await;
    }
    // The webhook has no opinion, so RBAC decides.
    check(&mut ann, http_request("GET /api"), 200, "").await;
    let attributes = json!({ "verb": "get", "resource": "configmaps", "namespace": "default", "name": "allowed" });
    let review = http_request("POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews");
    check(&mut ann, review.json(&json!({ "spec": { "resourceAttributes": attributes } })), 201, r#""allowed":true"#)
        .await;
}
