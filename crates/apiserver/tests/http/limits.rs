//! Size, concurrency and time limits.

use std::time::Duration;

use api_json::json;
use apiserver::http::handshake::Remote;
use bytes::Bytes;
use connection_budget::Source;
use futures::channel::{mpsc, oneshot};
use futures::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::{ClientIdentity, Cluster};
use crate::faulty::{HANGS, PANICS};
use crate::wire::{BOTH, Connection, Protocol, TestRequest, check, http_request};

/// Much longer than any of these tests takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn post(name: &str) -> TestRequest {
    http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": name } }))
}

#[tokio::test]
async fn rejects_body_over_three_mebibytes() {
    let cluster = Cluster::new().await;
    let chunks = stream::repeat(Bytes::from(vec![b' '; 64 << 10]));
    let endless = http_request(&format!("POST {MAPS}")).with("content-type", "application/json").chunks(chunks);
    let mut admin = cluster.admin(Protocol::H2).await;
    check(&mut admin, endless, 413, "Request entity too large: limit is 3145728").await;
    check(&mut admin, post("after"), 201, "").await;

    let (reported, all) = oneshot::channel();
    let chunks = stream::iter(vec![Bytes::from(vec![b' '; 64 << 10]); 200]).chain(stream::once(async move {
        _ = reported.send(());
        Bytes::new()
    }));
    let longer = http_request(&format!("POST {MAPS}")).with("content-type", "application/json").chunks(chunks);
    check(&mut admin, longer, 413, "").await;
    assert!(
        tokio::time::timeout(TEST_TIMEOUT, all).await.unwrap().is_ok(),
        "the rest of the body is discarded without a reset"
    );

    let mut stream = cluster.tls(&ClientIdentity::Admin, Protocol::H1).await;
    let head = format!("POST {MAPS} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 3145729\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    assert!(first_line(&mut stream).await.starts_with("HTTP/1.1 413 "));
}

#[tokio::test]
async fn accepts_headers_as_large_as_a_token_with_many_groups() {
    let cluster = Cluster::new().await;

    for protocol in [Protocol::H1, Protocol::H2] {
        let request = http_request(&format!("GET {MAPS}")).with("x-large", &"g".repeat(120 << 10));
        check(&mut cluster.admin(protocol).await, request, 200, "").await;
    }
}

#[tokio::test]
async fn oversized_head_gets_a_status_that_names_the_limit() {
    let cluster = Cluster::new().await;
    let url = |length: usize| format!("/version?{}", "a".repeat(length - "/version?".len()));
    let head = |url: &str, headers: &str| format!("GET {url} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n");

    for (request, code, expected) in [
        (head(&url(65_534), ""), 200, "gitVersion"),
        (head(&url(65_535), ""), 414, "limit of 65534 bytes"),
        (head(MAPS, &"x: y\r\n".repeat(99)), 200, "ConfigMapList"),
        (head(MAPS, &"x: y\r\n".repeat(100)), 431, "100 headers"),
        (head(MAPS, &format!("x: {}\r\n", "y".repeat(3 << 20))), 431, "1048576 bytes"),
        (format!("GET /version HTTP/1.1\r\n\r\n{}", head(&url(70_000), "")), 414, "limit of 65534 bytes"),
    ] {
        let mut stream = cluster.tls(&ClientIdentity::Admin, Protocol::H1).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let mut received = String::new();
        stream.read_to_string(&mut received).await.unwrap();

        let (_, last) = received.rsplit_once("HTTP/1.1 ").unwrap();
        assert!(last.starts_with(&code.to_string()) && last.contains(expected), "{last}");
        if code >= 400 {
            let (headers, body) = last.split_once("\r\n\r\n").unwrap();
            assert!(headers.contains(&format!("content-length: {}", body.len())), "{headers}");
            assert_eq!(serde_json::from_str::<api::status::Status>(body).unwrap().code, code);
        }
    }
}

#[tokio::test]
async fn overlong_url_gets_a_status_over_http2_and_the_connection_survives() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const GET_VERSION: &[u8] = b"\0\0\x0f\x01\x05\0\0\0\x03\x82\x87\x04\x08/version\x01\x01a";

    // The client library cannot send such a URL. This one has 81,000 bytes, and fills five frames.
    let block = [&b"\x82\x87\x01\x01a\x04\x7f\xe9\xf7\x04"[..], &b"/".repeat(81_000)].concat();
    let mut frames = PREFACE.to_vec();
    for (part, [kind, flags]) in block.chunks(16 << 10).zip([[1, 1], [9, 0], [9, 0], [9, 0], [9, 4]]) {
        frames.extend(&u32::try_from(part.len()).unwrap().to_be_bytes()[1..]);
        frames.extend([kind, flags, 0, 0, 0, 1]);
        frames.extend(part);
    }

    let cluster = Cluster::new().await;
    let mut stream = cluster.tls(&ClientIdentity::Admin, Protocol::H2).await;
    for (request, expected) in [(&frames[..], "limit of 65534 bytes"), (GET_VERSION, "gitVersion")] {
        stream.write_all(request).await.unwrap();
        stream.flush().await.unwrap();

        let mut received = Vec::new();
        while !String::from_utf8_lossy(&received).contains(expected) {
            let read = tokio::time::timeout(TEST_TIMEOUT, stream.read_buf(&mut received)).await.expect(expected);
            assert_ne!(read.unwrap(), 0, "{expected}");
        }
    }
}

