//! Runs the controllers on the leader. The `controllers` crate computes plans; this module provides their work queues
//! and executes the plans.
//!
//! Every node hosts each controller, and drops its keys while the node is not the leader. On the leader a `Feed`
//! enqueues the keys of changed objects, and all other keys at a lower priority. Becoming the leader and starting are
//! therefore the same code path. A deposed leader's writes are rejected because they carry its term.

use std::sync::Arc;
use std::time::Duration;

use controllers::{CONTROLLERS, Controller, Key};
use node_base::handles::{LocalApi, Store};
use supervisor::{ActorSystem, Handle, QueueMetrics, Rules};

pub(crate) mod autoscaler;
mod cluster_changes;
pub(crate) mod csr_signer;
pub(crate) mod event_ttl;
mod execute;
pub(crate) mod feed;
mod pacer;
mod resync;
mod run;
pub(crate) mod storage_migrator;
pub(crate) mod term_task;

use cluster_view::snapshot::{SnapshotCache, SnapshotSources};
use volume_manager::removal::VolumeRemover;

pub(crate) use feed::{Feed, feed_rules};
use run::Runner;

/// Deadline for reconciling one key. A plan is bounded, and each of its writes waits for one commit.
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the names that [`node_base::config::Config::disabled_controllers`] can hold.
pub fn names() -> impl Iterator<Item = &'static str> {
    CONTROLLERS.iter().map(|controller| controller.name).chain(["scheduler"])
}

/// What each controller's actor is built from.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) snapshot_sources: SnapshotSources,
    pub(crate) volume_remover: VolumeRemover,
}

/// The controllers' work queues.
#[derive(Clone, Debug)]
pub struct Queues {
    controllers: Vec<(&'static Controller, Handle<Key>)>,
    cache: Arc<SnapshotCache>,
}

impl Queues {
    /// Starts an actor for each controller that is not disabled.
    pub(crate) fn start(system: &ActorSystem, handles: &Handles, disabled: &[&str]) -> Self {
        let cache = Arc::new(SnapshotCache::default());

        let mut controllers = Vec::new();
        for controller in CONTROLLERS.iter().filter(|controller| !disabled.contains(&controller.name)) {
            let rules = Rules { name: controller.name, deadline: DEADLINE, resync: None };
            let handles = handles.clone();
            let cache = cache.clone();
            let handle = system.host(rules, move || Runner::new(controller, handles.clone(), cache.clone()));
            controllers.push((controller, handle));
        }

        Self { controllers, cache }
    }

    /// Enqueues one key for a controller.
    pub(crate) fn refresh(&self, controller: &str, key: Key) {
        if let Some((_, handle)) = self.controllers.iter().find(|(entry, _)| entry.name == controller) {
            handle.refresh(key);
        }
    }

    /// Returns each controller's name and the metrics of its queue.
    pub(crate) async fn metrics(&self) -> Vec<(&'static str, QueueMetrics)> {
        let responses = futures::future::join_all(self.hosts().map(Handle::metrics)).await;
        let names = self.controllers.iter().map(|(controller, _)| controller.name);
        names.zip(responses).filter_map(|(name, metrics)| Some((name, metrics?))).collect()
    }

    /// Returns the handles of the controllers' actors.
    pub fn hosts(&self) -> impl Iterator<Item = &Handle<Key>> {
        self.controllers.iter().map(|(_, handle)| handle)
    }
}
