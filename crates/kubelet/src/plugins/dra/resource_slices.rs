//! Deletes this node's ResourceSlices when their driver is gone, because no other component would.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#resourceslice>.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::kinds::resource_slice::RESOURCE_SLICE;
use api_client::{Api, Informer};
use api_json::json;
use api_views::ResourceSlice;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::DraManager;

/// How long a driver may be absent, for example during an upgrade, before its slices are deleted. Same as upstream.
const GRACE: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) name: String,
    pub(crate) api: Api,
    pub(crate) claims: Arc<DraManager>,
}

/// Runs until dropped, watching slices only while there are slices or drivers. It checks once at startup, because a
/// driver that is now gone may have left some.
pub(crate) async fn run(handles: Handles) {
    let mut drivers = handles.claims.drivers.subscribe();
    loop {
        follow(&handles).await;
        if drivers.wait_for(|drivers| !drivers.is_empty()).await.is_err() {
            return;
        }
    }
}

/// Watches slices and drivers until there are none of either.
pub(crate) async fn follow(handles: &Handles) {
    let selector = format!("spec.nodeName={}", handles.name);
    let informer = Informer::start(handles.api.clone(), &RESOURCE_SLICE, "", &[("fieldSelector", &selector)]);
    let mut changes = informer.changes();
    let mut drivers = handles.claims.drivers.subscribe();
    informer.wait_synced().await;

    // Drivers that have slices but are not registered, and since when.
    let mut absent: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let registered = drivers.borrow_and_update().clone();
        let slices: Vec<_> = informer.list().into_iter().map(ResourceSlice::from).collect();
        if registered.is_empty() && slices.is_empty() {
            return;
        }

        let mut missing: BTreeSet<&str> = slices.iter().map(|slice| slice.spec().driver()).collect();
        missing.retain(|driver| !registered.contains_key(*driver));
        absent.retain(|driver, _| missing.contains(driver.as_str()));
        for driver in missing {
            absent.entry(driver.to_owned()).or_insert_with(Instant::now);
        }

        for slice in &slices {
            if absent.get(slice.spec().driver()).is_some_and(is_expired) {
                delete(&handles.api, slice).await;
            }
        }

        // Retry failed deletions after another grace period.
        for since in absent.values_mut().filter(|since| is_expired(since)) {
            *since = Instant::now();
        }

        let due = absent.values().min().map(|since| *since + GRACE);
        tokio::select! {
            changed = drivers.changed() => if changed.is_err() { return },
            _ = changes.next() => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
    }
}

async fn delete(api: &Api, slice: &ResourceSlice) {
    let name = slice.metadata().name();
    let options = json!({ "preconditions": { "uid": slice.metadata().uid() } });

    match api.delete(&RESOURCE_SLICE, "", name, &options).await {
        Ok(_) => info!(slice = name, "deleted the ResourceSlice of an unregistered driver"),
        // The slice was replaced, or is already gone. The node authorizer denies access to a missing slice.
        Err(error) if [403, 404, 409].contains(&error.code()) => {}
        Err(error) => warn!(slice = name, %error, "cannot delete the ResourceSlice of an unregistered driver"),
    }
}

fn is_expired(since: &Instant) -> bool {
    since.elapsed() >= GRACE
}
