//! WATCH: streams the changes of a collection. See
//! <https://kubernetes.io/docs/reference/using-api/api-concepts/#efficient-detection-of-changes>.
//!
//! A [`WatchStream`] yields changes rather than bytes. The HTTP layer renders them, and the in-process client uses them
//! directly.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::Kind;
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use store::{Event, Freshness, Record, Revision, View, Watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

use super::{list, resource_version};
use crate::conversion;
use crate::http::query::Query;
use crate::request::selectors::Selection;
use crate::request::{Change, ChangeStream, Payload, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

/// A batch stops growing at this many object bytes, because a watcher that does not read holds its rendered batch in
/// memory.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum number of transactions in a batch.
const CHUNK_TRANSACTIONS: usize = 64;

/// Maximum timeout that a watch can request. Upstream has no limit.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// A running watch.
pub struct WatchStream {
    shared: Arc<ServerState>,
    kind: Kind,
    watch: Option<Watch>,
    selection: Selection,
    initial: VecDeque<Arc<Record>>,
    initial_end: Option<Revision>,
    seen: Revision,
    bookmarks: Option<Interval>,
    deadline: Pin<Box<Sleep>>,
    lifetime: BoxFuture<'static, ()>,
    failed: Option<ApiError>,
}

impl std::fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchStream")
            .field("scope", &self.selection.scope)
            .field("seen", &self.seen)
            .finish_non_exhaustive()
    }
}

/// The starting point of a watch.
struct Start {
    after: Revision,
    initial: Option<View>,
    announced: bool,
}

/// Handles a watch request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let target = &request.target;
    let selection = Selection::of(&target.kind, &target.namespace, &request.query)?;
    let start = start(shared, &request.query).await?;
    let initial = match &start.initial {
        Some(view) => list::select(shared, &target.kind, view, &selection, 0, None, request.now).await?.records,
        None => Vec::new(),
    };

    let feed = WatchStream::new(shared, selection, &start, initial, request)?;
    Ok(Reply { code: 200, payload: Payload::Watch(Box::new(feed)), warnings: Vec::new() })
}

/// Decides from the query after which revision the watch starts, and whether it first sends the existing objects.
async fn start(shared: &Arc<ServerState>, query: &Query) -> Result<Start, ApiError> {
    let streaming = query.has("sendInitialEvents").then(|| query.flag("sendInitialEvents"));
    match (streaming, query.get("resourceVersionMatch")) {
        (None, Some(_)) => {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            return Err(resource_version::forbidden_parameter("resourceVersionMatch", why));
        }
        (Some(_), rule) if rule != Some("NotOlderThan") => {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            return Err(resource_version::forbidden_parameter("resourceVersionMatch", why));
        }
        _ => {}
    }

    let requested = query.get("resourceVersion").map(resource_version::parse).transpose()?;
    let from_now = requested.is_none_or(|revision| revision == Revision(0));
    if streaming == Some(true) || (streaming.is_none() && from_now) {
        let view = shared.storage.read(resource_version::freshness(query.get("resourceVersion"))?).await?;
        return Ok(Start { after: view.revision(), initial: Some(view), announced: streaming == Some(true) });
    }

    let after = match requested.filter(|_| !from_now) {
        Some(revision) => {
            // Wait until this node has reached the revision.
            shared.storage.read(Freshness::AtLeast(revision)).await?;
            revision
        }
        None => shared.storage.read(Freshness::Linearizable).await?.revision(),
    };
    Ok(Start { after, initial: None, announced: false })
}

#[async_trait]
impl ChangeStream for WatchStream {
    /// Returns the next non-empty batch of changes, or `None` when the watch has ended.
    async fn next(&mut self) -> Option<Vec<Change>> {
        let changes = self.next_unconverted().await?;
        Some(conversion::changes(&self.shared, &self.kind, changes).await)
    }
}

