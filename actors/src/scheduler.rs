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
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::task::JoinSet;
use tracing::{debug, info};

use crate::context::Context;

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
pub fn rules() -> Rules<()> {
    Rules { name: "scheduler", deadline: Duration::from_secs(10), resync: Some((PERIOD, vec![()])) }
}

/// The actor that runs the scheduling loop while this node is the leader.
pub struct Scheduler {
    context: Arc<Context>,
    /// The current Raft term and its scheduling task.
    running: Mutex<Option<(u64, JoinSet<()>)>>,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Scheduler")
    }
}

impl Scheduler {
    /// Creates the actor.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, running: Mutex::default() }
    }

    fn refresh(&self) {
        let mut running = self.running.lock();
        let is_enabled = !self.context.config.disabled_controllers.contains(&"scheduler");
        let Some(term) = self.context.leading().filter(|_| is_enabled) else {
            *running = None;
            return;
        };
        let runs = running.as_mut().is_some_and(|(of, task)| *of == term && task.try_join_next().is_none());
        if !runs {
            info!(term, "starting the scheduler on this node");
            let mut task = JoinSet::new();
            task.spawn_on(schedule(self.context.clone(), term), &crate::context::threads::bulk());
            *running = Some((term, task));
        }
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
async fn schedule(context: Arc<Context>, term: u64) {
    let mut last_error = String::new();
    let client = SchedulerClient::new(context, term);
    loop {
        let Err(error) = Round::run(client.clone()).await;
        if last_error != error.to_string() {
            last_error = error.to_string();
            debug!(%error, "scheduling failed; retrying in {PAUSE:?}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
