//! openraft appends an entry only while a quorum's last answer is younger than the lease, and a leader at rest calls less often than that.
//! Main function: [`Inner::leased`], through which everything goes that appends one.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use tokio::time::timeout;

use crate::{node::Inner, pulse::WORD_LASTS, types::TypeConfig};

/// What openraft makes of a request to append.
pub(crate) type Written<T> = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

impl Inner {
    /// Has openraft append something; where it refuses for want of a lease, once more with a new one.
    pub(crate) async fn leased<T, F: Future<Output = Written<T>>>(&self, append: impl Fn() -> F) -> Written<T> {
        let written = append().await;
        let refused = written.as_ref().err().and_then(RaftError::forward_to_leader);
        if refused.is_some_and(|to| to.reason == ForwardReason::LeaseExpired) && self.renew_lease().await {
            return append().await;
        }
        written
    }

    /// A leader whose calls go unanswered is left to `elections`, which may want it to hold still.
    async fn renew_lease(&self) -> bool {
        let (mut metrics, lease) = (self.raft.data_metrics(), self.config.lease());
        let renewed = async {
            self.raft.trigger().heartbeat().await.ok()?;
            while self.contact.age(&self.raft) >= lease {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        self.contact.age(&self.raft) < WORD_LASTS && timeout(lease, renewed).await == Ok(Some(()))
    }
}
