//! A client that lists once and then watches, failing over between nodes.
//! Spec: <https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes>.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::COLLECTION;
use super::api::Api;
use super::history::Token;
use super::writer::token;

/// The idle timeout of a stream. A paused node keeps its connections open.
const IDLE_LIMIT: Duration = Duration::from_secs(4);

/// The name prefixes of the workload's objects. The namespace also has others.
const OURS: [&str; 3] = ["register-", "own-", "mark-"];

/// One watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The object's name.
    pub key: String,
    /// The new value, or 0 if the object was deleted.
    pub token: Token,
}

/// What one watcher received.
#[derive(Clone, Debug, Default)]
pub struct WatchLog {
    /// The events in the order received, over all streams.
    pub events: Vec<Event>,
    /// Watch violations: late or repeated events, or a compacted revision.
    pub violations: Vec<String>,
    /// The number of streams opened.
    pub streams: usize,
}

/// A watching client.
#[derive(Debug)]
pub(super) struct Watcher {
    api: Api,
    log: WatchLog,
    /// The revision up to which all events were received.
    at: u64,
    /// The final revision of the run, or 0 until it is known.
    end: Arc<AtomicU64>,
}

impl Watcher {
    /// Lists once. The namespace must not contain workload objects yet.
    pub(super) fn new(mut api: Api, end: Arc<AtomicU64>) -> Result<Self> {
        let response = api.request("GET", COLLECTION, "application/json", "")?;
        let list = response.json();
        ensure!(response.code == 200, "listing: {list}");
        let at = list["metadata"]["resourceVersion"].as_str().context("the list has no resourceVersion")?.parse()?;
        let items = list["items"].as_array().context("the list has no items")?;
        let ours = items.iter().filter(|one| is_ours(one["metadata"]["name"].as_str().unwrap_or_default())).count();
        ensure!(ours == 0, "{ours} workload objects already exist");
        Ok(Self { api, log: WatchLog::default(), at, end })
    }

    /// Watches up to the final revision, for at most `limit` after that revision is known.
    pub(super) fn run(mut self, limit: Duration) -> WatchLog {
        let mut deadline = None;
        while !self.is_done() {
            // A stream may end for any reason, as long as the next one resumes where it stopped.
            let _ = self.stream();
            if self.end.load(Ordering::Acquire) > 0 && Instant::now() > *deadline.get_or_insert(Instant::now() + limit)
            {
                self.log.violations.push(format!("stuck at revision {} for {limit:?} after the end", self.at));
                break;
            }
        }
        self.log
    }

    fn is_done(&self) -> bool {
        let end = self.end.load(Ordering::Acquire);
        end > 0 && self.at >= end
    }

    fn stream(&mut self) -> Result<()> {
        self.log.streams += 1;
        let path = format!("{COLLECTION}?watch=1&allowWatchBookmarks=true&resourceVersion={}", self.at);
        let (response, mut connection) = self.api.follow(&path, IDLE_LIMIT)?;
        if response.code != 200 {
            self.on_error(response.code);
        }
        let mut is_open = response.code == 200;
        while is_open && !self.is_done() {
            is_open = match connection.line() {
                Ok(Some(line)) => self.on_event(&line).is_ok(),
                Ok(None) | Err(_) => false,
            };
        }
        self.api.next_node();
        Ok(())
    }

    fn on_event(&mut self, line: &[u8]) -> Result<()> {
        let event: Value = serde_json::from_slice(line)?;
        let kind = event["type"].as_str().unwrap_or_default();
        let object = &event["object"];
        if kind == "ERROR" {
            self.on_error(object["code"].as_u64().and_then(|code| code.try_into().ok()).unwrap_or(0));
            bail!("the stream ended: {object}");
        }
        let revision =
            object["metadata"]["resourceVersion"].as_str().context("the object has no resourceVersion")?.parse()?;
        let key = object["metadata"]["name"].as_str().unwrap_or_default();
        let in_order = if kind == "BOOKMARK" { revision >= self.at } else { revision > self.at };
        if !in_order {
            self.log.violations.push(format!("{kind} {key} at revision {revision} arrived after revision {}", self.at));
        }
        self.at = self.at.max(revision);
        if kind != "BOOKMARK" && is_ours(key) {
            let token = if kind == "DELETED" { 0 } else { token(object) };
            self.log.events.push(Event { revision, key: key.into(), token });
        }
        Ok(())
    }

    fn on_error(&mut self, code: u16) {
        if code == 410 {
            self.log.violations.push(format!("revision {} was compacted: changes were missed", self.at));
        }
    }
}

fn is_ours(name: &str) -> bool {
    OURS.iter().any(|prefix| name.starts_with(prefix))
}