#[tokio::test]
async fn errors_about_large_objects_are_small() {
    const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let binding = json!({
        "metadata": { "name": "jane" }, "subjects": [{ "kind": "User", "name": "jane" }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "admin" },
    });
    let bind = http_request("POST /apis/rbac.authorization.k8s.io/v1/clusterrolebindings").json(&binding);
    check(&mut admin, bind, 201, "").await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H2).await;

    let resources: Vec<String> = (0..10_000).map(|number| format!("r{number}")).collect();
    let rule = json!({ "verbs": ["get"], "apiGroups": [""], "resources": resources });
    let role = json!({ "metadata": { "name": "large" }, "rules": [rule] });
    let finalizers: Vec<String> = (0..2_000).map(|number| format!("not valid {number}")).collect();

    for (path, object, code, expected) in [
        (ROLES, role, 403, "is attempting to grant RBAC permissions not currently held"),
        (MAPS, json!({ "metadata": { "name": "x".repeat(1 << 20) } }), 422, "must be no more than 253"),
        (MAPS, json!({ "metadata": { "name": "a", "finalizers": finalizers } }), 422, "not valid 0"),
    ] {
        let reply = check(&mut jane, http_request(&format!("POST {path}")).json(&object), code, expected).await;
        assert!(reply.body.len() < 128 << 10, "{expected}: {} bytes", reply.body.len());
    }
}

async fn first_line(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> String {
    let mut reply = [0; 64];
    let read = tokio::time::timeout(TEST_TIMEOUT, stream.read(&mut reply)).await.unwrap().unwrap();
    String::from_utf8_lossy(&reply[..read]).into_owned()
}

/// Creates a user who may write ConfigMaps, and returns two connections for that user.
async fn writer(cluster: &Cluster, admin: &mut Connection, name: &str) -> (Connection, Connection) {
    let group = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let binding = json!({
        "metadata": { "name": name }, "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": name }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit" },
    });
    check(admin, http_request(&format!("POST {group}")).json(&binding), 201, "").await;
    let identity = ClientIdentity::User(&cluster.authority, name);
    (cluster.connect(&identity, Protocol::H2).await, cluster.connect(&identity, Protocol::H2).await)
}

#[tokio::test]
async fn throttles_excess_writes_except_for_administrators() {
    let cluster = Cluster::with(|config| {
        config.max_writes_in_flight = 1;
        config.request_timeout_seconds = 1;
    })
    .await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let (mut jane, mut other) = writer(&cluster, &mut admin, "jane").await;
    let (mut rest, chunks) = mpsc::channel::<Bytes>(1);
    let stalled = http_request(&format!("POST {MAPS}")).with("content-type", "application/json").chunks(chunks);
    rest.try_send(Bytes::from_static(b"{\"metadata\":{")).unwrap();
    let stalled = tokio::spawn(async move { other.send(stalled).await });
    while !check(&mut admin, http_request("GET /metrics"), 200, "")
        .await
        .text()
        .contains("request_kind=\"mutating\"} 1")
    {
        tokio::task::yield_now().await;
    }
    let put_off = check(&mut jane, post("b"), 429, "Too many requests, please try again later.").await;
    assert_eq!(put_off.header("retry-after"), "1");
    check(&mut jane, http_request(&format!("GET {MAPS}")), 200, "").await;
    check(&mut admin, post("b"), 201, "").await;
    rest.try_send(Bytes::from_static(b"\"name\":\"a\"}}")).unwrap();
    drop(rest);
    assert_eq!(stalled.await.unwrap().code, 201);
    check(&mut jane, post("c"), 201, "").await;
}

#[tokio::test]
async fn slow_request_times_out() {
    let cluster = Cluster::with(|config| {
        config.request_timeout_seconds = 1;
        config.body_timeout_seconds = 1;
    })
    .await;
    let mut admin = cluster.admin(Protocol::H2).await;
    check(&mut admin, post(HANGS), 504, "request did not complete within the allotted timeout").await;
    let never =
        http_request(&format!("POST {MAPS}")).with("content-type", "application/json").chunks(stream::pending());
    check(&mut admin, never, 408, "\"reason\":\"Timeout\"").await;
}

