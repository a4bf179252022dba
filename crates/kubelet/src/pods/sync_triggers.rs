//! Triggers pod syncs from API changes, runtime events and periodic resyncs. It corresponds to upstream's sync loop and
//! PLEG.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::{condition, meta};
use api_client::{Informer, Key};
use api_views::Pod;
use container_runtime::{ContainerEvent, ContainerId, ContainerRuntime, Events};
use futures::StreamExt;
use monitoring_logs::retention::Trimmer;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::{info, warn};

use crate::Uid;
use crate::context::KubeletPaths;
use crate::images::pull_records::PullRecords;
use crate::logs::log_archive::LogArchive;
use crate::network::{NetworkHandle, error_chain};
use crate::node::node_info::SharedNodeInfo;
use crate::plugins::devices;
use crate::pods::inventory::PodInventory;
use crate::pods::orphans;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::runtime::runtime_cache::{RuntimeCache, Scope};
use crate::runtime::runtime_leaks;

/// The interval of the full relist and resync, which recovers from lost events.
const RESYNC: Duration = Duration::from_secs(60);

/// A settled pod is synced only once in this many resyncs.
const SETTLED_ROUNDS: u32 = 5;

/// Runtime events within this window are batched into one relist.
const BATCH_WINDOW: Duration = Duration::from_millis(10);

/// The retry delay while the runtime is not responding.
const RETRY: Duration = Duration::from_secs(1);

/// The actor that syncs pods when they change, or something that they wait for does.
#[derive(Clone)]
pub(crate) struct PodEvents {
    pub(crate) pods: Arc<PodManager>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) network: NetworkHandle,
    pub(crate) inventory: PodInventory,
    pub(crate) queue: PodQueue,
    pub(crate) services: Informer,
    pub(crate) devices: watch::Receiver<()>,
}

impl PodEvents {
    pub(crate) async fn run(self) {
        tokio::join!(self.await_informers(), self.await_network(), self.follow_pods(), self.follow_devices());
    }

    async fn await_informers(&self) {
        self.pods.wait_synced().await;
        self.inventory.wake_all();

        // Containers need the Services for their environment variables.
        self.services.wait_synced().await;
        self.inventory.wake_all();
    }

    async fn await_network(&self) {
        if self.network.subscribe().wait_for(Option::is_some).await.is_ok() {
            self.inventory.wake_all();
        }
    }

    /// Syncs each pod whose object changes, until dropped.
    async fn follow_pods(&self) {
        let mut changes = self.pods.changes();
        // Track each name's UID, so that both a deleted pod and its replacement are synced.
        let mut uids: BTreeMap<Key, Uid> = BTreeMap::new();

        loop {
            for key in changes.next().await {
                let (namespace, name) = &key;
                let current = self.pods.get(namespace, name).map(|pod| meta::uid(&pod).to_owned());
                let previous = match &current {
                    Some(uid) => uids.insert(key, uid.clone()),
                    None => uids.remove(&key),
                };

                self.queue.wake_each([previous, current].iter().flatten());
            }
        }
    }

    /// Syncs pods with devices when device health changes, because their status reports it.
    async fn follow_devices(&self) {
        let mut changes = self.devices.clone();
        while changes.changed().await.is_ok() {
            for uid in self.pods.running_uids() {
                if !devices::of_pod(&self.cache, &uid).is_empty() {
                    self.queue.wake(&uid);
                }
            }
        }
    }
}

/// The actor that keeps the runtime cache current, and syncs the pods whose containers or images change.
#[derive(Clone)]
pub(crate) struct RuntimeEvents {
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) pulled: Arc<PullRecords>,
    pub(crate) inventory: PodInventory,
    pub(crate) queue: PodQueue,
}

impl RuntimeEvents {
    pub(crate) async fn run(self) {
        tokio::join!(self.follow_runtime(), self.follow_outages(), self.follow_imports());
    }

    /// Follows the runtime's events until dropped, and reconnects after an outage. Syncs all pods when the runtime is
    /// back.
    async fn follow_runtime(&self) {
        let mut was_down = true;
        loop {
            // Subscribe before listing, so that no change is missed.
            let subscription = self.runtime.events().await;
            let is_listed = self.cache.refresh_and_wake(Scope::All, &self.queue).await.is_ok();

            if is_listed && let Ok(events) = subscription {
                if was_down {
                    was_down = false;
                    info!("the container runtime is responding");
                    self.inventory.wake_all();
                }
                self.relist_on_events(events).await;
            } else if !was_down {
                was_down = true;
                let error = match subscription {
                    Err(error) => Some(error_chain(&error)),
                    Ok(_) => self.cache.outage().map(|outage| outage.why),
                };
                warn!(error, "the container runtime is not responding");
            }

            tokio::time::sleep(RETRY).await;
        }
    }

