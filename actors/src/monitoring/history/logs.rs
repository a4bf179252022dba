//! Serves queries about this node's container logs: searches, counts and live tails.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver::monitoring::NodeQueryError;
use bytes::Bytes;
use container_runtime::log::{LogReader, LogWatcher, ReadOptions};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use monitoring_logs::count::{self, CountQuery};
use monitoring_logs::{Assembler, Line, LiveLogs, LogMatcher, LogQuery, LogQueryError, SearchResult, Source};
use serde::Serialize;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;

use super::Part;
use super::workers::Workers;
use crate::context::Context;

/// Concurrent searches; others wait. Each can use a full core.
static SEARCHES: Workers = Workers::new(2);

/// Compiles the queries that follow logs, and finds their containers.
static DISCOVERY: Workers = Workers::new(2);

/// Runs the regex filters of those queries.
static FILTERS: Workers = Workers::new(2);

/// Time limit of a search. After it, the partial result is returned and marked as such.
const SEARCH_TIME: Duration = Duration::from_secs(8);

/// Bytes of text per response chunk.
pub(super) const PART_BYTES: usize = 1 << 20;

/// Counts per response chunk.
const PART_NUMBERS: usize = 50_000;

/// Maximum containers on this node that one query follows.
const FOLLOWED_MAX: usize = 500;

/// Chunks queued for a tailing client. A slow client slows down the log readers, never the containers.
const WAITING_MAX: usize = 16;

/// Interval for rescanning for new containers. Usually a file system notification comes first.
const RESYNC: Duration = Duration::from_secs(10);

/// Runs a log query. Yields nothing if this node runs no pods.
pub(super) fn query_local(context: &Arc<Context>, query: LogQuery) -> BoxStream<'static, Part> {
    let (root, node) = (context.config.data_dir.join("logs"), context.name.clone());
    if query.follow {
        let (watcher, since) = match context.streams.watcher() {
            Ok(watcher) => (watcher, query.since),
            Err(error) => return error_stream(NodeQueryError::Failed(error.to_string())),
        };
        let following = DISCOVERY.run(move |_| LogMatcher::new(&query)).map(move |compiled| match compiled {
            Ok(Ok(log_filter)) => follow(Follower {
                root,
                node,
                log_filter: Arc::new(log_filter),
                since,
                watcher,
                filtering: Arc::default(),
            }),
            Ok(Err(error)) => error_stream(NodeQueryError::Invalid(error.to_string())),
            Err(error) => error_stream(error),
        });
        return following.flatten_stream().boxed();
    }
    run_search(move |is_late| monitoring_logs::search(&root, &node, &query, is_late), |found| found.parts(PART_BYTES))
}

/// Counts lines.
pub(super) fn counts(context: &Arc<Context>, count: CountQuery) -> BoxStream<'static, Part> {
    let (root, node) = (context.config.data_dir.join("logs"), context.name.clone());
    run_search(move |is_late| count::count(&root, &node, &count, is_late), |counts| counts.parts(PART_NUMBERS))
}

/// Searches the audit log. Any node may have one, because it may have been a voter.
pub(super) fn audit(context: &Arc<Context>, query: LogQuery) -> BoxStream<'static, Part> {
    let (directory, node) = (context.config.audit_dir(), context.name.clone());
    run_search(
        move |is_late| Ok(monitoring_logs::audit::search(&directory, &node, &query, is_late)),
        |found| found.parts(PART_BYTES),
    )
}

/// Queues a search. The function passed to `search` returns true after the deadline, or once the caller has left.
pub(super) fn run_search<T: Serialize + Send + 'static>(
    search: impl FnOnce(&dyn Fn() -> bool) -> Result<T, LogQueryError> + Send + 'static,
    parts: fn(T) -> Vec<T>,
) -> BoxStream<'static, Part> {
    let searching = SEARCHES.run(move |cancelled| {
        let began = Instant::now();
        match search(&|| cancelled.is_cancelled() || began.elapsed() > SEARCH_TIME) {
            Ok(found) => parts(found).iter().map(part).collect(),
            Err(error) => vec![Err(NodeQueryError::Invalid(error.to_string()))],
        }
    });
    searching.map(|parts| stream::iter(parts.unwrap_or_else(|error| vec![Err(error)]))).flatten_stream().boxed()
}

fn error_stream(error: NodeQueryError) -> BoxStream<'static, Part> {
    stream::iter([Err(error)]).boxed()
}

fn part(value: &impl Serialize) -> Part {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| NodeQueryError::Failed(error.to_string()))
}

/// Tails the logs that match a query.
#[derive(Clone)]
struct Follower {
    root: PathBuf,
    node: String,
    log_filter: Arc<LogMatcher>,
    since: Option<Timestamp>,
    watcher: LogWatcher,
    /// Held while lines are filtered, so that a query with many containers queues only one job at a time.
    filtering: Arc<Mutex<()>>,
}

/// Starts tailing. The first chunk is empty and signals that no line will be missed from then on.
fn follow(follower: Follower) -> BoxStream<'static, Part> {
    let (parts, waiting) = mpsc::channel(WAITING_MAX);
    let mut running = JoinSet::new();
    running.spawn(async move { follower.run(parts).await });
    // Dropping the stream stops the follower.
    stream::unfold((waiting, running), |(mut waiting, running)| async move {
        let part = waiting.recv().await?;
        Some((part, (waiting, running)))
    })
    .boxed()
}

