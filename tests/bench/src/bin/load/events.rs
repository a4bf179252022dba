//! Reads a watch as a stream of events.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;

use crate::client::{Client, JSON};

/// Maximum event size, larger than any object that a server accepts.
const EVENT_BYTES_MAX: usize = 4 << 20;

/// A watch on a collection.
pub(crate) struct Events {
    stream: Incoming,
    buffer: Vec<u8>,
}

impl Events {
    /// Watches from the current revision.
    ///
    /// # Errors
    /// Fails if the watch is rejected.
    pub(crate) async fn of(client: &Client, collection: &str) -> Result<Self> {
        let from = client.revision(collection).await?;
        Self::open(client, collection, &format!("resourceVersion={from}")).await
    }

    /// Watches the objects that match a URL-encoded label selector, from the current revision.
    ///
    /// # Errors
    /// Fails if the watch is rejected.
    pub(crate) async fn matching(client: &Client, collection: &str, selector: &str) -> Result<Self> {
        let from = client.revision(collection).await?;
        Self::open(client, collection, &format!("resourceVersion={from}&labelSelector={selector}")).await
    }

    /// Watches the initial state, which ends with a `BOOKMARK`, and all later changes.
    ///
    /// # Errors
    /// Fails if the watch is rejected.
    pub(crate) async fn with_state(client: &Client, collection: &str) -> Result<Self> {
        let query =
            "resourceVersion=0&resourceVersionMatch=NotOlderThan&sendInitialEvents=true&allowWatchBookmarks=true";
        Self::open(client, collection, query).await
    }

    async fn open(client: &Client, collection: &str, query: &str) -> Result<Self> {
        let path = format!("{collection}?watch=true&timeoutSeconds=600&{query}");
        let stream = client.send(Method::GET, &path, JSON, Bytes::new()).await?.into_body();
        Ok(Self { stream, buffer: Vec::new() })
    }

    /// Returns the next event's type (`ADDED`, `MODIFIED` or `DELETED`) and object.
    ///
    /// # Errors
    /// Fails if the watch ends.
    pub(crate) async fn next(&mut self) -> Result<(String, Value)> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                let mut event: Value = serde_json::from_slice(&line)?;
                let kind = event["type"].as_str().unwrap_or_default().to_owned();
                ensure!(kind != "ERROR", "the watch ended: {}", event["object"]);
                return Ok((kind, event["object"].take()));
            }
            let frame = self.stream.frame().await.context("the watch ended")??;
            if let Ok(data) = frame.into_data() {
                self.buffer.extend_from_slice(&data);
            }
            ensure!(self.buffer.len() <= EVENT_BYTES_MAX, "an event is too large");
        }
    }
}
