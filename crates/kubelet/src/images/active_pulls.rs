//! Lets the eviction manager cancel the pulls that fill a disk, instead of evicting running pods.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use supervisor::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How often free space is checked during a pull, which can write hundreds of megabytes a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pulls that are in progress.
#[derive(Debug, Default)]
pub struct ActivePulls {
    evictor: OnceLock<Handle<()>>,
    /// Each pull that can be cancelled has a receiver.
    cancellation: watch::Sender<()>,
}

impl ActivePulls {
    pub(crate) fn connect(&self, evictor: Handle<()>) {
        self.evictor.get_or_init(|| evictor);
    }

    /// Runs a pull. Returns `None` if it was cancelled, which never happens to that of a critical pod.
    pub(crate) async fn run<T>(&self, pull: impl Future<Output = T>, is_critical: bool) -> Option<T> {
        let receiver = (!is_critical).then(|| self.cancellation.subscribe());
        let cancelled = async { receiver?.changed().await.ok() };

        // A pull that only confirms a tag needs no space. It ends within this time, even if it is cancelled.
        let mut pull = pin!(pull);
        if let Ok(result) = timeout(CHECK_INTERVAL, &mut pull).await {
            return Some(result);
        }

        // The pull is polled first, so that one which has just finished is not discarded.
        tokio::select! {
            biased;
            result = pull => Some(result),
            Some(()) = cancelled => None,
            () = self.keep_checking() => None,
        }
    }

    /// Wakes the eviction manager regularly, until dropped.
    async fn keep_checking(&self) {
        loop {
            if let Some(evictor) = self.evictor.get() {
                evictor.refresh(());
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Cancels the pulls. Returns whether there were any.
    pub(crate) fn cancel(&self) -> bool {
        self.cancellation.send(()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cancels_only_long_pulls_of_ordinary_pods() {
        for (millis, is_critical, is_cancelled) in [(500, false, false), (1500, false, true), (1500, true, false)] {
            let pulls = ActivePulls::default();
            // awaited: nothing; on the paused clock, this stands for a pull of that length
            let mut pull = pin!(pulls.run(sleep(Duration::from_millis(millis)), is_critical));
            assert!(futures::poll!(&mut pull).is_pending());

            assert_eq!(pulls.cancel(), !is_critical);
            assert_eq!(pull.await.is_none(), is_cancelled);
        }
    }
}
