//! Deletes this node's ResourceSlices when their driver is gone, because no other component would.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#resourceslice>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::read::text;
use api::kinds::resource_slice::RESOURCE_SLICE;
use api::meta;
use api_client::Informer;
use api_json::json;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::context::KubeletContext;

/// How long a driver may be absent, for example during an upgrade, before its slices are deleted. Same as upstream.
const GRACE: Duration = Duration::from_secs(30);

/// Runs until dropped, watching slices only while there are slices or drivers. It checks once at startup, because a
/// driver that is now gone may have left some.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let mut drivers = kubelet.claims.drivers.subscribe();
    loop {
        follow(&kubelet).await;
        if drivers.wait_for(|known| !known.is_empty()).await.is_err() {
            return;
        }
    }
}

/// Watches slices and drivers until there are none of either.
pub(crate) async fn follow(kubelet: &KubeletContext) {
    let selector = format!("spec.nodeName={}", kubelet.name);
    let slices = Informer::start(kubelet.api.clone(), &RESOURCE_SLICE, "", &[("fieldSelector", &selector)]);
    let (mut drivers, mut changes) = (kubelet.claims.drivers.subscribe(), slices.changes());
    slices.wait_synced().await;
    // Drivers that have slices but are not registered, and since when.
    let mut absent: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let known = drivers.borrow_and_update().clone();
        let all = slices.list();
        if known.is_empty() && all.is_empty() {
            return;
        }
        let missing = all.iter().map(|slice| text(slice, "/spec/driver")).filter(|name| !known.contains_key(*name));
        absent =
            missing.map(|name| (name.to_owned(), absent.get(name).copied().unwrap_or_else(Instant::now))).collect();
        for slice in all.iter().filter(|slice| absent.get(text(slice, "/spec/driver")).is_some_and(is_expired)) {
            let (name, only) = (meta::name(slice), json!({ "preconditions": { "uid": meta::uid(slice) } }));
            match kubelet.api.delete(&RESOURCE_SLICE, "", name, &only).await {
                Ok(_) => info!(slice = name, "deleted the ResourceSlice of an unregistered driver"),
                Err(error) if [404, 409].contains(&error.code()) => {}
                Err(error) => warn!(slice = name, %error, "cannot delete the ResourceSlice of an unregistered driver"),
            }
        }
        // Retry failed deletions after another grace period.
        absent.values_mut().filter(|since| is_expired(since)).for_each(|since| *since = Instant::now());
        let due = absent.values().min().map(|since| *since + GRACE);
        tokio::select! {
            changed = drivers.changed() => if changed.is_err() { return },
            _ = changes.next() => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
    }
}

fn is_expired(since: &Instant) -> bool {
    since.elapsed() >= GRACE
}
