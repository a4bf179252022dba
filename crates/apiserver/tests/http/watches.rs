//! Watches over HTTP.

use api_json::{Value, json};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use crate::cluster::Cluster;
use crate::wire::{BOTH, Connection, Protocol, check, http_request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Reads watch events line by line.
pub(crate) struct Lines {
    body: Incoming,
    read: BytesMut,
}

impl Lines {
    pub(crate) async fn open(connection: &mut Connection, parameters: &str) -> Self {
        Self::open_as(connection, parameters, "application/json").await
    }

    async fn open_as(connection: &mut Connection, parameters: &str, accept: &str) -> Self {
        let sent = http_request(&format!("GET {MAPS}?watch=true&{parameters}")).with("accept", accept);
        let response = connection.begin(sent).await.unwrap();
        let media_type = accept.split(';').next().unwrap();
        assert_eq!(
            (response.status().as_u16(), &response.headers()["content-type"]),
            (200, &media_type.parse().unwrap())
        );
        Self { body: response.into_body(), read: BytesMut::new() }
    }

    /// Returns the next line, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                return Some(self.read.split_to(end + 1).freeze());
            }
            match self.body.frame().await {
                Some(frame) => self.read.extend_from_slice(&frame.unwrap().into_data().unwrap()),
                None => {
                    assert!(self.read.is_empty(), "the last line is complete");
                    return None;
                }
            }
        }
    }

    /// Returns the next event's type and object name.
    pub(crate) async fn event(&mut self) -> Option<(String, String)> {
        let event: Value = serde_json::from_slice(&self.next().await?).unwrap();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Some((text(&event["type"]), text(&event["object"]["metadata"]["name"])))
    }
}

fn expected_event(kind: &str, name: &str) -> Option<(String, String)> {
    Some((kind.to_owned(), name.to_owned()))
}

#[tokio::test]
async fn sends_each_event_immediately_as_a_line() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let mut admin = cluster.admin(Protocol::H2).await;
        let mut watcher = cluster.admin(protocol).await;
        let name = format!("a{}", protocol.alpn().len());
        let start = check(&mut admin, http_request(&format!("GET {MAPS}")), 200, "").await.json();
        let from = start["metadata"]["resourceVersion"].as_str().unwrap();
        let mut lines = Lines::open(&mut watcher, &format!("resourceVersion={from}")).await;
        let map = json!({ "metadata": { "name": name }, "data": { "text": "two\nlines" } });
        check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map), 201, "").await;
        assert_eq!(lines.event().await, expected_event("ADDED", &name));
        let patch = http_request(&format!("PATCH {MAPS}/{name}")).with("content-type", "application/merge-patch+json");
        check(&mut admin, patch.bytes(r#"{"data":null}"#), 200, "").await;
        assert_eq!(lines.event().await, expected_event("MODIFIED", &name));
        check(&mut admin, http_request(&format!("DELETE {MAPS}/{name}")), 200, "").await;
        assert_eq!(lines.event().await, expected_event("DELETED", &name));
    }
}

#[tokio::test]
async fn table_rows_show_age_at_event_time() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let mut watcher = cluster.admin(Protocol::H2).await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "a" } })), 201, "")
        .await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let only = "resourceVersion=0&fieldSelector=metadata.name%3Da";
    let mut lines = Lines::open_as(&mut watcher, only, table).await;
    lines.next().await.expect("the initial event");
    for hours in [3, 5] {
        clock::set_offset_millis(hours * 3_600_000);
        let patch = http_request(&format!("PATCH {MAPS}/a")).with("content-type", "application/merge-patch+json");
        check(&mut admin, patch.bytes(format!(r#"{{"data":{{"h":"{hours}"}}}}"#)), 200, "").await;
        let event: Value = serde_json::from_slice(&lines.next().await.unwrap()).unwrap();
        let age = event["object"]["rows"][0]["cells"][2].as_str().unwrap();
        assert!(age.starts_with(&format!("{hours}h")), "{age}");
    }
}

#[tokio::test]
async fn watch_ends_with_bookmark_at_timeout() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let mut watcher = cluster.admin(protocol).await;
        let parameters = "timeoutSeconds=1&allowWatchBookmarks=true&sendInitialEvents=true\
            &resourceVersionMatch=NotOlderThan&fieldSelector=metadata.name%3Dkube-root-ca.crt";
        let mut lines = Lines::open(&mut watcher, parameters).await;
        let mut events = Vec::new();
        while let Some(line) = lines.next().await {
            events.push(serde_json::from_slice::<Value>(&line).unwrap());
        }
        let [.., initial, last] = events.as_slice() else { panic!("{events:?}") };
        assert_eq!(initial["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
        assert_eq!((&last["type"], &last["object"]["kind"]), (&json!("BOOKMARK"), &json!("ConfigMap")));
        assert!(last["object"]["metadata"]["resourceVersion"].is_string());
    }
}

#[tokio::test]
async fn failed_watch_ends_with_error_event() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let map = json!({ "metadata": { "name": "seen" } });
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&map), 201, "").await;
    let mut lines = Lines::open(&mut admin, "resourceVersion=1").await;
    assert!(lines.event().await.is_some(), "the history covers the start revision");
    cluster.storage.memory.disconnect_all();
    let last = loop {
        let line: Value = serde_json::from_slice(&lines.next().await.unwrap()).unwrap();
        if line["type"] == "ERROR" {
            break line;
        }
    };
    assert_eq!((&last["object"]["kind"], &last["object"]["code"]), (&json!("Status"), &json!(503)));
    assert_eq!(lines.next().await, None);
}

#[tokio::test]
async fn table_bookmark_marks_the_end_of_initial_events_in_its_row() {
    let cluster = Cluster::new().await;
    let mut watcher = cluster.admin(Protocol::H2).await;
    let parameters =
        "labelSelector=none&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut lines = Lines::open_as(&mut watcher, parameters, "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    let event: Value = serde_json::from_slice(&lines.next().await.unwrap()).unwrap();
    assert_eq!((&event["type"], &event["object"]["kind"]), (&json!("BOOKMARK"), &json!("Table")));
    let metadata = &event["object"]["rows"][0]["object"]["metadata"];
    assert_eq!(metadata["annotations"]["k8s.io/initial-events-end"], "true");
    assert_eq!(metadata["resourceVersion"], event["object"]["metadata"]["resourceVersion"]);
}
