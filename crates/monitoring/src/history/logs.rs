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
use node_base::handles::LocalNode;
use node_base::handles::pod_streams::LocalStreams;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;

use super::Part;
use super::workers::Workers;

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
pub(super) fn query_local(node: &LocalNode, streams: &LocalStreams, query: LogQuery) -> BoxStream<'static, Part> {
    let root = node.config.data_dir.join("logs");
    let node = node.name.clone();
    if !query.follow {
        return run_search(
            move |is_late| monitoring_logs::search(&root, &node, &query, is_late),
            |result| result.parts(PART_BYTES),
        );
    }

    let watcher = match streams.watcher() {
        Ok(watcher) => watcher,
        Err(error) => return error_stream(NodeQueryError::Failed(error.to_string())),
    };

    let following = async move {
        let since = query.since;
        let log_filter = match DISCOVERY.run(move |_| LogMatcher::new(&query)).await {
            Ok(Ok(log_filter)) => Arc::new(log_filter),
            Ok(Err(error)) => return error_stream(NodeQueryError::Invalid(error.to_string())),
            Err(error) => return error_stream(error),
        };
        follow(Follower { root, node, log_filter, since, watcher, filtering: Arc::default() })
    };
    following.flatten_stream().boxed()
}

/// Counts lines.
pub(super) fn counts(node: &LocalNode, count: CountQuery) -> BoxStream<'static, Part> {
    let root = node.config.data_dir.join("logs");
    let node = node.name.clone();

    run_search(move |is_late| count::count(&root, &node, &count, is_late), |counts| counts.parts(PART_NUMBERS))
}

/// Searches the audit log. Any node may have one, because it may have been a voter.
pub(super) fn audit(node: &LocalNode, query: LogQuery) -> BoxStream<'static, Part> {
    let directory = node.config.audit_dir();
    let node = node.name.clone();

    run_search(
        move |is_late| Ok(monitoring_logs::audit::search(&directory, &node, &query, is_late)),
        |result| result.parts(PART_BYTES),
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
            Ok(result) => parts(result).iter().map(part).collect(),
            Err(error) => vec![Err(NodeQueryError::Invalid(error.to_string()))],
        }
    });

    let parts = searching.map(|outcome| outcome.unwrap_or_else(|error| vec![Err(error)]));
    parts.map(stream::iter).flatten_stream().boxed()
}

fn error_stream(error: NodeQueryError) -> BoxStream<'static, Part> {
    stream::iter([Err(error)]).boxed()
}

fn part(value: &impl Serialize) -> Part {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| NodeQueryError::Failed(error.to_string()))
}

/// The directories that are watched for new logs.
type WatchedDirs = BTreeMap<PathBuf, watch::Receiver<()>>;

/// A line before it is filtered and decoded.
struct RawLine {
    time: Vec<u8>,
    is_error: bool,
    text: Vec<u8>,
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
    /// Starts a reader for each matching log, and rescans whenever a log may have appeared. Runs until the client
    /// leaves.
    async fn run(self, parts: mpsc::Sender<Part>) {
        let mut watched = WatchedDirs::new();
        let mut ever_opened = BTreeSet::new();
        let mut reading = BTreeSet::new();
        let mut readers = JoinSet::new();
        let mut has_sent_first_chunk = false;

        while !parts.is_closed() {
            watched.values_mut().for_each(watch::Receiver::mark_unchanged);
            let LiveLogs { logs, mut dirs } = self.scan().await;
            for (source, log) in logs {
                if reading.len() < FOLLOWED_MAX && ever_opened.insert(log.clone()) {
                    reading.insert(log.clone());
                    readers.spawn(read(self.clone(), source, log, parts.clone()));
                }
            }

            // Do not watch the directory of a log that is being read, which would notify on every write. It is watched
            // again once the container has exited.
            dirs.retain(|dir| !reading.iter().any(|log| log.parent() == Some(dir.as_path())));
            watched.retain(|dir, _| dirs.contains(dir));
            if self.watch_new_dirs(&mut watched, dirs) {
                // Rescan for files created before the new directories were watched.
                continue;
            }

            if !has_sent_first_chunk && parts.send(part(&SearchResult::default())).await.is_err() {
                return;
            }
            has_sent_first_chunk = true;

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

    /// Returns whether a directory was added to `watched`.
    fn watch_new_dirs(&self, watched: &mut WatchedDirs, dirs: impl IntoIterator<Item = PathBuf>) -> bool {
        let count_before = watched.len();
        for dir in dirs {
            if !watched.contains_key(&dir)
                && let Ok(changes) = self.watcher.watch(&dir)
            {
                watched.insert(dir, changes);
            }
        }
        watched.len() > count_before
    }

    async fn scan(&self) -> LiveLogs {
        let Self { root, node, log_filter, .. } = self.clone();
        DISCOVERY.run(move |_| monitoring_logs::live_logs(&root, &node, &log_filter)).await.unwrap_or_default()
    }
}

/// Waits until a watched directory changes. Never returns if there is none.
async fn any_change(watched: &mut WatchedDirs) {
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
                lines.push(RawLine { time: time.to_vec(), is_error, text: text.to_vec() });
            }
        };
        for entry in entries.split(|byte| *byte == b'\n') {
            assembler.push(entry, &mut take);
        }

        let turn = filtering.lock().await;
        let lines = filtered(&log_filter, source.clone(), lines).await;
        drop(turn);

        let chunk = match lines {
            Ok(lines) if lines.is_empty() => continue,
            Ok(lines) => part(&SearchResult { sources: vec![source.clone()], lines, ..SearchResult::default() }),
            Err(error) => Err(error),
        };
        if parts.send(chunk).await.is_err() {
            break;
        }
    }
    log
}

/// Applies the line filters. Regexes run off the serving threads.
async fn filtered(
    log_filter: &Arc<LogMatcher>,
    source: Source,
    lines: Vec<RawLine>,
) -> Result<Vec<Line>, NodeQueryError> {
    let is_slow = log_filter.has_regex_filters();
    let log_filter = log_filter.clone();

    let filter = move |is_cancelled: &dyn Fn() -> bool| -> Vec<Line> {
        let mut matching = Vec::new();
        for RawLine { time, is_error, text } in lines {
            if is_cancelled() {
                break;
            }

            if log_filter.matches_line(&source, is_error, &text) {
                let time = String::from_utf8_lossy(&time).into_owned();
                let text = String::from_utf8_lossy(&text).into_owned();
                matching.push(Line { time, source: 0, is_error, text });
            }
        }
        matching
    };

    if is_slow {
        FILTERS.run(move |cancelled| filter(&|| cancelled.is_cancelled())).await
    } else {
        Ok(filter(&|| false))
    }
}
