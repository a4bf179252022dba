//! Triggers pod syncs from API changes, runtime events and periodic resyncs. It corresponds to upstream's sync loop and
//! PLEG.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::kinds::read::items;
use api::{condition, meta};
use api_client::Key;
use api_json::Value;
use container_runtime::{ContainerEvent, ContainerId, RuntimeError};
use futures::StreamExt;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::{info, warn};

use crate::Uid;
use crate::context::KubeletContext;
use crate::network::error_chain;
use crate::plugins::devices;
use crate::runtime::runtime_cache::Scope;

/// The interval of the full relist and resync, which recovers from lost events.
const RESYNC: Duration = Duration::from_secs(60);

/// A settled pod is synced only once in this many resyncs.
const SETTLED_ROUNDS: u32 = 5;

/// Runtime events within this window are batched into one relist.
const BATCH_WINDOW: Duration = Duration::from_millis(10);

/// The retry delay while the runtime is not responding.
const RETRY: Duration = Duration::from_secs(1);

/// Runs all sync triggers until dropped.
pub async fn run(kubelet: Arc<KubeletContext>) {
    tokio::join!(
        follow_pods(&kubelet),
        follow_runtime(&kubelet),
        follow_network(&kubelet),
        follow_listing(&kubelet),
        crate::resources::qos_cgroups::run(&kubelet),
        follow_devices(&kubelet),
        crate::plugins::dra::health::follow(&kubelet),
        follow_imports(&kubelet),
        resync(&kubelet),
        crate::runtime::runtime_leaks::collect(&kubelet),
        crate::logs::log_archive::follow_labels(&kubelet),
        super::reboot::keep_checkpoint(&kubelet)
    );
}

async fn follow_pods(kubelet: &KubeletContext) {
    let mut changes = kubelet.pods.changes();
    // Track each name's UID, so that both a deleted pod and its replacement are synced.
    let mut known: BTreeMap<Key, Uid> = BTreeMap::new();
    let synced = async {
        kubelet.pods.wait_synced().await;
        wake_all(kubelet);
        // Containers need the Services for their environment variables.
        kubelet.references.services().wait_synced().await;
        wake_all(kubelet);
    };
    let follow = async {
        loop {
            for key in changes.next().await {
                let uid = kubelet.pods.get(&key.0, &key.1).map(|pod| meta::uid(&pod).to_owned());
                let before = match &uid {
                    Some(uid) => known.insert(key, uid.clone()),
                    None => known.remove(&key),
                };
                [before, uid].iter().flatten().for_each(|uid| kubelet.wake(uid));
            }
        }
    };
    tokio::join!(synced, follow);
}

/// Syncs pods with devices when device health changes, because their status reports it.
async fn follow_devices(kubelet: &KubeletContext) {
    let mut changes = kubelet.devices.changes();
    while changes.changed().await.is_ok() {
        let uids = devices::alive(kubelet).into_iter();
        uids.filter(|uid| !kubelet.devices.of_pod(kubelet, uid).is_empty()).for_each(|uid| kubelet.wake(&uid));
    }
}

/// Syncs all pods after an image import, because a pod may be waiting for an image that it must not pull.
async fn follow_imports(kubelet: &KubeletContext) {
    loop {
        kubelet.pulled.next_import().await;
        kubelet.cache.forget_images();
        wake_all(kubelet);
    }
}

/// Queues a sync of every known pod.
pub fn wake_all(kubelet: &KubeletContext) {
    known(kubelet).iter().for_each(|uid| kubelet.wake(uid));
}

/// Queues a sync of pods that may be waiting for something without an event, such as capacity for a resize or an image
/// loaded by another tool.
fn wake_unsettled(kubelet: &KubeletContext) {
    let mut uids = known(kubelet);
    kubelet.pods.list().iter().filter(|pod| is_settled(pod)).for_each(|pod| _ = uids.remove(meta::uid(pod)));
    uids.iter().for_each(|uid| kubelet.wake(uid));
}

fn is_settled(pod: &Value) -> bool {
    let is_resized = ["PodResizePending", "PodResizeInProgress"].iter().any(|kind| condition::holds(pod, kind));
    let is_debugged = !items(pod, "/spec/ephemeralContainers").is_empty();
    condition::holds(pod, "Ready") && !is_resized && !is_debugged && !meta::is_being_deleted(pod)
}

