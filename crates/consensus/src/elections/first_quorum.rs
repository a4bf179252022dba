//! Retries appends on a new leader. openraft appends an entry only after a quorum has replied to this leader, which
//! takes one round trip. Every append goes through [`Inner::leased`].

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use tokio::time::timeout;

use crate::node::Inner;
use crate::types::TypeConfig;

/// The result of a request to append.
pub(crate) type Written<T> = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

impl Inner {
    /// Runs `append`. If no quorum has replied yet, waits for one and tries once more.
    pub(crate) async fn leased<T, F: Future<Output = Written<T>>>(&self, append: impl Fn() -> F) -> Written<T> {
        let written = append().await;

        let redirect = written.as_ref().err().and_then(RaftError::forward_to_leader);
        let lacks_lease = redirect.is_some_and(|redirect| redirect.reason == ForwardReason::LeaseExpired);
        if lacks_lease && self.wait_for_first_quorum().await {
            return append().await;
        }
        written
    }

    async fn wait_for_first_quorum(&self) -> bool {
        let mut metrics = self.raft.data_metrics();
        let replied = async {
            while metrics.borrow_and_update().last_quorum_acked.is_none() {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };

        timeout(self.config.lease() + self.timers.slack(), replied).await.unwrap_or(false)
    }
}
