//! Tracks the pods that a backup has frozen, so that their probes do not fail because of it.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::Uid;

/// The pods that are frozen.
#[derive(Debug, Default)]
pub struct Pauses(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of pauses so far.
    count: u64,
    /// The number of each pod's latest pause, and whether it is still in progress.
    latest: BTreeMap<Uid, (u64, bool)>,
}

/// Marks pods as frozen until it is dropped.
#[derive(Debug)]
pub struct PauseGuard<'a>(&'a Pauses);

impl Pauses {
    /// Marks pods as frozen. Only one pause may be in progress at a time, and only the latest is remembered.
    pub fn begin(&self, pods: impl IntoIterator<Item = Uid>) -> PauseGuard<'_> {
        self.0.send_modify(|state| {
            state.count += 1;
            state.latest = pods.into_iter().map(|uid| (uid, (state.count, true))).collect();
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
            let is_running = |state: &State| state.latest.get(uid).is_none_or(|(_, is_frozen)| !is_frozen);
            let before = state.wait_for(is_running).await.map_or(0, |state| state.count);
            let result = probe().await;
            if is_success(&result) || state.borrow().latest.get(uid).is_none_or(|(number, _)| *number <= before) {
                return result;
            }
        }
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.latest.values_mut().for_each(|(_, is_frozen)| *is_frozen = false));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn probe_waits_for_a_pause_and_repeats_after_failing_in_one() {
        let (pauses, runs) = (Pauses::default(), AtomicU32::new(0));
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
