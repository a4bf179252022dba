//! Authentication.

use api_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{ClientIdentity, Cluster, TestCa};
use crate::wire::{Protocol, TestResponse, check, http_request};

const REVIEW: &str = "POST /apis/authentication.k8s.io/v1/selfsubjectreviews";

fn name(reply: &TestResponse) -> String {
    reply.json()["status"]["userInfo"]["username"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn certificate_identifies_user() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    assert_eq!(name(&check(&mut admin, http_request(REVIEW).json(&json!({})), 201, "system:masters").await), "admin");
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H1).await;
    assert_eq!(
        name(&check(&mut jane, http_request(REVIEW).json(&json!({})), 201, "system:authenticated").await),
        "jane"
    );
    let why = r#"secrets is forbidden: User \"jane\" cannot list resource \"secrets\" in API group \"\" at the cluster scope"#;
    check(&mut jane, http_request("GET /api/v1/secrets"), 403, why).await;
    let as_jane = http_request(REVIEW).json(&json!({})).with("impersonate-user", "jane");
    assert_eq!(name(&check(&mut admin, as_jane, 201, "").await), "jane");
    let as_admin = http_request("GET /api/v1/secrets").with("impersonate-user", "admin");
    check(&mut jane, as_admin, 403, "cannot impersonate-on:user-info:list resource").await;
}

#[tokio::test]
async fn rejects_certificate_from_other_ca() {
    let cluster = Cluster::new().await;
    let outsider = TestCa::new();
    let mut stream = cluster.tls(&ClientIdentity::User(&outsider, "admin"), Protocol::H1).await;
    _ = stream.write_all(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
    let mut reply = Vec::new();
    assert!(stream.read_to_end(&mut reply).await.is_err(), "{}", String::from_utf8_lossy(&reply));
}

#[tokio::test]
async fn anonymous_user_has_minimal_access() {
    let cluster = Cluster::new().await;
    let mut anonymous = cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    let forbidden = r#"User \"system:anonymous\" cannot get path \"/metrics\""#;
    let rows = [
        (http_request("GET /version"), 200, "major"),
        (http_request("GET /readyz"), 200, "ok"),
        (http_request("GET /api/v1/secrets"), 403, r#"User \"system:anonymous\" cannot list resource \"secrets\""#),
        (http_request("POST /api/v1/namespaces").json(&json!({ "metadata": { "name": "a" } })), 403, "cannot create"),
        (http_request("GET /metrics"), 403, forbidden),
        (http_request("GET /version").with("authorization", "Bearer nonsense"), 401, "\"reason\":\"Unauthorized\""),
        (http_request("GET /version").with("authorization", "Basic YTpi"), 401, "\"reason\":\"Unauthorized\""),
    ];
    for (request, code, expect) in rows {
        check(&mut anonymous, request, code, expect).await;
    }
}

#[tokio::test]
async fn token_is_valid_while_service_account_exists() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let robot = json!({ "metadata": { "name": "robot" } });
    check(&mut admin, http_request(&format!("POST {accounts}")).json(&robot), 201, "").await;
    let request =
        http_request(&format!("POST {accounts}/robot/token")).json(&json!({ "spec": { "expirationSeconds": 600 } }));
    let token = check(&mut admin, request, 201, "").await.json()["status"]["token"].as_str().unwrap().to_owned();
    let mut client = cluster.connect(&ClientIdentity::Anonymous, Protocol::H1).await;
    let bearer = format!("Bearer {token}");
    let review = || http_request(REVIEW).json(&json!({})).with("authorization", &bearer);
    let reported = check(&mut client, review(), 201, "system:serviceaccounts:default").await;
    assert_eq!(name(&reported), "system:serviceaccount:default:robot");
    let secrets = http_request("GET /api/v1/secrets").with("authorization", &bearer);
    check(&mut client, secrets, 403, r#"User \"system:serviceaccount:default:robot\" cannot list"#).await;
    check(&mut admin, http_request(&format!("DELETE {accounts}/robot")), 200, "").await;
    check(&mut client, review(), 401, "Unauthorized").await;
}
