//! Runs the controllers on the leader. The `controllers` crate computes plans; this module provides their work queues
//! and executes the plans.
//!
//! Every node hosts each controller, and drops its keys while the node is not the leader. On the leader a [`Feed`]
//! enqueues the keys of changed cache, and all other keys at a lower priority. Becoming the leader and starting are
//! therefore the same code path. A deposed leader's writes are rejected because they carry its term.

use std::sync::Arc;
use std::time::Duration;

use controllers::{CONTROLLERS, Controller, Key};
use supervisor::{ActorSystem, Handle, QueueMetrics, Rules};

use crate::context::Context;

pub(crate) mod acme;
pub(crate) mod autoscaler;
mod cluster_state;
pub(crate) mod csr_signer;
pub mod event_ttl;
mod execute;
mod feed;
mod field_index;
pub mod local_volumes;
mod resync;
mod run;
mod selector_index;
pub(crate) mod snapshot;
mod status_pacer;

pub use feed::{Feed, feed_rules};
use run::Runner;
use snapshot::SnapshotCache;

/// Deadline for reconciling one key. A plan is bounded, and each of its writes waits for one commit.
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the names that [`crate::Config::disabled_controllers`] can hold.
pub fn names() -> impl Iterator<Item = &'static str> {
    CONTROLLERS.iter().map(|controller| controller.name).chain(["scheduler"])
}

/// The controllers' work queues.
#[derive(Clone, Debug)]
pub struct Queues {
    controllers: Vec<(&'static Controller, Handle<Key>)>,
    cache: Arc<SnapshotCache>,
}

impl Queues {
    /// Starts an actor for each controller.
    pub fn start(system: &ActorSystem, context: &Arc<Context>) -> Self {
        let cache = Arc::new(SnapshotCache::default());
        let host = |controller: &'static Controller| {
            let rules = Rules { name: controller.name, deadline: DEADLINE, resync: None };
            let (context, cache) = (context.clone(), cache.clone());
            let handle = system.host(rules, move || Runner::new(controller, context.clone(), cache.clone()));
            (controller, handle)
        };
        let enabled =
            CONTROLLERS.iter().filter(|controller| !context.config.disabled_controllers.contains(&controller.name));
        Self { controllers: enabled.map(host).collect(), cache }
    }

    /// Enqueues one key for a controller.
    pub(crate) fn refresh(&self, controller: &str, key: Key) {
        if let Some((_, handle)) = self.controllers.iter().find(|(entry, _)| entry.name == controller) {
            handle.refresh(key);
        }
    }

    /// Returns each controller's name and the metrics of its queue.
    pub(crate) async fn metrics(&self) -> Vec<(&'static str, QueueMetrics)> {
        let all = futures::future::join_all(self.hosts().map(Handle::metrics)).await;
        self.controllers.iter().zip(all).filter_map(|((controller, _), one)| Some((controller.name, one?))).collect()
    }

    /// Returns the handles of the controllers' actors.
    pub fn hosts(&self) -> impl Iterator<Item = &Handle<Key>> {
        self.controllers.iter().map(|(_, handle)| handle)
    }
}