    /// Relists the containers that the runtime's events name. Returns when the stream ends or a listing fails.
    async fn relist_on_events(&self, mut events: Events) {
        while let Some(first) = events.next().await {
            let ids = gather(&mut events, first).await;
            if self.cache.refresh_and_wake(Scope::Containers(&ids), &self.queue).await.is_err() {
                return;
            }
        }
    }

    /// Syncs all pods when the runtime recovers, because nothing is planned during an outage.
    async fn follow_outages(&self) {
        let mut outage = self.cache.watch_outage();
        while outage.changed().await.is_ok() {
            if outage.borrow_and_update().is_none() {
                self.inventory.wake_all();
            }
        }
    }

    /// Syncs all pods after an image import, because a pod may be waiting for an image that it must not pull.
    async fn follow_imports(&self) {
        loop {
            self.pulled.next_import().await;
            self.cache.forget_images();
            self.inventory.wake_all();
        }
    }
}

/// Collects the events that closely follow `first`.
async fn gather(events: &mut Events, first: ContainerEvent) -> Vec<ContainerId> {
    let end = Instant::now() + BATCH_WINDOW;

    let mut ids = vec![first.container];
    while let Ok(Some(event)) = tokio::time::timeout_at(end, events.next()).await {
        ids.push(event.container);
    }

    sleep_until(end).await;
    ids
}

/// The actor that periodically syncs pods without an event, and cleans up after those that are gone.
#[derive(Clone)]
pub(crate) struct Resync {
    pub(crate) paths: KubeletPaths,
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) inventory: PodInventory,
    pub(crate) queue: PodQueue,
}

impl Resync {
    pub(crate) async fn run(self) {
        // The two timers start together, so that an idle node wakes up once for both.
        tokio::join!(self.resync(), runtime_leaks::collect(&*self.runtime, &self.cache));
    }

    /// Periodically relists the runtime, syncs pods and archives orphaned logs, until dropped. Most rounds sync only
    /// the unsettled pods. Every `SETTLED_ROUNDS` rounds, and when the clock jumps, all pods are synced.
    async fn resync(&self) {
        let mut ticks = interval(RESYNC);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut clock_steps = clock::steps();
        let mut trimmer = Trimmer::default();

        for round in (0..SETTLED_ROUNDS).cycle() {
            tokio::select! {
                _ = ticks.tick() => {}
                _ = clock_steps.changed() => self.inventory.wake_all(),
            }

            // The cache reports runtime outages itself.
            let _ = self.cache.refresh_and_wake(Scope::All, &self.queue).await;
            if round == 0 {
                self.inventory.wake_all();
            } else {
                self.wake_unsettled();
            }

            if let Some(dirs) = orphans::logs(&self.paths, &self.pods, &self.cache) {
                LogArchive::new(&self.paths).add_pods(dirs, self.node_info.get().config.logs, &mut trimmer).await;
            }
        }
    }

    /// Queues a sync of pods that may be waiting for something without an event, such as capacity for a resize or an
    /// image loaded by another tool.
    fn wake_unsettled(&self) {
        let mut uids = self.inventory.uids();
        for pod in self.pods.list() {
            if is_settled(Pod::of(&pod)) {
                uids.remove(meta::uid(&pod));
            }
        }

        self.queue.wake_each(&uids);
    }
}

/// Returns whether a pod is ready or finished, and not being resized, debugged or deleted, so that it needs
/// no frequent resync.
fn is_settled(pod: &Pod) -> bool {
    let holds = |condition_type| condition::holds(pod.as_value(), condition_type);
    let is_resizing = holds("PodResizePending") || holds("PodResizeInProgress");
    let is_debugged = !pod.spec().ephemeral_containers().is_empty();

    let is_steady = holds("Ready") || api::kinds::pod::is_terminal(pod.as_value());
    is_steady && !is_resizing && !is_debugged && !meta::is_being_deleted(pod.as_value())
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    #[test]
    fn only_ready_or_finished_pods_with_nothing_pending_are_settled() {
        let pod = |holding: &[&str]| {
            let conditions: Value = holding.iter().map(|kind| json!({ "type": kind, "status": "True" })).collect();
            json!({ "status": { "conditions": conditions } })
        };
        let mut ready = [(); 2].map(|()| pod(&["Ready"]));
        assert!(is_settled(Pod::of(&ready[0])));
        assert!(is_settled(Pod::of(&json!({ "status": { "phase": "Succeeded" } }))));
        ready[0]["metadata"] = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" });
        ready[1]["spec"] = json!({ "ephemeralContainers": [{ "name": "debugger" }] });
        let others = [pod(&[]), pod(&["Ready", "PodResizePending"]), pod(&["Ready", "PodResizeInProgress"])];
        ready.iter().chain(&others).for_each(|pod| assert!(!is_settled(Pod::of(pod)), "{pod}"));
    }
}
