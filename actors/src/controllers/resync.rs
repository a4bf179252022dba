//! Enqueues the keys of all objects, both when a node becomes the leader ([`immediately`]) and periodically to repair
//! missed updates ([`periodically`]).
//!
//! These keys have backlog priority. In a large cluster they take minutes, and must not delay a new Deployment or the
//! endpoints of a failed node.

use std::time::Duration;

use api::kinds::Kind;
use apiserver::object;
use cluster_view::cluster_state::ClusterReader;
use cluster_view::snapshot;
use node_base::handles::{LocalApi, Store};
use store::{Record, View};
use supervisor::{Error, Urgency};
use tokio::time::sleep;

use super::Queues;

/// Interval between the end of one resync and the start of the next, for each [`BYTES_PER_PERIOD`] of state.
const PERIOD: Duration = Duration::from_secs(600);

const BYTES_PER_PERIOD: u64 = 2 << 20;

/// The longest interval, which is upstream's shortest.
const PERIOD_MAX: Duration = Duration::from_secs(12 * 3600);

/// Objects that are read from one view.
const PAGE_SIZE: usize = 64;

/// Pause after each page of a periodic resync. 100,000 objects take five minutes.
const PAUSE: Duration = Duration::from_millis(200);

/// Enqueues all objects of `kinds` without pausing.
pub(super) async fn immediately(store: Store, api: LocalApi, queues: Queues, kinds: Vec<Kind>) -> Result<(), Error> {
    enqueue_all(&store, &api, &queues, kinds, Duration::ZERO).await
}

/// Resyncs periodically until reading the store fails.
pub(super) async fn periodically(
    store: &Store,
    api: &LocalApi,
    cluster: &ClusterReader,
    queues: &Queues,
) -> Result<(), Error> {
    loop {
        let bytes = store.view().await?.bytes();
        sleep(clock::scan_period(PERIOD, PERIOD_MAX, bytes, BYTES_PER_PERIOD)).await;

        queues.enqueue_cluster_change(&cluster.read(&store.view().await?));
        let kinds = snapshot::catalog(api).stored().cloned().collect();
        enqueue_all(store, api, queues, kinds, PAUSE).await?;
    }
}

/// Enqueues each object as if it had just been created.
async fn enqueue_all(
    store: &Store,
    api: &LocalApi,
    queues: &Queues,
    kinds: Vec<Kind>,
    pause: Duration,
) -> Result<(), Error> {
    for kind in &kinds {
        let catalog = snapshot::catalog(api);
        let visit =
            |view: &View, record: &Record| queues.enqueue(view, &catalog, kind, None, Some(record), Urgency::Backlog);
        walk(&object::prefix(kind, ""), pause, || store.view(), visit).await?;
    }
    Ok(())
}

/// Visits the records under `prefix`. Each page takes a new view, so no view is held during a pause and deleted objects
/// are skipped.
async fn walk<F: Future<Output = Result<View, Error>>>(
    prefix: &str,
    pause: Duration,
    newest: impl Fn() -> F,
    mut visit: impl FnMut(&View, &Record),
) -> Result<(), Error> {
    let mut after: Option<store::Key> = None;
    loop {
        let view = newest().await?;
        let page: Vec<_> = view.range(prefix, after.as_deref()).take(PAGE_SIZE).collect();
        for record in &page {
            visit(&view, record);
        }

        if page.len() < PAGE_SIZE {
            return Ok(());
        }

        after = page.last().map(|record| record.key.clone());
        drop(view);
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use api::kinds::node::NODE;
    use api_json::json;
    use store::{Command, Entry, Op, RequestId, State};
    use tokio::time::Instant;

    use super::*;

    fn write(state: &RefCell<State>, ops: Vec<Op>) {
        let index = state.borrow().applied().index + 1;
        let command = Command { request: RequestId(index.into()), guards: vec![], ops };
        state.borrow_mut().apply(Entry { index, term: 1 }, &command);
    }

    #[tokio::test(start_paused = true)]
    async fn walk_visits_remaining_records_once_in_steps() {
        let state = RefCell::<State>::default();
        let key = |at: usize| object::key(&NODE, "", &format!("n{at:03}"));
        write(&state, (0..2 * PAGE_SIZE + 2).map(|at| object::put(&NODE, key(at), &json!({}))).collect());
        let began = Instant::now();
        let mut visited = Vec::new();
        let visit = |_: &View, record: &Record| {
            visited.push((record.key.clone(), began.elapsed()));
            if record.key == key(0) {
                write(&state, vec![Op::Delete(key(PAGE_SIZE))]);
            }
        };
        let newest = || std::future::ready(Ok(state.borrow().view()));
        walk(&object::prefix(&NODE, ""), PAUSE, newest, visit).await.expect("views are available");
        let keys = (0..2 * PAGE_SIZE + 2).filter(|at| *at != PAGE_SIZE).map(key);
        let times = (0..).flat_map(|step| [PAUSE * step; PAGE_SIZE]);
        assert_eq!(visited, keys.zip(times).collect::<Vec<_>>());
    }
}