fn known(kubelet: &KubeletContext) -> BTreeSet<Uid> {
    let mut uids: BTreeSet<Uid> = kubelet.pods.list().iter().map(|pod| meta::uid(pod).to_owned()).collect();
    uids.extend(kubelet.last_known.uids());
    uids.extend(kubelet.cache.pods().into_iter().map(|pod| pod.uid));
    uids.extend(super::orphans::pods_on_disk(&kubelet.paths.pods));
    uids.extend(kubelet.csi.pods());
    uids.extend(kubelet.claims.pods());
    if let Some(network) = kubelet.network.borrow().clone() {
        uids.extend(network.attached().into_iter().map(|(uid, _)| uid));
    }
    uids
}

async fn follow_runtime(kubelet: &KubeletContext) {
    let mut was_down = true;
    loop {
        // Subscribe before listing, so that no change is missed.
        let events = kubelet.runtime.events().await;
        let listed = list(kubelet, Scope::All).await.is_ok();
        match (events, listed) {
            (Ok(mut events), true) => {
                if std::mem::take(&mut was_down) {
                    info!("the container runtime is responding");
                    wake_all(kubelet);
                }
                while let Some(first) = events.next().await {
                    let ids = gather(&mut events, first).await;
                    if list(kubelet, Scope::Containers(&ids)).await.is_err() {
                        break;
                    }
                }
            }
            (events, _) => {
                if !std::mem::replace(&mut was_down, true) {
                    let error = events
                        .err()
                        .map(|error| error_chain(&error))
                        .or_else(|| kubelet.cache.outage().map(|outage| outage.why));
                    warn!(error, "the container runtime is not responding");
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Collects the events that closely follow `first`.
async fn gather(events: &mut container_runtime::Events, first: ContainerEvent) -> Vec<ContainerId> {
    let (end, mut ids) = (Instant::now() + BATCH_WINDOW, vec![first.container]);
    while let Ok(Some(next)) = tokio::time::timeout_at(end, events.next()).await {
        ids.push(next.container);
    }
    sleep_until(end).await;
    ids
}

/// Relists and queues a sync of the pods that changed, because the next listing will not report them again.
///
/// # Errors
/// Fails if the runtime does not respond.
pub async fn list(kubelet: &KubeletContext, scope: Scope<'_>) -> Result<(), RuntimeError> {
    kubelet.cache.refresh(scope).await?.iter().for_each(|uid| kubelet.wake(uid));
    Ok(())
}

async fn follow_network(kubelet: &KubeletContext) {
    let mut network = kubelet.network.subscribe();
    if network.wait_for(Option::is_some).await.is_ok() {
        wake_all(kubelet);
    }
}

/// Syncs all pods when the runtime recovers, because nothing is planned during an outage.
async fn follow_listing(kubelet: &KubeletContext) {
    let mut outage = kubelet.cache.watch_outage();
    while outage.changed().await.is_ok() {
        if outage.borrow_and_update().is_none() {
            wake_all(kubelet);
        }
    }
}

async fn resync(kubelet: &KubeletContext) {
    let mut ticks = interval(RESYNC);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut steps = clock::steps();

    for round in (0..SETTLED_ROUNDS).cycle() {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = steps.changed() => wake_all(kubelet),
        }

        // The cache reports runtime outages itself.
        let _ = list(kubelet, Scope::All).await;
        if round == 0 {
            wake_all(kubelet)
        } else {
            wake_unsettled(kubelet)
        }
        if let Some(gone) = super::orphans::logs(kubelet) {
            crate::logs::log_archive::archive_pods(kubelet, gone).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn only_ready_pods_with_nothing_pending_are_settled() {
        let pod = |holding: &[&str]| {
            let conditions: Value = holding.iter().map(|kind| json!({ "type": kind, "status": "True" })).collect();
            json!({ "status": { "conditions": conditions } })
        };
        let mut ready = [(); 2].map(|()| pod(&["Ready"]));
        assert!(is_settled(&ready[0]));
        ready[0]["metadata"] = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" });
        ready[1]["spec"] = json!({ "ephemeralContainers": [{ "name": "debugger" }] });
        let others = [pod(&[]), pod(&["Ready", "PodResizePending"]), pod(&["Ready", "PodResizeInProgress"])];
        ready.iter().chain(&others).for_each(|pod| assert!(!is_settled(pod), "{pod}"));
    }
}