impl WatchStream {
    fn new(
        shared: &Arc<ServerState>,
        selection: Selection,
        start: &Start,
        initial: Vec<Arc<Record>>,
        request: Request,
    ) -> Result<Self, ApiError> {
        let query = &request.query;
        let timeout = timeout(query.get("timeoutSeconds"), shared.config.watch_timeout_seconds)?;
        let bookmarks = query.flag("allowWatchBookmarks").then(|| bookmarks(shared.config.bookmark_period_seconds));
        let (watch, failed) = match shared.storage.watch(selection.scope.clone(), start.after) {
            Ok(watch) => (Some(watch), None),
            Err(error) => (None, Some(ApiError::from(error))),
        };
        Ok(Self {
            shared: Arc::clone(shared),
            kind: request.target.kind,
            watch,
            initial: initial.into(),
            initial_end: (start.announced && bookmarks.is_some()).then_some(start.after),
            seen: start.after,
            bookmarks,
            deadline: Box::pin(tokio::time::sleep(timeout)),
            lifetime: Box::pin(request.lifetime.ended()),
            selection,
            failed,
        })
    }

    /// Like `next`, but without converting the objects.
    async fn next_unconverted(&mut self) -> Option<Vec<Change>> {
        if let Some(changes) = self.next_initial_batch() {
            return Some(changes);
        }
        if let Some(error) = self.failed.take() {
            self.watch = None;
            return Some(vec![Change::Failed(error)]);
        }

        loop {
            let watch = self.watch.as_mut()?;
            let batch = tokio::select! {
                biased;
                () = self.lifetime.as_mut() => return None,
                batch = watch.next() => batch?,
                () = self.deadline.as_mut() => return self.end_with_bookmark().await,
                () = tick(self.bookmarks.as_mut()) => match self.bookmark().await {
                    Some(changes) => return Some(changes),
                    None => continue,
                },
            };
            let changes = self.take_waiting(batch).await;
            if !changes.is_empty() {
                return Some(changes);
            }
        }
    }

    /// Returns the next batch of initial events, followed by the bookmark that ends them. Returns `None` once all are
    /// sent.
    fn next_initial_batch(&mut self) -> Option<Vec<Change>> {
        if self.initial.is_empty() && self.initial_end.is_none() {
            return None;
        }

        let mut changes = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(change) = self.initial.pop_front().map(Change::Added)
        {
            bytes += change.bytes();
            changes.push(change);
        }

        if self.initial.is_empty() {
            self.initial.shrink_to_fit();
            let end = self.initial_end.take().map(|revision| Change::Bookmark { revision, initial: true });
            changes.extend(end);
        }
        Some(changes)
    }

    /// Processes a batch together with those queued behind it, because larger batches cost less per event.
    async fn take_waiting(&mut self, first: Result<store::Batch, store::WatchError>) -> Vec<Change> {
        let mut changes = self.take(first).await;
        let mut bytes: usize = changes.iter().map(Change::bytes).sum();
        for _ in 1..CHUNK_TRANSACTIONS {
            let watch = self.watch.as_mut().filter(|_| bytes < CHUNK_BYTES);
            let Some(batch) = watch.and_then(|watch| watch.next().now_or_never()?) else { break };
            let more = self.take(batch).await;
            bytes += more.iter().map(Change::bytes).sum::<usize>();
            changes.extend(more);
        }
        changes
    }

