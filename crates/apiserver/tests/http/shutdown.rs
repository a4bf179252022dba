//! Handed-over streams and graceful shutdown.

use std::time::Duration;

use api_json::json;
use auth::certificate::Revoked;

use crate::cluster::{ClientIdentity, Cluster};
use crate::faulty::WAITS;
use crate::watches::Lines;
use crate::wire::{BOTH, Connection, Protocol, check, http_request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Much longer than any of these tests takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn serves_handed_over_stream() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let (near, far) = tokio::io::duplex(16 << 10);
        let serving = tokio::spawn({
            let server = cluster.server.clone();
            async move { server.serve_stream(Box::new(far), apiserver::http::handshake::Remote::Unknown).await }
        });
        let stream = cluster.over(near, &ClientIdentity::User(&cluster.authority, "jane"), protocol).await;
        let mut jane = Connection::new(stream, protocol).await;
        check(&mut jane, http_request("GET /version"), 200, "major").await;
        check(&mut jane, http_request("GET /api/v1/secrets"), 403, "jane").await;
        drop(jane);
        tokio::time::timeout(TEST_TIMEOUT, serving).await.expect("serving ends when the client disconnects").unwrap();
    }
}

#[tokio::test]
async fn shutdown_finishes_in_flight_requests() {
    for protocol in BOTH {
        let cluster = Cluster::new().await;
        let mut writer = cluster.admin(protocol).await;
        let mut watcher = cluster.admin(protocol).await;
        let mut lines = Lines::open(&mut watcher, "").await;
        let map = json!({ "metadata": { "name": WAITS } });
        let write = tokio::spawn(async move { writer.send(http_request(&format!("POST {MAPS}")).json(&map)).await });
        cluster.storage.gate.reached.notified().await;
        cluster.stop.cancel();
        while lines.next().await.is_some() {}
        while tokio::net::TcpStream::connect(cluster.address).await.is_ok() {
            tokio::task::yield_now().await;
        }
        assert!(!cluster.running.is_finished(), "a write is in flight");
        cluster.storage.gate.open.notify_one();
        assert_eq!(write.await.unwrap().code, 201);
        tokio::time::timeout(TEST_TIMEOUT, cluster.running).await.expect("the server stops").unwrap();
    }
}

#[tokio::test]
async fn shutdown_serves_accepted_client_with_connection_close() {
    for protocol in BOTH {
        let cluster = Cluster::new().await;
        let unused_tls = cluster.tls(&ClientIdentity::Admin, protocol).await;
        let mut keep_alive = cluster.admin(Protocol::H1).await;
        check(&mut keep_alive, http_request("GET /version"), 200, "major").await;
        cluster.stop.cancel();
        let last = keep_alive.send(http_request("GET /version")).await;
        assert_eq!((last.code, last.header("connection")), (200, "close"));
        check(&mut Connection::new(unused_tls, protocol).await, http_request("GET /version"), 200, "major").await;
        tokio::time::timeout(TEST_TIMEOUT, cluster.running).await.expect("the server stops").unwrap();
    }
}

#[tokio::test]
async fn revoking_certificate_ends_its_watches() {
    for protocol in BOTH {
        let cluster = Cluster::new().await;
        let mut lost = cluster.admin(protocol).await;
        let mut lines = Lines::open(&mut cluster.admin(protocol).await, "").await;
        let serve = |revoked| cluster.server.set_serving(&cluster.authority.secrets(revoked)).unwrap();
        serve(Revoked { users: [("somebody".into(), i64::MAX)].into(), ..Revoked::default() });
        check(&mut lost, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "a" } })), 201, "")
            .await;
        assert_eq!(
            lines.event().await,
            Some(("ADDED".to_owned(), "a".to_owned())),
            "revoking another certificate has no effect"
        );
        serve(Revoked { users: [("admin".into(), i64::MAX)].into(), ..Revoked::default() });
        assert_eq!(tokio::time::timeout(TEST_TIMEOUT, lines.next()).await.expect("the watch ends"), None);
        check(&mut lost, http_request(&format!("GET {MAPS}")), 401, "Unauthorized").await;
    }
}

#[tokio::test]
async fn shutdown_waits_at_most_drain_timeout() {
    let cluster = Cluster::with(|config| config.drain_timeout_seconds = 1).await;
    let mut writer = cluster.admin(Protocol::H2).await;
    let map = json!({ "metadata": { "name": WAITS } });
    let write = tokio::spawn(async move { writer.begin(http_request(&format!("POST {MAPS}")).json(&map)).await });
    cluster.storage.gate.reached.notified().await;
    cluster.stop.cancel();
    tokio::time::timeout(TEST_TIMEOUT, cluster.running).await.expect("the drain timeout expires").unwrap();
    write.abort();
}
