//! Samples and stores the resource usage of this node and its pods, and serves queries about it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use apiserver::monitoring::NodeQueryError;
use bytes::Bytes;
use connection_budget::shed_samples;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt};
use kubelet::KubeletContext;
use kubelet::stats_collector::StatsCollector;
use kubelet_core::config::Retention;
use kubelet_core::stats;
use monitoring_tsdb::{Block, Labels, Limits, Part as Hour, Run, SampleQuery, SeriesSelector, Store};
use parking_lot::Mutex;
use supervisor::Error;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, warn};

use super::objects::{ObjectRecorder, Objects};
use super::workers::Workers;
use super::{Part, host};
use crate::context::{Context, MetricStore};
use crate::proxy::ingress;

/// Sampling interval.
const PERIOD: Duration = Duration::from_secs(30);

/// Samples between deletions of expired data: half an hour.
const TRIM_TICKS: u32 = 60;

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

/// Collects samples until the future is dropped.
pub(crate) async fn record_metrics(context: Arc<Context>, kubelet: Arc<KubeletContext>) {
    let dir = context.config.data_dir.join("history");
    let objects = Arc::new(Mutex::new(ObjectRecorder::new(dir.clone())));
    let store: MetricStore = match tokio::task::spawn_blocking(move || Store::open(dir)).await {
        Ok(Ok(store)) => Arc::new(Mutex::new(store)),
        Ok(Err(error)) => return warn!(%error, "failed to open the metric history; no metrics will be stored"),
        Err(error) => return warn!(%error, "failed to open the metric history; no metrics will be stored"),
    };
    // If a store is already registered, keep using it.
    let files = Files { store: context.metric_history.get_or_init(|| store).clone(), objects };
    let stats = StatsCollector::new(kubelet.clone());
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut count, mut warned) = (0_u32, false);
    loop {
        ticks.tick().await;
        let limits = count.is_multiple_of(TRIM_TICKS).then(|| limits(kubelet.node_info().config.history));
        count = count.wrapping_add(1);
        match collect(&context, &kubelet, &stats, &files, limits).await {
            Ok(()) => warned = false,
            // Warn once, not twice a minute.
            Err(error) if !std::mem::replace(&mut warned, true) => warn!(%error, "failed to store metrics"),
            Err(error) => debug!(%error, "failed to store metrics"),
        }
    }
}

async fn collect(
    context: &Context,
    kubelet: &KubeletContext,
    stats: &StatsCollector,
    files: &Files,
    limits: Option<Limits>,
) -> Result<(), Error> {
    let accounts = stats.collect().await?;
    let objects = Objects::now(context, kubelet).await?;
    let (files, state_dir) = (files.clone(), context.config.state_dir.clone());
    let write = move || {
        let at = accounts.at.as_millisecond();
        // Write the object metrics first, so that they are complete for every timestamp in the store.
        files.objects.lock().record(at, objects)?;
        let others =
            [host::samples(Path::new("/")), ingress::observe::read_metrics(&state_dir), shed_samples()].concat();
        let metrics = stats::samples(&accounts, &others);
        let mut store = files.store.lock();
        store.append(at, &metrics)?;
        if let Some(limits) = limits {
            debug!(bytes = store.trim(limits), "history trimmed");
        }
        Ok(())
    };
    tokio::task::spawn_blocking(write).await?
}

fn limits(retention: Retention) -> Limits {
    let age = i64::try_from(clock::safe_age(retention.age).as_millis()).unwrap_or(i64::MAX);
    Limits { since: clock::now().as_millisecond().saturating_sub(age), bytes: retention.bytes }
}

/// Runs a query, yielding one chunk per hour. Yields nothing if this node stores no metrics.
pub(super) fn query_local(context: &Arc<Context>, query: SampleQuery) -> BoxStream<'static, Part> {
    let Some(store) = context.metric_history.get().cloned() else { return stream::empty().boxed() };
    let opening = async move {
        let only_labels = query.only_labels;
        let finding = READERS.run(move |_| {
            let choice = SeriesSelector::new(&query).map_err(|error| NodeQueryError::Invalid(error.to_string()))?;
            let hours = store.lock().find(&choice);
            Ok::<_, NodeQueryError>((hours, Arc::new(choice)))
        });
        let (hours, choice) = finding.await??;
        let parts = if only_labels { stream::once(labels(hours, choice)).boxed() } else { samples(hours, choice) };
        Ok::<_, NodeQueryError>(parts)
    };
    opening.try_flatten_stream().boxed()
}

/// Returns the selected samples, one chunk for each hour that has any.
fn samples(hours: Vec<Hour>, choice: Arc<SeriesSelector>) -> BoxStream<'static, Part> {
    let read = move |hour: Hour| {
        let choice = choice.clone();
        READERS.run(move |_| {
            let block = hour.read(&choice).filter(|block| !block.ticks.is_empty())?;
            Some((block.runs.iter().map(|run| run.values.len()).sum::<usize>(), block.encode()))
        })
    };
    let mut total = 0;
    let parts =
        stream::iter(hours).then(read).filter_map(|read| std::future::ready(read.transpose())).map(move |read| {
            let (count, encoded) = read?;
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
async fn labels(hours: Vec<Hour>, choice: Arc<SeriesSelector>) -> Part {
    let mut all: BTreeSet<Labels> = BTreeSet::new();
    for hour in hours {
        let choice = choice.clone();
        let adding = READERS.run(move |_| {
            all.extend(hour.read(&choice).into_iter().flat_map(|block| block.runs).map(|run| run.labels));
            all
        });
        all = adding.await?;
        if all.len() > LABEL_SETS_MAX {
            return Err(NodeQueryError::Invalid(format!("more than {LABEL_SETS_MAX} series match: select fewer")));
        }
    }
    let encoding = READERS.run(move |_| {
        let runs = all.into_iter().map(|labels| Run { labels, first: 0, values: Vec::new() });
        Bytes::from(Block { ticks: Vec::new(), runs: runs.collect() }.encode())
    });
    encoding.await
}