    /// Converts a store batch to this watcher's changes.
    async fn take(&mut self, batch: Result<store::Batch, store::WatchError>) -> Vec<Change> {
        let events = match batch {
            Ok(events) => events,
            Err(error) => return self.fail(error.into()),
        };
        self.seen = events.last().map_or(self.seen, |event| event.revision);

        if !self.selection.needs_conversion {
            return events.iter().filter_map(|event| visible_change(&self.selection, event)).collect();
        }

        let records = events.iter().flat_map(|event| [&event.old, &event.new]).flatten().cloned().collect();
        let mut converted = match conversion::convert_for_selection(&self.shared, &self.kind, records).await {
            Ok(records) => records.into_iter(),
            Err(error) => return self.fail(error),
        };

        // The converted records are in the order in which they were collected: old, then new, for each event.
        let mut next = |record: &Option<Arc<Record>>| record.as_ref().and_then(|_| converted.next());
        let events = events.iter().map(|event| {
            let old = next(&event.old);
            let new = next(&event.new);
            Event { revision: event.revision, old, new }
        });
        events.filter_map(|event| visible_change(&self.selection, &event)).collect()
    }

    /// Ends the watch, and returns the error as its last event.
    fn fail(&mut self, error: ApiError) -> Vec<Change> {
        self.watch = None;
        vec![Change::Failed(error)]
    }

    /// Returns a bookmark at the local revision, or the pending events if there are any. Returns `None` if there is
    /// nothing to send: the store is unreadable, the watch has ended, or no pending event is selected.
    async fn bookmark(&mut self) -> Option<Vec<Change>> {
        let view = self.shared.storage.read(Freshness::Any).await.ok()?;
        if let Some(batch) = self.watch.as_mut()?.next().now_or_never() {
            return Some(self.take(batch?).await).filter(|changes| !changes.is_empty());
        }
        self.seen = self.seen.max(view.revision());
        Some(vec![Change::Bookmark { revision: self.seen, initial: false }])
    }

    /// Ends the watch at its timeout. The last bookmark is at the newest revision, so that the client can resume from it.
    async fn end_with_bookmark(&mut self) -> Option<Vec<Change>> {
        if self.bookmarks.is_none() {
            self.watch = None;
            return None;
        }

        let mut changes = self.bookmark().await.unwrap_or_default();
        self.watch = None;
        if !matches!(changes.last(), Some(Change::Bookmark { .. } | Change::Failed(_))) {
            changes.push(Change::Bookmark { revision: self.seen, initial: false });
        }
        Some(changes)
    }
}

/// Converts a store event to the change that a watcher with this selection sees.
fn visible_change(selection: &Selection, event: &Event) -> Option<Change> {
    let selected = |record: &Option<Arc<Record>>| record.as_ref().filter(|r| selection.matches(r)).cloned();
    match (selected(&event.old), selected(&event.new)) {
        (None, None) => None,
        (None, Some(new)) => Some(Change::Added(new)),
        (Some(_), Some(new)) => Some(Change::Modified(new)),
        (Some(old), None) => Some(Change::Deleted(old, event.revision)),
    }
}

/// Returns how long a watch lasts. Without `timeoutSeconds` it is between one and two times the default, so that
/// clients do not all reconnect at once.
fn timeout(text: Option<&str>, default_seconds: u64) -> Result<Duration, ApiError> {
    let Some(text) = text else {
        let spread = 1.0 + rand::random::<f64>();
        return Ok(Duration::from_secs(default_seconds).mul_f64(spread));
    };
    let seconds: u64 = text.parse().map_err(|_| {
        ApiError::bad_request(format!("timeoutSeconds: invalid value {text:?}: must be a whole number of seconds"))
    })?;
    Ok(Duration::from_secs(if seconds == 0 { default_seconds } else { seconds }).min(MAX_TIMEOUT))
}

/// Returns an interval with a random offset, so that watchers do not all get bookmarks at once.
fn bookmarks(period_seconds: u64) -> Interval {
    let period = Duration::from_secs(period_seconds);
    let mut interval =
        tokio::time::interval_at(Instant::now() + period.mul_f64(0.5 + rand::random::<f64>() / 2.0), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Waits for the next tick, or forever if there is no interval.
async fn tick(interval: Option<&mut Interval>) {
    match interval {
        Some(interval) => _ = interval.tick().await,
        None => std::future::pending().await,
    }
}
