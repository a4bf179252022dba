//! Samples and stores the resource usage of this node and its pods, and serves queries about it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use apiserver::monitoring::NodeQueryError;
use bytes::Bytes;
use connection_budget::shed_samples;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use kubelet::node::node_info::SharedNodeInfo;
use kubelet::pods::pod_manager::PodManager;
use kubelet::stats_collector::StatsCollector;
use kubelet_core::config::Retention;
use kubelet_core::stats;
use monitoring_tsdb::{Block, Labels, Limits, Part as Hour, Run, SampleQuery, SeriesSelector};
use node_base::handles::{LocalNode, Members, MetricHistory, MetricStore, Store};
use parking_lot::Mutex;
use supervisor::Error;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{debug, warn};

use super::objects::{ObjectRecorder, Objects};
use super::workers::Workers;
use super::{Part, host};

/// Sampling interval.
const PERIOD: Duration = Duration::from_secs(30);

/// Time between deletions of expired data.
const TRIM_PERIOD: Duration = Duration::from_secs(30 * 60);

/// Maximum samples in one response. About what Prometheus loads for a query on a small machine.
const VALUES_MAX: usize = 10_000_000;

/// Maximum series in one response to a query for labels.
const LABEL_SETS_MAX: usize = 200_000;

/// Reads stored metrics. A job is one hour of one query, so long queries take turns with short ones.
static READERS: Workers = Workers::new(2);

/// The stores that samples are written to.
#[derive(Clone)]
struct Files {
    store: MetricStore,
    objects: Arc<Mutex<ObjectRecorder>>,
}

/// The handles of [`record_metrics`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct MetricsRecorder {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub metric_history: MetricHistory,
    pub stats: StatsCollector,
    pub pods: Arc<PodManager>,
    pub node_info: SharedNodeInfo,
}

/// Collects samples until the future is dropped.
pub async fn record_metrics(recorder: MetricsRecorder) {
    let dir = recorder.node.config.data_dir.join("history");
    let objects = Arc::new(Mutex::new(ObjectRecorder::new(dir.clone())));
    let files = match open_store(&recorder.metric_history, dir).await {
        Ok(store) => Files { store, objects },
        Err(error) => return warn!(%error, "failed to open the metric history; no metrics will be stored"),
    };

    let stats = recorder.stats.clone();
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next_trim = Instant::now();
    let mut has_warned = false;

    loop {
        ticks.tick().await;

        // Ticks are not counted, because a suspended machine misses them.
        let limits = (Instant::now() >= next_trim).then(|| limits(recorder.node_info.get().config.history));
        if limits.is_some() {
            next_trim = Instant::now() + TRIM_PERIOD;
        }

        match collect(&recorder, &stats, &files, limits).await {
            Ok(()) => has_warned = false,
            // Warn once, not twice a minute.
            Err(error) if has_warned => debug!(%error, "failed to store metrics"),
            Err(error) => {
                warn!(%error, "failed to store metrics");
                has_warned = true;
            }
        }
    }
}

/// Opens the store and registers it for queries. If this actor has restarted, the store is already open.
async fn open_store(history: &MetricHistory, dir: PathBuf) -> Result<MetricStore, Error> {
    if let Some(store) = history.get() {
        return Ok(store.clone());
    }

    let store = tokio::task::spawn_blocking(move || monitoring_tsdb::Store::open(dir)).await??;
    Ok(history.get_or_init(|| Arc::new(Mutex::new(store))).clone())
}

/// Takes one round of samples and stores it. With `limits`, also deletes the data that exceeds them.
async fn collect(
    recorder: &MetricsRecorder,
    stats: &StatsCollector,
    files: &Files,
    limits: Option<Limits>,
) -> Result<(), Error> {
    let usage = stats.collect().await?;
    let objects = Objects::now(&recorder.store, &recorder.members, &recorder.pods).await?;

    let files = files.clone();
    let state_dir = recorder.node.config.state_dir.clone();
    let write = move || {
        let at = usage.at.as_millisecond();
        // Write the object metrics first, so that they are complete for every timestamp in the store.
        files.objects.lock().record(at, objects)?;

        let others =
            [host::samples(Path::new("/")), dataplane::proxy::observe::read_metrics(&state_dir), shed_samples()]
                .concat();
        let metrics = stats::samples(&usage, &others);

        let mut store = files.store.lock();
        store.append(at, &metrics)?;
        if let Some(limits) = limits {
            trim(&store, limits);
        }
        Ok(())
    };
    tokio::task::spawn_blocking(write).await?
}

