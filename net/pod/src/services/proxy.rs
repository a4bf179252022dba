//! Keeps the kernel in sync with a [`Table`]. Applies changes incrementally and does a full resync after a failure.

use std::time::Instant;

use tracing::{debug, info, warn};

use super::batch::Batch;
use super::conntrack::Conntrack;
use super::nft::{Installed, Nft, NftError};
use super::table::Table;

/// Applies the Services table to the kernel.
#[derive(Debug)]
pub struct Proxy {
    /// The desired state. Call [`Proxy::sync`] after changing it.
    pub table: Table,
    nft: Nft,
    /// Whether the kernel is known to match the last batch.
    in_sync: bool,
}

impl Proxy {
    /// Creates a proxy. The kernel is not changed until the first [`Proxy::sync`].
    pub fn new(table: Table, nft: Nft) -> Self {
        Self { table, nft, in_sync: false }
    }

    /// Applies pending changes and returns the number of changed elements.
    ///
    /// # Errors
    /// After an [`NftError`], the next call does a full resync.
    pub async fn sync(&mut self) -> Result<usize, NftError> {
        let started = Instant::now();
        let mut batch = self.table.batch();
        if self.in_sync && batch.is_empty() {
            return Ok(0);
        }

        let changed = if self.in_sync {
            // If nft fails or this future is dropped, the flag stays clear, and the next call does a full resync.
            self.in_sync = false;
            self.nft.apply(&batch).await?;
            batch.len()
        } else {
            let changed = match self.nft.install(&self.table).await? {
                Installed::Created => {
                    info!(services = self.table.services(), "created the Services table");
                    // A flow that began without the table is never translated.
                    batch.withdrawn.extend(self.table.udp_frontends());
                    self.table.everything().1.len()
                }
                Installed::Updated(changed) => changed,
            };

            self.admit_through_docker().await;
            if let Err(error) = crate::pod::disable_route_localnet() {
                warn!(%error, "cannot turn off route_localnet on the pods' links");
            }
            changed
        };
        self.in_sync = true;

        // Flows are deleted after the rules have changed. Otherwise their next packet could choose the old endpoint
        // again.
        delete_stale_flows(&batch).await;

        debug!(changed, "Services applied in {:?}", started.elapsed());
        Ok(changed)
    }

    /// Makes the next [`Proxy::sync`] compare the whole table with the kernel's, which another program may have changed.
    pub fn invalidate(&mut self) {
        self.in_sync = false;
    }

    /// Allows pod traffic in Docker's firewall rules, if the host has them. A failure is only logged.
    pub async fn admit_through_docker(&self) {
        if let Err(error) = self.nft.admit_through_docker(&self.table.node_network().all_pods).await {
            warn!(%error, "cannot allow pod traffic in Docker's firewall rules");
        }
    }

    /// Removes the table, which stops serving all Services.
    ///
    /// # Errors
    /// See [`NftError`].
    pub async fn remove(&mut self) -> Result<(), NftError> {
        self.in_sync = false;
        self.nft.remove().await
    }
}

/// Deletes the conntrack entries of the UDP endpoints that a batch has withdrawn. A failure is only logged.
async fn delete_stale_flows(batch: &Batch) {
    if batch.withdrawn().is_empty() {
        return;
    }

    let withdrawn = batch.withdrawn().to_vec();
    let deleted = tokio::task::spawn_blocking(move || Conntrack::open()?.delete_stale(&withdrawn)).await;
    match deleted.map_err(std::io::Error::other).flatten() {
        Ok(0) => {}
        Ok(flows) => debug!(flows, "deleted the conntrack entries of removed UDP endpoints"),
        Err(error) => warn!(%error, "cannot delete the conntrack entries of removed UDP endpoints"),
    }
}
