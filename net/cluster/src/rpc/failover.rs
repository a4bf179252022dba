//! Keeps a preferred server that does not respond from delaying every request.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a server is tried last after a failure. It outlasts a restart, and the detection of a dead machine.
const PENALTY: Duration = Duration::from_secs(60);

/// The servers that have recently failed.
#[derive(Debug)]
pub struct Failover<T> {
    failed_at: Mutex<BTreeMap<T, Instant>>,
}

impl<T> Default for Failover<T> {
    fn default() -> Self {
        Self { failed_at: Mutex::default() }
    }
}

impl<T: Ord> Failover<T> {
    /// Moves the servers that have recently failed to the end, with the latest failure last.
    pub fn order(&self, mut preferred: Vec<T>) -> Vec<T> {
        let mut failed_at = self.failed_at.lock();
        failed_at.retain(|_, time| time.elapsed() < PENALTY);

        preferred.sort_by_key(|server| failed_at.get(server).copied());
        preferred
    }

    /// Records that a server did not respond.
    pub fn on_failure(&self, server: T) {
        self.failed_at.lock().insert(server, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn returns_to_the_preferred_server_after_the_penalty() {
        let failover = Failover::default();
        let order = || failover.order(vec!["near", "middle", "far"]);

        failover.on_failure("near");
        assert_eq!(order(), ["middle", "far", "near"]);

        tokio::time::advance(PENALTY).await;
        assert_eq!(order(), ["near", "middle", "far"]);
    }
}