fn trim(store: &monitoring_tsdb::Store, limits: Limits) {
    // The macro evaluates its fields only if the level is enabled.
    let bytes = store.trim(limits);
    debug!(bytes, "history trimmed");
}

fn limits(retention: Retention) -> Limits {
    let age = i64::try_from(clock::safe_age(retention.age).as_millis()).unwrap_or(i64::MAX);
    Limits { since: clock::now().as_millisecond().saturating_sub(age), bytes: retention.bytes }
}

/// Runs a query, yielding one chunk per hour. Yields nothing if this node stores no metrics.
pub(super) fn query_local(history: &MetricHistory, query: SampleQuery) -> BoxStream<'static, Part> {
    let Some(store) = history.get().cloned() else { return stream::empty().boxed() };

    let opening = async move {
        let only_labels = query.only_labels;
        let finding = READERS.run(move |_| {
            let selector = SeriesSelector::new(&query).map_err(|error| NodeQueryError::Invalid(error.to_string()))?;
            let hours = store.lock().find(&selector);
            Ok::<_, NodeQueryError>((hours, Arc::new(selector)))
        });
        let (hours, selector) = finding.await??;

        let parts = if only_labels { stream::once(labels(hours, selector)).boxed() } else { samples(hours, selector) };
        Ok::<_, NodeQueryError>(parts)
    };
    opening.try_flatten_stream().boxed()
}

/// Returns the selected samples, one chunk for each hour that has any.
fn samples(hours: Vec<Hour>, selector: Arc<SeriesSelector>) -> BoxStream<'static, Part> {
    let read = move |hour: Hour| {
        let selector = selector.clone();
        READERS.run(move |_| {
            let block = hour.read(&selector).filter(|block| !block.ticks.is_empty())?;
            let count: usize = block.runs.iter().map(|run| run.values.len()).sum();
            Some((count, block.encode()))
        })
    };
    let blocks = stream::iter(hours).then(read).try_filter_map(futures::future::ok);

    let mut total = 0;
    let parts = blocks.map(move |block| {
        let (count, encoded) = block?;
        total += count;
        if total > VALUES_MAX {
            let why = "query processing would load too many samples into memory in query execution";
            return Err(NodeQueryError::Invalid(why.to_owned()));
        }
        Ok(Bytes::from(encoded))
    });
    parts.boxed()
}

/// Returns the distinct label sets of the selected series.
async fn labels(hours: Vec<Hour>, selector: Arc<SeriesSelector>) -> Part {
    let mut label_sets: BTreeSet<Labels> = BTreeSet::new();
    for hour in hours {
        let selector = selector.clone();
        let adding = READERS.run(move |_| {
            label_sets.extend(hour.read(&selector).into_iter().flat_map(|block| block.runs).map(|run| run.labels));
            label_sets
        });
        label_sets = adding.await?;

        if label_sets.len() > LABEL_SETS_MAX {
            return Err(NodeQueryError::Invalid(format!("more than {LABEL_SETS_MAX} series match: select fewer")));
        }
    }

    let encoding = READERS.run(move |_| {
        let runs = label_sets.into_iter().map(|labels| Run { labels, first: 0, values: Vec::new() });
        Bytes::from(Block { ticks: Vec::new(), runs: runs.collect() }.encode())
    });
    encoding.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_expired_hours_without_debug_logging() {
        const HOUR_MILLIS: i64 = 3_600_000;
        let dir = tempfile::tempdir().unwrap();
        let file_count = || std::fs::read_dir(dir.path()).unwrap().count();

        let mut store = monitoring_tsdb::Store::open(dir.path().into()).unwrap();
        for hour in 0..3 {
            store.append(hour * HOUR_MILLIS, &[(vec![("__name__", "up")], 1.0)]).unwrap();
        }
        assert_eq!(file_count(), 3);

        let limits = Limits { since: HOUR_MILLIS, bytes: u64::MAX };
        tracing::subscriber::with_default(tracing::subscriber::NoSubscriber::new(), || trim(&store, limits));
        assert_eq!(file_count(), 2);
    }
}
