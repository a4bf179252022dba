//! Gives the kubelet this node's decisions about built-in local volumes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use container_runtime::watchdog;
use futures::future::BoxFuture;
use kubelet::volumes::gate::{VolumeGate, VolumeUser};
use tokio::time::sleep;
use tracing::warn;
use volume_core::lease::{Terms, Verdict};

use super::messages::Purpose;
use super::{LeaseClient, LeaseTable};

/// How often a node that is shutting down checks whether its volumes have moved.
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Tells the kubelet whether a pod may use a built-in local volume.
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Gate {
    pub table: Arc<LeaseTable>,
    pub client: LeaseClient,
}

impl VolumeGate for Gate {
    fn admit(&self, user: &VolumeUser) -> io::Result<()> {
        self.table.admit(user, watchdog::now()).map_err(io::Error::other)
    }

    fn fence(&self, uid: &str) -> Option<String> {
        self.table.check_pod(uid, watchdog::now()).err().map(|error| error.to_string())
    }

    fn wait_for_handover(&self, staying: BTreeSet<String>) -> BoxFuture<'_, ()> {
        let mut leases = self.table.leases();
        leases.retain(|handle, held| moves_on_shutdown(&held.terms, self.table.users(handle).keys(), &staying));

        Box::pin(async move {
            while !leases.is_empty() {
                sleep(HANDOVER_POLL_INTERVAL).await;
                let rulings = match self.client.call_voters(Purpose::Renew, &leases).await {
                    Ok(rulings) => rulings,
                    Err(error) => return warn!(%error, "shutting down without moving this node's volumes"),
                };

                for (handle, ruling) in rulings {
                    if matches!(ruling.verdict, Verdict::Replaced | Verdict::Unneeded) {
                        leases.remove(&handle);
                    }
                }
            }
        })
    }
}

/// Returns whether a shutdown moves a volume. `users` are the UIDs of its pods, and a volume never leaves one behind.
fn moves_on_shutdown<'a>(
    terms: &Terms,
    mut users: impl Iterator<Item = &'a String>,
    staying: &BTreeSet<String>,
) -> bool {
    // Only a volume with a witness has a replica, which makes its move short enough.
    terms.witness.is_some() && !users.any(|uid| staying.contains(uid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_waits_only_for_volumes_that_can_move() {
        let users = ["web".to_owned(), "bare".to_owned()];

        for (witness, staying, expected) in
            [(Some("w"), "other", true), (Some("w"), "bare", false), (None, "other", false)]
        {
            let terms = Terms { witness: witness.map(str::to_owned), ..Terms::default() };
            assert_eq!(moves_on_shutdown(&terms, users.iter(), &[staying.to_owned()].into()), expected);
        }
    }
}