impl Follower {
    async fn run(self, parts: mpsc::Sender<Part>) {
        let mut watched: BTreeMap<PathBuf, watch::Receiver<()>> = BTreeMap::new();
        let (mut known, mut reading, mut readers) = (BTreeSet::new(), BTreeSet::new(), JoinSet::new());
        let mut greeted = false;
        while !parts.is_closed() {
            watched.values_mut().for_each(watch::Receiver::mark_unchanged);
            let LiveLogs { logs, mut dirs } = self.scan().await;
            for (source, log) in logs {
                if reading.len() < FOLLOWED_MAX && known.insert(log.clone()) {
                    reading.insert(log.clone());
                    readers.spawn(read(self.clone(), source, log, parts.clone()));
                }
            }
            // Do not watch the directory of a log that is being read, which would notify on every write. It is watched
            // again once the container has exited.
            dirs.retain(|dir| !reading.iter().any(|log| log.parent() == Some(dir.as_path())));
            watched.retain(|dir, _| dirs.contains(dir));
            dirs.retain(|dir| !watched.contains_key(dir));
            let before = watched.len();
            watched.extend(dirs.into_iter().filter_map(|dir| {
                let changes = self.watcher.watch(&dir).ok()?;
                Some((dir, changes))
            }));
            if watched.len() > before {
                // Rescan for files created before the new directories were watched.
                continue;
            }
            if !std::mem::replace(&mut greeted, true) && parts.send(part(&SearchResult::default())).await.is_err() {
                return;
            }
            tokio::select! {
                () = any_change(&mut watched) => {}
                Some(ended) = readers.join_next() => {
                    if let Ok(log) = ended {
                        reading.remove(&log);
                    }
                }
                () = parts.closed() => {}
                () = sleep(RESYNC) => {}
            }
        }
    }

    async fn scan(&self) -> LiveLogs {
        let (root, node, log_filter) = (self.root.clone(), self.node.clone(), self.log_filter.clone());
        DISCOVERY.run(move |_| monitoring_logs::live_logs(&root, &node, &log_filter)).await.unwrap_or_default()
    }
}

async fn any_change(watched: &mut BTreeMap<PathBuf, watch::Receiver<()>>) {
    let mut changes: FuturesUnordered<_> = watched.values_mut().map(watch::Receiver::changed).collect();
    if changes.next().await.is_none() {
        std::future::pending().await
    }
}

/// Follows one log until its container exits, and returns the log's path.
async fn read(follower: Follower, source: Source, log: PathBuf, parts: mpsc::Sender<Part>) -> PathBuf {
    let Follower { log_filter, since, watcher, filtering, .. } = follower;
    let options = ReadOptions { follow: true, entries: true, since, ..ReadOptions::default() };
    let mut reader = match LogReader::open(&log, options, &watcher).await {
        Ok(reader) => reader,
        Err(error) => {
            debug!(log = %log.display(), %error, "failed to follow a log");
            return log;
        }
    };
    let mut assembler = Assembler::default();
    while let Ok(Some(entries)) = reader.next().await {
        let mut lines = Vec::new();
        let mut take = |time: &[u8], is_error: bool, text: &[u8]| {
            if log_filter.matches_stream(is_error) {
                lines.push((time.to_vec(), is_error, text.to_vec()));
            }
        };
        entries.split(|byte| *byte == b'\n').for_each(|entry| assembler.push(entry, &mut take));
        let turn = filtering.lock().await;
        let lines = filtered(&log_filter, source.clone(), lines).await;
        drop(turn);
        let sent = match lines {
            Ok(lines) if lines.is_empty() => continue,
            Ok(lines) => part(&SearchResult { sources: vec![source.clone()], lines, ..SearchResult::default() }),
            Err(error) => Err(error),
        };
        if parts.send(sent).await.is_err() {
            break;
        }
    }
    log
}

/// Applies the line filters to lines given as time, whether from stderr, and text. Regexes run off the serving threads.
async fn filtered(
    log_filter: &Arc<LogMatcher>,
    source: Source,
    lines: Vec<(Vec<u8>, bool, Vec<u8>)>,
) -> Result<Vec<Line>, NodeQueryError> {
    let (is_slow, log_filter) = (log_filter.has_regex_filters(), log_filter.clone());
    let filter = move |is_cancelled: &dyn Fn() -> bool| -> Vec<Line> {
        let lines = lines
            .into_iter()
            .take_while(|_| !is_cancelled())
            .filter(|(_, is_error, text)| log_filter.matches_line(&source, *is_error, text));
        let line = |(time, is_error, text): (Vec<u8>, bool, Vec<u8>)| {
            let [time, text] = [time, text].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            Line { time, source: 0, is_error, text }
        };
        lines.map(line).collect()
    };
    if is_slow {
        FILTERS.run(move |cancelled| filter(&|| cancelled.is_cancelled())).await
    } else {
        Ok(filter(&|| false))
    }
}
