//! Removes all pods when the node leaves the cluster.
//!
//! Every pod is treated as deleted from the API, so the orphan cleanup removes it. Grace periods are not honoured; an
//! orderly departure drains the node first.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::context::KubeletContext;
use crate::pods::inventory::PodInventory;

/// The overall timeout. Each container is killed after two seconds.
const LIMIT: Duration = Duration::from_secs(30);

/// The polling interval, because the runtime cache sends no notifications.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Removes every pod on this node. Returns how many were left at the timeout.
pub async fn remove_all_pods(kubelet: &KubeletContext) -> usize {
    kubelet.pods.manager.set_leaving();
    PodInventory::new(kubelet).wake_all();

    let deadline = Instant::now() + LIMIT;
    loop {
        let remaining = count_remaining(kubelet);
        if remaining == 0 || Instant::now() >= deadline {
            return remaining;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Estimates how many pods still have containers, a network or exported volumes. It is zero only if none has any.
fn count_remaining(kubelet: &KubeletContext) -> usize {
    let attached = kubelet.network_handle().attached_pods().len();
    let with_volumes = crate::volumes::export::pods(&kubelet.paths.pods).count();

    kubelet.runtime.cache.pods().len().max(attached).max(with_volumes)
}
