//! Wakes pods when something about them changes: the API's object, what runs, or nothing for a while. Main function: [`run`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::{condition, kinds::read::items, meta};
use futures::StreamExt;
use kubelet::resources;
use runtime::{ContainerEvent, ContainerId, RuntimeError};
use serde_json::Value;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::{debug, info, warn};

use super::cache::Scope;
use super::context::KubeletContext;
use super::network::told;
use super::{Uid, devices, host_facts};
use node_api::Key;

/// Everything is listed and pods are woken so often although nothing was heard: repairs whatever was lost.
const RESYNC: Duration = Duration::from_secs(60);

/// A pod that runs as it should takes part in one of so many of these.
const SETTLED_ROUNDS: u32 = 5;

/// News of the runtime that come this close together are one listing.
const GATHER: Duration = Duration::from_millis(10);

/// Pause before a runtime that does not answer is asked again.
const RETRY: Duration = Duration::from_secs(1);

/// Pause between two writes of the pods last known; a crash in between costs what the cluster is asked for anyway.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// Feeds until dropped.
pub async fn run(kubelet: Arc<KubeletContext>) {
    tokio::join!(
        follow_pods(&kubelet),
        follow_runtime(&kubelet),
        follow_network(&kubelet),
        follow_listing(&kubelet),
        follow_classes(&kubelet),
        follow_devices(&kubelet),
        follow_imports(&kubelet),
        resync(&kubelet),
        super::kept_logs::follow_labels(&kubelet),
        save(&kubelet)
    );
}

async fn follow_pods(kubelet: &KubeletContext) {
    let mut changes = kubelet.pods.changes();
    // Whose the names were: a pod that went is woken, and so is one that has its name now.
    let mut known: BTreeMap<Key, Uid> = BTreeMap::new();
    let synced = async {
        kubelet.pods.wait_synced().await;
        wake_all(kubelet);
        // Containers wait for their variables.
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

/// Pods tell how their devices are.
async fn follow_devices(kubelet: &KubeletContext) {
    let mut changes = kubelet.devices.changes();
    while changes.changed().await.is_ok() {
        let uids = devices::alive(kubelet).into_iter();
        uids.filter(|uid| !kubelet.devices.of_pod(kubelet, uid).is_empty()).for_each(|uid| kubelet.wake(&uid));
    }
}

/// A pod may wait for an image that it is not to pull.
async fn follow_imports(kubelet: &KubeletContext) {
    loop {
        kubelet.pulled.next_import().await;
        kubelet.cache.forget_images();
        wake_all(kubelet);
    }
}

/// Wakes every pod that is known anywhere.
pub fn wake_all(kubelet: &KubeletContext) {
    known(kubelet).iter().for_each(|uid| kubelet.wake(uid));
}

/// Wakes those that may wait for something which wakes nobody: room for a resize, an image that another program brings.
fn wake_unsettled(kubelet: &KubeletContext) {
    let mut uids = known(kubelet);
    kubelet.pods.list().iter().filter(|pod| is_settled(pod)).for_each(|pod| _ = uids.remove(meta::uid(pod)));
    uids.iter().for_each(|uid| kubelet.wake(uid));
}

fn is_settled(pod: &Value) -> bool {
    let is_resized = ["PodResizePending", "PodResizeInProgress"].iter().any(|sort| condition::holds(pod, sort));
    let is_debugged = !items(pod, "/spec/ephemeralContainers").is_empty();
    condition::holds(pod, "Ready") && !is_resized && !is_debugged && !meta::is_being_deleted(pod)
}

fn known(kubelet: &KubeletContext) -> BTreeSet<Uid> {
    let mut uids: BTreeSet<Uid> = kubelet.pods.list().iter().map(|pod| meta::uid(pod).to_owned()).collect();
    uids.extend(kubelet.last_known.uids());
    uids.extend(kubelet.cache.pods().into_iter().map(|pod| pod.uid));
    uids.extend(super::cleanup::folders(&kubelet.places.pods));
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
        // Subscribed first, so that no change falls between the listing and the first of the news.
        let events = kubelet.runtime.events().await;
        let listed = list(kubelet, Scope::All).await.is_ok();
        match (events, listed) {
            (Ok(mut events), true) => {
                if std::mem::take(&mut was_down) {
                    info!("the container runtime answers");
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
                        .map(|error| told(&error))
                        .or_else(|| kubelet.cache.silence().map(|silence| silence.why));
                    warn!(error, "the container runtime does not answer");
                }
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Takes the news that come with the first.
async fn gather(events: &mut runtime::Events, first: ContainerEvent) -> Vec<ContainerId> {
    let (end, mut ids) = (Instant::now() + GATHER, vec![first.container]);
    while let Ok(Some(next)) = tokio::time::timeout_at(end, events.next()).await {
        ids.push(next.container);
    }
    sleep_until(end).await;
    ids
}

/// Lists, and wakes the pods that changed: the next listing will find no news of them.
///
/// # Errors
/// Where the runtime does not answer.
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

/// While the runtime does not answer nothing is planned, whoever asked it in vain.
async fn follow_listing(kubelet: &KubeletContext) {
    let mut told = kubelet.cache.told();
    while told.changed().await.is_ok() {
        if told.borrow_and_update().is_none() {
            wake_all(kubelet);
        }
    }
}

/// Keeps what the pods of a class are due together of a busy machine.
async fn follow_classes(kubelet: &KubeletContext) {
    let mut changes = kubelet.pods.changes();
    kubelet.pods.wait_synced().await;
    loop {
        let facts = kubelet.facts();
        let pods = kubelet.running();
        let shares = resources::of_classes(&facts.cgroup_root, host_facts::cpu_milli(), pods.iter().map(|pod| &**pod));
        for (group, bounds) in shares {
            if let Err(error) = kubelet.runtime.bound(&group, &bounds).await {
                debug!(group = %group.display(), error = told(&error), "the pods of a class have no share");
            }
        }
        changes.next().await;
        tokio::time::sleep(SAVE_PAUSE).await;
    }
}

async fn resync(kubelet: &KubeletContext) {
    let mut ticks = interval(RESYNC);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for round in (0..SETTLED_ROUNDS).cycle() {
        ticks.tick().await;
        // The cache tells of a runtime that is silent.
        let _ = list(kubelet, Scope::All).await;
        if round == 0 {
            wake_all(kubelet)
        } else {
            wake_unsettled(kubelet)
        }
        if let Some(gone) = super::cleanup::logs(kubelet) {
            super::kept_logs::put_away(kubelet, gone).await;
        }
    }
}

async fn save(kubelet: &Arc<KubeletContext>) {
    kubelet.pods.wait_synced().await;
    let mut changes = kubelet.pods.changes();
    loop {
        let saved = kubelet.clone();
        let write = move || {
            let pods = saved.pods.list();
            let objects = saved.references.objects(&pods);
            saved.last_known.save(pods, objects)
        };
        let written = super::volumes::mounts::blocking(write).await;
        if let Err(error) = written {
            warn!(error, "this node's pods not written down; after a reboot without a quorum they are not run");
        }
        tokio::select! {
            _ = changes.next() => {}
            () = kubelet.references.changed() => {}
        }
        tokio::time::sleep(SAVE_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_ready_pod_that_waits_for_nothing_is_settled() {
        let pod = |holding: &[&str]| {
            let conditions: Value = holding.iter().map(|sort| json!({ "type": sort, "status": "True" })).collect();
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
