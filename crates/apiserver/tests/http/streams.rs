//! Logs and exec over WebSockets, in every subprotocol version.

use std::sync::Arc;

use api_json::json;
use apiserver::streams::{Command, Duplex, Exit, Kubelets, Log, LogOptions, PodTarget, Process, StreamError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{BOTH, Protocol, check, http_request};

const PODS: &str = "/api/v1/namespaces/default/pods";

/// A close frame with the status 1011 and a reason.
const LOST: &[u8] = b"\x88\x06\x03\xf3lost";

/// A fake node whose containers print `hi`. A followed log then breaks.
struct Node;

#[async_trait]
impl Kubelets for Node {
    async fn logs(&self, _: &PodTarget, options: &LogOptions) -> Result<Log, StreamError> {
        // The error comes in a later poll, as that of a real node does.
        let failure = stream::iter(options.follow.then(|| Err(std::io::Error::other("lost")))).then(async |failure| {
            tokio::task::yield_now().await;
            failure
        });
        Ok(stream::iter([Ok(Bytes::from_static(b"hi"))]).chain(failure).boxed())
    }

    async fn exec(&self, _: &PodTarget, _: &Command) -> Result<Process, StreamError> {
        let exit = Box::pin(async { Exit::Code(0) });
        let (resize, _) = mpsc::channel(1);
        Ok(Process { stdin: None, stdout: Some(Box::new(&b"hi"[..])), stderr: None, resize, exit })
    }

    async fn attach(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        self.exec(target, command).await
    }

    async fn port_forward(&self, target: &PodTarget, _: u16) -> Result<Box<dyn Duplex>, StreamError> {
        Err(StreamError::NoContainer(target.container.clone()))
    }
}

/// Opens a WebSocket with an optional subprotocol. Returns the response head and all data after the upgrade.
async fn open_websocket(cluster: &Cluster, path: &str, protocol: Option<&str>) -> (String, Vec<u8>) {
    let mut tls = cluster.tls(&ClientIdentity::Admin, Protocol::H1).await;
    let named = protocol.map(|protocol| format!("sec-websocket-protocol: {protocol}\r\n")).unwrap_or_default();
    let handshake = format!(
        "GET {PODS}{path} HTTP/1.1\r\nhost: localhost\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n{named}\r\n"
    );
    tls.write_all(handshake.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(tls.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
    let mut received = Vec::new();
    while head.starts_with("http/1.1 101 ") && !received.ends_with(&[0x88, 2, 3, 0xe8]) && !received.ends_with(LOST) {
        assert_ne!(tls.read_buf(&mut received).await.unwrap(), 0, "no close frame after {received:?}");
    }
    (head, received)
}

async fn cluster_with_pod() -> Cluster {
    let cluster = Cluster::new().await;
    cluster.server.set_kubelets(Arc::new(Node));
    let mut admin = cluster.admin(Protocol::H1).await;
    let spec = json!({ "nodeName": "n", "containers": [{ "name": "c", "image": "i" }], "automountServiceAccountToken": false });
    let pod = json!({ "metadata": { "name": "p" }, "spec": spec });
    check(&mut admin, http_request(&format!("POST {PODS}")).json(&pod), 201, "").await;
    cluster
}

#[tokio::test]
async fn broken_log_does_not_end_like_a_complete_one() {
    let cluster = cluster_with_pod().await;

    for protocol in BOTH {
        for (query, is_complete) in [("", true), ("?follow=true", false)] {
            let mut admin = cluster.admin(protocol).await;
            let read = async { admin.begin(http_request(&format!("GET {PODS}/p/log{query}"))).await?.collect().await };
            assert_eq!(read.await.is_ok(), is_complete, "{protocol:?} {query}");
        }
    }

    let (_, received) = open_websocket(&cluster, "/p/log?follow=true", None).await;
    assert_eq!(received, [b"\x82\x00\x82\x02hi", LOST].concat());
}

#[tokio::test]
async fn serves_every_subprotocol_version() {
    let cluster = cluster_with_pod().await;
    let exec = "/p/exec?command=x&stdout=1";
    for (path, protocol, expect) in [
        ("/p/log", None, &b"\x82\x00\x82\x02hi"[..]),
        ("/p/log", Some("binary.k8s.io"), b"\x82\x00\x82\x02hi"),
        ("/p/log", Some("base64.binary.k8s.io"), b"\x81\x00\x81\x04aGk="),
        (exec, None, b"\x82\x01\x01\x82\x03\x01hi"),
        (exec, Some("channel.k8s.io"), b"\x82\x01\x01\x82\x03\x01hi"),
        (exec, Some("base64.channel.k8s.io"), b"\x81\x011\x81\x051aGk="),
        (exec, Some("unheard.of, channel.k8s.io"), b"\x82\x01\x01\x82\x03\x01hi"),
    ] {
        let (head, received) = open_websocket(&cluster, path, protocol).await;
        let negotiated = head.split("sec-websocket-protocol: ").nth(1).and_then(|rest| rest.lines().next());
        assert_eq!(negotiated, protocol.and_then(|named| named.rsplit(", ").next()), "{path}: {head}");
        assert_eq!(received, [expect, &[0x88, 2, 3, 0xe8]].concat(), "{path} {protocol:?}");
    }
    for path in ["/p/log", exec] {
        let (head, _) = open_websocket(&cluster, path, Some("unheard.of")).await;
        assert!(head.starts_with("http/1.1 403 "), "{path}: {head}");
    }
}

#[tokio::test]
async fn watches_over_websocket() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    for name in ["a", "b"] {
        let pod = json!({ "metadata": { "name": name }, "spec": { "containers": [{ "name": "c", "image": "i" }] } });
        check(&mut admin, http_request(&format!("POST {PODS}")).json(&pod), 201, "").await;
    }
    let (head, received) = open_websocket(&cluster, "?watch=1&timeoutSeconds=1", Some("base64.binary.k8s.io")).await;
    assert!(head.starts_with("http/1.1 101 "), "{head}");
    let events: Vec<_> = received.split(|byte| *byte == b'\n').collect();
    // Each event is a text message with a two-byte length.
    assert!(events.len() == 3 && events[..2].iter().all(|event| event.starts_with(&[0x81, 126])), "{received:?}");
    assert!(events[..2].iter().all(|event| event[4..].starts_with(br#"{"type":"ADDED""#) && event.ends_with(b"}")));
    let (head, _) = open_websocket(&cluster, "?watch=1&resourceVersion=x", None).await;
    assert!(head.starts_with("http/1.1 400 "), "{head}");
}
