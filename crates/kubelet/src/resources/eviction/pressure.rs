//! Relieves node pressure: first by a clean-up, then by cancelling pulls, and last by evicting one pod at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubelet_core::eviction::{self, Eviction, pressure};
use kubelet_core::eviction_thresholds::{Shortage, Signal};
use supervisor::Next;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::{EvictionManager, RUN_MAX};
use crate::Uid;

/// How long an evicted pod or a cancelled pull gets to release its resources before the next eviction, as upstream.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval of checks during that time.
const RECHECK: Next = Next::After(Duration::from_secs(1));

/// What has been done about the current pressure.
#[derive(Debug, Default)]
pub(super) struct PressureState {
    /// The signals that were starved at the last check.
    starved: Vec<Signal>,
    /// The time of each eviction whose pod may still hold resources.
    releasing: BTreeMap<Uid, Instant>,
    /// When pulls were first cancelled. Their retries do not extend the wait.
    pulls_cancelled_at: Option<Instant>,
    /// Whether the runtime may not have deleted an evicted pod's files yet.
    pub(super) has_unflushed_eviction: bool,
}

/// The result of freeing disk space.
enum Relief {
    Enough,
    InProgress,
    Insufficient(Shortage),
}

impl EvictionManager {
    /// Takes the next step against node pressure, or else collects images.
    pub(super) async fn relieve_pressure(&self) -> Next {
        // Until an evicted pod has released its resources, a measurement would blame another pod for its usage.
        if self.is_awaiting_release().await {
            return RECHECK;
        }

        let host = self.handles.host.info().await;
        let has_image_disk = host.image_disk.is_some();
        let shortages = host.eviction_thresholds.shortages(&host);
        self.track(&shortages);

        for mut shortage in shortages.iter().cloned() {
            if shortage.signal.is_disk() {
                match self.relieve_disk(&shortage, has_image_disk).await {
                    Relief::Enough => continue,
                    Relief::InProgress => return RECHECK,
                    Relief::Insufficient(remaining) => shortage = remaining,
                }
            }

            self.handles.host.report_pressure(shortage.signal);
            if !host.shutting_down && self.evict_one(&shortage, has_image_disk).await {
                return RECHECK;
            }
        }

        // Measure again if something may have been freed.
        let host = if shortages.is_empty() { host } else { self.handles.host.info().await };
        // The outer error, a timeout, is ignored, because the collection continues in the next run.
        if let Ok(Err(error)) = timeout(RUN_MAX, self.images.collect(&host)).await {
            warn!(%error, "image garbage collection failed");
        }
        Next::Done
    }

    /// Reports the shortages that have begun, and forgets those that have ended.
    fn track(&self, shortages: &[Shortage]) {
        let mut state = self.state.lock();
        for shortage in shortages.iter().filter(|shortage| !state.starved.contains(&shortage.signal)) {
            let message = format!("Attempting to reclaim {}", shortage.resource());
            self.handles.recorder.node(&self.handles.node_info.get().name, "Warning", "EvictionThresholdMet", &message);
        }

        state.starved = shortages.iter().map(|shortage| shortage.signal).collect();
        if !state.starved.iter().any(|signal| signal.is_disk()) {
            state.pulls_cancelled_at = None;
        }
    }

    /// Tries to end a disk shortage without an eviction: first by cleaning up, then by cancelling image pulls.
    async fn relieve_disk(&self, shortage: &Shortage, has_image_disk: bool) -> Relief {
        let has_timed_out = timeout(RUN_MAX, self.clean_disk(shortage.signal, has_image_disk)).await.is_err();
        let Some(remaining) = self.shortage(shortage.signal).await else {
            self.state.lock().pulls_cancelled_at = None;
            return Relief::Enough;
        };

        // A slow clean-up continues only while it is ahead of whatever fills the disk.
        if has_timed_out && remaining.free > shortage.free {
            return Relief::InProgress;
        }

        let mut state = self.state.lock();
        if shortage.signal.covers_images(has_image_disk) && self.handles.pulls.cancel() {
            warn!("cancelled image pulls to relieve disk pressure");
            state.pulls_cancelled_at.get_or_insert_with(Instant::now);
        }
        if state.pulls_cancelled_at.is_some_and(|at| at.elapsed() < RELEASE_TIMEOUT) {
            return Relief::InProgress;
        }

        Relief::Insufficient(remaining)
    }

    /// Evicts the pod that ranks first for a shortage. Returns whether a pod was evicted.
    async fn evict_one(&self, shortage: &Shortage, has_image_disk: bool) -> bool {
        let mut usages = self.pod_usages(shortage.signal, has_image_disk).await;

        // While the API does not show an earlier eviction, the next pod may not be replaced either. So evict only a pod
        // that uses a significant amount.
        let unreported = self.unreported_evictions();
        if !unreported.is_empty() {
            usages.retain(|usage| !unreported.contains(usage.pod.metadata().uid()) && usage.is_significant(shortage));
        }

        // Measuring the pods takes time, in which the shortage may have ended.
        let Some(shortage) = self.shortage(shortage.signal).await else { return false };
        let Some(eviction) = pressure::next(&shortage, &usages) else { return false };

        self.handles.counters.lock().count_eviction(shortage.signal_name());
        self.evict(eviction);
        true
    }

    /// Marks a pod as evicted and syncs it. Its pod worker then stops it.
    pub(super) fn evict(&self, eviction: Eviction) {
        let uid = eviction.uid.clone();
        if self.handles.evictions.lock().insert(uid.clone(), eviction.clone()).is_none() {
            info!(pod = uid, message = eviction.message, "evicting pod");

            let mut state = self.state.lock();
            state.releasing.insert(uid.clone(), Instant::now());
            state.has_unflushed_eviction = true;
        }

        self.handles.queue.wake(&uid);
    }

    /// Returns the evicted pods that the API still shows as active.
    pub(super) fn unreported_evictions(&self) -> BTreeSet<Uid> {
        let evictions = self.handles.evictions.lock();
        let evicted = evictions.values().filter(|eviction| eviction.reason == eviction::REASON);
        evicted.map(|eviction| eviction.uid.clone()).collect()
    }

    /// Returns whether a pod that was just evicted is still active, or still has containers or volumes.
    async fn is_awaiting_release(&self) -> bool {
        let releasing = self.state.lock().releasing.clone();

        for (uid, evicted_at) in releasing {
            let is_active = self.handles.evictions.lock().contains_key(&uid);
            let has_containers = !self.latest_containers(&uid).is_empty();
            let has_volumes = tokio::fs::metadata(self.handles.paths.pods.join(&uid).join("volumes")).await.is_ok();
            if (is_active || has_containers || has_volumes) && evicted_at.elapsed() < RELEASE_TIMEOUT {
                return true;
            }

            self.state.lock().releasing.remove(&uid);
        }

        false
    }
}