#[tokio::test]
async fn panic_fails_only_one_request() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let mut admin = cluster.admin(protocol).await;
        let reply = admin.send(post(PANICS)).await;
        assert_eq!((reply.code, &reply.json()["reason"]), (500, &json!("InternalError")));
        check(&mut admin, http_request(&format!("GET {MAPS}")), 200, "").await;
    }
}

#[tokio::test]
async fn anonymous_clients_do_not_displace_a_user_at_the_same_address() {
    let cluster = Cluster::with(|config| config.max_connections = 8).await;
    for protocol in BOTH {
        let mut admin = cluster.admin(protocol).await;
        check(&mut admin, http_request("GET /version"), 200, "major").await;

        let mut anonymous = Vec::new();
        for _ in 0..20 {
            anonymous.push(tokio::net::TcpStream::connect(cluster.address).await.unwrap());
        }

        check(&mut cluster.admin(protocol).await, http_request("GET /version"), 200, "major").await;
        check(&mut admin, http_request("GET /version"), 200, "major").await;
    }
}

#[tokio::test]
async fn closes_anonymous_connection_that_ignores_goaway() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const GET_LIVEZ: &[u8] = b"\0\0\x0d\x01\x05\0\0\0\x01\x82\x87\x04\x06/livez\x01\x01a";

    let cluster = Cluster::new().await;
    tokio::time::pause();

    for (identity, is_closed) in [(ClientIdentity::Anonymous, true), (ClientIdentity::Admin, false)] {
        let (mut near, far) = tokio::io::duplex(16 << 10);
        let server = cluster.server.clone();
        tokio::spawn(async move { server.serve_stream(Box::new(far), Remote::Unknown).await });

        // The preamble of a relaying member must not disturb the handshake.
        near.write_all(&Source::default().preamble()).await.unwrap();
        let mut stream = cluster.over(near, &identity, Protocol::H2).await;
        stream.write_all(&[PREFACE, GET_LIVEZ].concat()).await.unwrap();

        let ended = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut Vec::new())).await;
        assert_eq!(ended.is_ok(), is_closed);
    }
}

#[tokio::test]
async fn disconnects_slow_client() {
    let cluster = Cluster::with(|config| config.header_timeout_seconds = 1).await;
    let rows: [(Protocol, &[u8]); 5] = [
        (Protocol::H1, b""),
        (Protocol::H1, b"GET /version HTTP/1.1\r\nx: "),
        (Protocol::H1, b"PRI * HT"),
        (Protocol::H2, b""),
        (Protocol::H2, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    ];
    let rows = rows.map(async |(protocol, start)| {
        let mut stream = cluster.tls(&ClientIdentity::Admin, protocol).await;
        stream.write_all(start).await.unwrap();
        let mut reply = Vec::new();
        let ended = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut reply)).await;
        assert!(ended.is_ok(), "{protocol:?} {:?} is still open", String::from_utf8_lossy(start));
    });
    futures::future::join_all(rows).await;
    let mut tcp = tokio::net::TcpStream::connect(cluster.address).await.unwrap();
    tcp.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut reply = Vec::new();
    _ = tokio::time::timeout(TEST_TIMEOUT, tcp.read_to_end(&mut reply))
        .await
        .expect("the connection closes without a TLS handshake");
}

#[tokio::test]
async fn rejected_handshake_ends_with_an_alert_and_no_reset() {
    const ALERT: u8 = 21;
    const EMPTY_HELLO: &[u8] = &[22, 3, 1, 0, 4, 1, 0, 0, 0];

    let cluster = Cluster::new().await;

    // The first fails before the server has selected a configuration, and the second afterwards.
    for hello in [EMPTY_HELLO, &hello_for_rsa_only(&cluster)] {
        let mut tcp = tokio::net::TcpStream::connect(cluster.address).await.unwrap();
        tcp.write_all(hello).await.unwrap();

        let mut response = Vec::new();
        tcp.read_to_end(&mut response).await.unwrap();
        assert_eq!(response.first(), Some(&ALERT), "{hello:?}");

        // A closed socket answers the first write with a reset, which fails the next one.
        for _ in 0..3 {
            tcp.write_all(b"the rest of a request").await.unwrap();
        }
    }
}

fn hello_for_rsa_only(cluster: &Cluster) -> Vec<u8> {
    let cipher_suites = vec![rustls::crypto::ring::cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256];
    let provider = rustls::crypto::CryptoProvider { cipher_suites, ..tls_compat::ring_provider() };
    let config = rustls::ClientConfig::builder_with_provider(provider.into());
    let config = config.with_protocol_versions(&[&rustls::version::TLS12]).unwrap();
    let config = config.with_root_certificates(cluster.authority.roots()).with_no_client_auth();

    let mut hello = Vec::new();
    let mut client = rustls::ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap();
    client.write_tls(&mut hello).unwrap();
    hello
}
