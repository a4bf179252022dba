//! Writes down what this node and its pods use, and answers questions about it. Main functions: [`keep`], [`answer`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use apiserver::monitoring::RecordsError;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt};
use history::{Block, Choice, Labels, Limits, Part as Hour, Question, Run, Store};
use kubelet::accounts;
use kubelet::config::Kept;
use kubelet_agent::KubeletContext;
use kubelet_agent::accountant::Accountant;
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, warn};

use super::Part;
use super::objects::{Objects, Teller};
use super::workers::Workers;
use crate::context::Context;
use crate::context::Figures;
use supervisor::Error;

/// How often figures are taken.
const PERIOD: Duration = Duration::from_secs(30);

/// Ticks after which what is too old goes: half an hour.
const TRIM_TICKS: u32 = 60;

/// Values of one answer: as many as Prometheus reads for a query on a small machine.
const VALUES_MAX: usize = 10_000_000;

/// Series in one response to a query for labels.
const LABEL_SETS_MAX: usize = 200_000;

/// Reads stored metrics. A job is one hour of one query, so long queries take turns with short ones.
static READERS: Workers = Workers::new(2);

/// What the kernel tells of waiting: file, kind of row, name of the figure.
const PRESSURES: &[(&str, &str, &str)] = &[
    ("cpu", "some", "node_pressure_cpu_waiting_seconds_total"),
    ("memory", "some", "node_pressure_memory_waiting_seconds_total"),
    ("memory", "full", "node_pressure_memory_stalled_seconds_total"),
    ("io", "some", "node_pressure_io_waiting_seconds_total"),
    ("io", "full", "node_pressure_io_stalled_seconds_total"),
];

/// Where figures are written down.
#[derive(Clone)]
struct Files {
    store: Figures,
    objects: Arc<Mutex<Teller>>,
}

/// Takes figures for as long as it is polled.
pub(crate) async fn keep(context: Arc<Context>, kubelet: Arc<KubeletContext>) {
    let folder = context.config.data_dir.join("history");
    let objects = Arc::new(Mutex::new(Teller::new(folder.clone())));
    let store: Figures = match tokio::task::spawn_blocking(move || Store::open(folder)).await {
        Ok(Ok(store)) => Arc::new(Mutex::new(store)),
        Ok(Err(error)) => return warn!(%error, "what this node and its pods use is not kept"),
        Err(error) => return warn!(%error, "what this node and its pods use is not kept"),
    };
    // The first that is told stays.
    let files = Files { store: context.figures.get_or_init(|| store).clone(), objects };
    let accountant = Accountant::new(kubelet.clone());
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut count, mut is_told) = (0_u32, false);
    loop {
        ticks.tick().await;
        let limits = count.is_multiple_of(TRIM_TICKS).then(|| limits(kubelet.facts().config.history));
        count = count.wrapping_add(1);
        match take(&context, &kubelet, &accountant, &files, limits).await {
            Ok(()) => is_told = false,
            // Told once, not twice a minute.
            Err(error) if !std::mem::replace(&mut is_told, true) => warn!(%error, "figures not kept"),
            Err(error) => debug!(%error, "figures not kept"),
        }
    }
}

async fn take(
    context: &Context,
    kubelet: &KubeletContext,
    accountant: &Accountant,
    files: &Files,
    limits: Option<Limits>,
) -> Result<(), Error> {
    let accounts = accountant.draw().await?;
    let objects = Objects::now(context, kubelet).await?;
    let files = files.clone();
    let write = move || {
        let at = accounts.at.as_millisecond();
        // First: a moment that the store has is one up to which all was told.
        files.objects.lock().tell(at, objects)?;
        let figures = accounts::figures(&accounts, &pressures());
        let mut store = files.store.lock();
        store.append(at, &figures)?;
        if let Some(limits) = limits {
            debug!(bytes = store.trim(limits), "history trimmed");
        }
        Ok(())
    };
    tokio::task::spawn_blocking(write).await?
}

fn limits(kept: Kept) -> Limits {
    let age = i64::try_from(kept.age.as_millis()).unwrap_or(i64::MAX);
    Limits { since: clock::now().as_millisecond().saturating_sub(age), bytes: kept.bytes }
}

/// Seconds that something waited, of kernels that tell.
fn pressures() -> Vec<(&'static str, f64)> {
    let read = |(file, row, name): &(&str, &str, &'static str)| {
        let text = std::fs::read_to_string(format!("/proc/pressure/{file}")).ok()?;
        Some((*name, waited(&text, row)?))
    };
    PRESSURES.iter().filter_map(read).collect()
}

/// `some avg10=0.00 avg60=0.00 avg300=0.00 total=<microseconds>`.
fn waited(text: &str, row: &str) -> Option<f64> {
    let row = text.lines().find(|line| line.starts_with(row))?;
    Some(row.split_once("total=")?.1.trim().parse::<f64>().ok()? / 1e6)
}

/// Answers a question, an hour a part; nothing where no figures are kept.
pub(super) fn answer(context: &Arc<Context>, question: Question) -> BoxStream<'static, Part> {
    let Some(store) = context.figures.get().cloned() else { return stream::empty().boxed() };
    let opening = async move {
        let only_labels = question.only_labels;
        let finding = READERS.run(move |_| {
            let choice = Choice::new(&question).map_err(|error| RecordsError::Invalid(error.to_string()))?;
            let hours = store.lock().find(&choice);
            Ok::<_, RecordsError>((hours, Arc::new(choice)))
        });
        let (hours, choice) = finding.await??;
        let parts = if only_labels { stream::once(labels(hours, choice)).boxed() } else { samples(hours, choice) };
        Ok::<_, RecordsError>(parts)
    };
    opening.try_flatten_stream().boxed()
}

/// The selected samples, one part for each hour that has any.
fn samples(hours: Vec<Hour>, choice: Arc<Choice>) -> BoxStream<'static, Part> {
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
                return Err(RecordsError::Invalid(why.to_owned()));
            }
            Ok(Bytes::from(encoded))
        });
    parts.boxed()
}

/// The label sets of the selected series, each once.
async fn labels(hours: Vec<Hour>, choice: Arc<Choice>) -> Part {
    let mut all: BTreeSet<Labels> = BTreeSet::new();
    for hour in hours {
        let choice = choice.clone();
        let adding = READERS.run(move |_| {
            all.extend(hour.read(&choice).into_iter().flat_map(|block| block.runs).map(|run| run.labels));
            all
        });
        all = adding.await?;
        if all.len() > LABEL_SETS_MAX {
            return Err(RecordsError::Invalid(format!("more than {LABEL_SETS_MAX} series match: select fewer")));
        }
    }
    let encoding = READERS.run(move |_| {
        let runs = all.into_iter().map(|labels| Run { labels, first: 0, values: Vec::new() });
        Bytes::from(Block { ticks: Vec::new(), runs: runs.collect() }.encode())
    });
    encoding.await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_tells_how_long_was_waited() {
        let text = "some avg10=0.00 avg60=0.12 avg300=0.00 total=2500000\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=1000000\n";
        assert_eq!([waited(text, "some"), waited(text, "full"), waited("", "some")], [Some(2.5), Some(1.0), None]);
    }
}
