//! Runs the scheduler on the leader. The `scheduler` crate makes the decisions; this module provides its queue and API
//! client.
//!
//! One task watches pods, nodes, namespaces and storage in the local state (`follow`). It maintains the snapshot, the
//! queue (`pending`) and the pods that wait for volumes (`reserved`), and binds pods through the API as
//! `system:kube-scheduler` (`client`). A new leader starts from a full list. A deposed leader's writes are rejected
//! because they carry its term.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use node_base::handles::counters::Counts;
use node_base::handles::{LocalApi, LocalNode, Store};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tracing::{debug, info};

use crate::controllers::term_task::TermTask;

mod claims;
mod client;
mod devices;
mod follow;
mod hints;
mod pending;
mod preemption;
mod reserved;
mod round;
mod storage;

use client::SchedulerClient;
use round::Round;

/// Interval for checking that the scheduling task is running.
const PERIOD: Duration = Duration::from_secs(10);

/// Delay before restarting a failed scheduling loop.
const PAUSE: Duration = Duration::from_millis(500);

/// Returns the supervision settings for [`Scheduler`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "scheduler", deadline: Duration::from_secs(10), resync: Some((PERIOD, vec![()])) }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) counts: Arc<Counts>,
}

/// The actor that runs the scheduling loop while this node is the leader.
pub(crate) struct Scheduler {
    handles: Handles,
    task: Mutex<Option<TermTask>>,
}

impl Scheduler {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, task: Mutex::default() }
    }

    /// Keeps one scheduling task running for the current term while this node is the leader, and stops it otherwise.
    fn refresh(&self) {
        if self.handles.node.config.disabled_controllers.contains(&"scheduler") {
            return;
        }

        let mut task = self.task.lock();
        let Some(term) = self.handles.store.leading() else {
            *task = None;
            return;
        };
        if task.as_mut().is_some_and(|task| task.is_running_in(term)) {
            return;
        }

        info!(term, "starting the scheduler on this node");
        *task = Some(TermTask::spawn(term, schedule(self.handles.clone(), term)));
    }
}

impl Work for Scheduler {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        self.refresh();
        Box::pin(std::future::ready(Ok(Next::Done)))
    }
}

/// Runs the scheduling loop, restarting it from a full list after each failure.
async fn schedule(handles: Handles, term: u64) {
    let Handles { node, store, api, counts } = handles;
    let client = SchedulerClient::new(store.clone(), api, &node.name, term);

    let mut last_error = String::new();
    loop {
        let Err(error) = Round::run(&store, client.clone(), counts.clone()).await;
        if last_error != error.to_string() {
            last_error = error.to_string();
            debug!(%error, "scheduling failed; retrying in {PAUSE:?}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
