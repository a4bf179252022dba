//! Dashboard sessions, and requests that outlast their credential.

use std::time::Duration;

use api_json::json;
use apiserver::credentials::issued::{self, Credential, CredentialKind, SessionOwner};
use apiserver::credentials::presented::PresentedCredential;
use apiserver::credentials::session_token::SessionToken;
use auth::User;
use auth::certificate::{Certificate, Revoked, key_id};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use membership_core::trust::{RevokedCertificate, RevokedUser};
use membership_core::{keys, member};
use store::{Command, Op, RequestId, Storage};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{ClientIdentity, Cluster, TestCa};
use crate::wire::{Connection, Protocol, TestRequest, check, http_request};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

/// Much longer than a stream takes to notice the end of its credential.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A client with a bearer token and an open watch.
struct Tab {
    connection: Connection,
    token: String,
    watch: Incoming,
}

impl Tab {
    async fn open(cluster: &Cluster, token: String, user: &str) -> Self {
        let mut connection = cluster.connect(&ClientIdentity::Anonymous, Protocol::H2).await;
        let review = with_token("POST /apis/authentication.k8s.io/v1/selfsubjectreviews", &token).json(&json!({}));
        check(&mut connection, review, 201, &format!(r#""username":"{user}""#)).await;

        let watch = connection.begin(with_token(&format!("GET {ACCOUNTS}?watch=true"), &token)).await.unwrap();
        assert_eq!(watch.status(), 200);
        Self { connection, token, watch: watch.into_body() }
    }

    async fn assert_ended(mut self) {
        check(&mut self.connection, with_token("GET /api", &self.token), 401, "Unauthorized").await;
        tokio::time::timeout(TEST_TIMEOUT, self.watch.collect()).await.expect("the watch ends").unwrap();
    }
}

fn with_token(line: &str, token: &str) -> TestRequest {
    http_request(line).with("authorization", &format!("Bearer {token}"))
}

async fn write(cluster: &Cluster, op: Op) {
    let command = Command { request: RequestId(rand::random()), guards: Vec::new(), ops: vec![op] };
    cluster.storage.propose(command).await.unwrap();
}

fn authority(cluster: &Cluster) -> Vec<u8> {
    key_id(&cluster.authority.secrets(Revoked::default()).client_roots[0])
}

fn replace_keys(cluster: &Cluster) {
    cluster.server.set_serving(&TestCa::new().secrets(Revoked::default())).unwrap();
}

fn certificate_of_ann(cluster: &Cluster) -> Certificate {
    let (leaf, _) = cluster.authority.leaf("ann", "system:masters");
    Certificate { authority_key_id: authority(cluster), ..Certificate::read(leaf.der()).unwrap() }
}

/// Opens a session that has no limit except `credential`.
async fn open_session(cluster: &Cluster, credential: PresentedCredential) -> String {
    let user = User::new("ann", &["system:masters"]);
    let token = SessionToken::random();
    let session = Credential {
        id: token.id(),
        hashes: vec![token.id()],
        user: user.name.clone(),
        issuer: credential.issuer(&user),
        kind: CredentialKind::Session(SessionOwner::User(user)),
        not_before: i64::MAX,
        expires: i64::MAX,
        authority: Vec::new(),
    };

    write(cluster, member::put(issued::key(&token.id()), &credential.bind(session, &token).unwrap())).await;
    token.expose()
}

const ROBOT: &str = "system:serviceaccount:default:robot";

async fn token_of_robot(admin: &mut Connection) -> String {
    let account = json!({ "metadata": { "name": "robot" } });
    check(admin, http_request(&format!("POST {ACCOUNTS}")).json(&account), 201, "").await;

    let binding = json!({
        "metadata": { "name": "robot" },
        "roleRef": { "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "User", "name": ROBOT }],
    });
    let bind = http_request("POST /apis/rbac.authorization.k8s.io/v1/clusterrolebindings").json(&binding);
    check(admin, bind, 201, "").await;

    let request = http_request(&format!("POST {ACCOUNTS}/robot/token")).json(&json!({ "spec": {} }));
    check(admin, request, 201, "").await.json()["status"]["token"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn session_ends_with_its_certificate_and_with_its_user() {
    let cluster = Cluster::new().await;
    let open = async |certificate| {
        Tab::open(&cluster, open_session(&cluster, PresentedCredential::Certificate(certificate)).await, "ann").await
    };
    let lost = certificate_of_ann(&cluster);

    let tab = open(lost.clone()).await;
    let key = format!("{}{}", keys::REVOKED_CERTIFICATES, lost.id);
    write(&cluster, member::put(key.into(), &RevokedCertificate { user: "ann".into(), expires: i64::MAX })).await;
    tab.assert_ended().await;

    let tab = open(certificate_of_ann(&cluster)).await;
    let key = format!("{}ann", keys::REVOKED_USERS);
    write(&cluster, member::put(key.into(), &RevokedUser { before: lost.not_before + 1 })).await;
    tab.assert_ended().await;
}

#[tokio::test]
async fn unknown_or_expired_session_is_rejected() {
    let cluster = Cluster::new().await;
    let expired = PresentedCredential::Certificate(Certificate { not_after: 1, ..certificate_of_ann(&cluster) });
    let mut client = cluster.connect(&ClientIdentity::Anonymous, Protocol::H2).await;

    for token in [open_session(&cluster, expired).await, SessionToken::random().expose()] {
        check(&mut client, with_token("GET /version", &token), 401, "Unauthorized").await;
    }
}

#[tokio::test]
async fn session_ends_with_its_service_account() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let token = PresentedCredential::Token { text: token_of_robot(&mut admin).await, authority: authority(&cluster) };
    let tab = Tab::open(&cluster, open_session(&cluster, token).await, ROBOT).await;

    check(&mut admin, http_request(&format!("DELETE {ACCOUNTS}/robot")), 200, "").await;
    tab.assert_ended().await;
}

#[tokio::test]
async fn replacing_the_keys_ends_open_connections_of_every_kind() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let robot = Tab::open(&cluster, token_of_robot(&mut admin).await, ROBOT).await;
    let session = open_session(&cluster, PresentedCredential::Certificate(certificate_of_ann(&cluster))).await;
    let tab = Tab::open(&cluster, session, "ann").await;

    replace_keys(&cluster);

    // This certificate does not name its CA.
    check(&mut admin, http_request("GET /api"), 401, "Unauthorized").await;
    robot.assert_ended().await;
    tab.assert_ended().await;
}

#[tokio::test]
async fn slow_request_gets_no_token_from_the_new_key() {
    let cluster = Cluster::new().await;
    token_of_robot(&mut cluster.admin(Protocol::H2).await).await;

    let body = r#"{"spec":{}}"#;
    let head = format!(
        "POST {ACCOUNTS}/robot/token HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\nExpect: 100-continue\r\n\r\n",
        body.len()
    );

    let mut stream = cluster.tls(&ClientIdentity::Admin, Protocol::H1).await;
    let mut exchange = async |request: &str, expected: &str| {
        let mut response = vec![0; expected.len()];
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&response), expected);
    };

    exchange(&head, "HTTP/1.1 100 Continue\r\n\r\n").await;
    replace_keys(&cluster);
    exchange(body, "HTTP/1.1 401").await;
}
