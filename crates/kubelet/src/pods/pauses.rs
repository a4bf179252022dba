//! Tracks the pods that a backup has frozen, so that their probes do not fail because of it.

use std::collections::BTreeSet;

use tokio::sync::watch;

use crate::Uid;

/// The pods that are frozen.
#[derive(Clone, Debug, Default)]
pub struct Pauses(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of pauses so far.
    count: u64,
    /// The pods of the latest pause.
    pods: BTreeSet<Uid>,
    is_in_progress: bool,
}

impl State {
    fn is_frozen(&self, uid: &str) -> bool {
        self.is_in_progress && self.pods.contains(uid)
    }

    /// Returns whether the latest pause included the pod, and began after the first `count` pauses.
    fn was_frozen_since(&self, uid: &str, count: u64) -> bool {
        self.count > count && self.pods.contains(uid)
    }
}

/// Marks pods as frozen until it is dropped.
#[derive(Debug)]
pub struct PauseGuard<'a>(&'a Pauses);

impl Pauses {
    /// Marks pods as frozen. Only one pause may be in progress at a time, and only the latest is remembered.
    pub fn begin(&self, pods: impl IntoIterator<Item = Uid>) -> PauseGuard<'_> {
        self.0.send_modify(|state| {
            state.count += 1;
            state.pods = pods.into_iter().collect();
            state.is_in_progress = true;
        });
        PauseGuard(self)
    }

    /// Runs `probe` while the pod is not frozen, and repeats it if it fails during a pause.
    pub(crate) async fn around<T, F: Future<Output = T>>(
        &self,
        uid: &str,
        probe: impl Fn() -> F,
        is_success: fn(&T) -> bool,
    ) -> T {
        let mut state = self.0.subscribe();
        loop {
            let count_before = state.wait_for(|state| !state.is_frozen(uid)).await.map_or(0, |state| state.count);

            let result = probe().await;
            if is_success(&result) || !state.borrow().was_frozen_since(uid, count_before) {
                return result;
            }
        }
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        let Pauses(state) = self.0;
        state.send_modify(|state| state.is_in_progress = false);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn probe_waits_for_a_pause_and_repeats_after_failing_in_one() {
        let pauses = Pauses::default();
        let runs = AtomicU32::new(0);
        let guard = pauses.begin(["pod".to_owned()]);
        assert_eq!(pauses.around("pod", || async { true }, |is_ok| *is_ok).now_or_never(), None);
        assert_eq!(pauses.around("other", || async { false }, |is_ok| *is_ok).now_or_never(), Some(false));
        drop(guard);
        let probe = || async {
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                pauses.begin(["pod".to_owned()]);
            }
            false
        };
        assert!(!pauses.around("pod", probe, |is_ok| *is_ok).await);
        assert_eq!(runs.into_inner(), 2);
    }
}
