//! Keeps the kernel in sync with a [`Table`]. Applies changes incrementally and does a full resync after a failure.

use std::time::Instant;

use tracing::{debug, info, warn};

use super::batch::{Batch, REMOVE};
use super::skeleton::{TABLE, version_chain};
use super::table::Table;
use crate::services::nft::{Nft, NftError};

/// Applies the policy table to the kernel.
#[derive(Debug)]
pub struct Enforcer {
    /// The desired state. Call [`Enforcer::sync`] after changing it.
    pub table: Table,
    nft: Nft,
    kernel: KernelState,
}

/// The known state of the table in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KernelState {
    Unknown,
    NoTable,
    Table,
}

impl Enforcer {
    /// Creates an enforcer. The kernel is not changed until the first [`Enforcer::sync`].
    pub fn new(table: Table, nft: Nft) -> Self {
        Self { table, nft, kernel: KernelState::Unknown }
    }

    /// Applies pending changes and returns their number.
    ///
    /// # Errors
    /// After an [`NftError`], the next call does a full resync.
    pub async fn sync(&mut self) -> Result<usize, NftError> {
        let started = Instant::now();
        let batch = self.table.batch();

        // If nft fails or this future is dropped, the state stays unknown, and the next call does a full resync.
        let kernel_state = std::mem::replace(&mut self.kernel, KernelState::Unknown);
        let changed = match (self.table.is_enabled(), kernel_state) {
            (false, KernelState::NoTable) => 0,
            (false, _) => {
                self.nft.run(REMOVE).await?;
                // Removing the table counts as one change, if it was known to exist.
                usize::from(kernel_state == KernelState::Table)
            }
            (true, KernelState::Table) => self.apply(&batch).await?,
            (true, _) => self.install().await?,
        };

        self.kernel = if self.table.is_enabled() { KernelState::Table } else { KernelState::NoTable };
        if changed > 0 {
            debug!(changed, isolated = self.table.isolated(), "network policies applied in {:?}", started.elapsed());
        }
        Ok(changed)
    }

    async fn apply(&self, batch: &Batch) -> Result<usize, NftError> {
        if !batch.is_empty() {
            self.nft.run(&batch.text()).await?;
        }
        Ok(batch.len())
    }

    /// Reconciles the kernel's table with the desired state. Recreates it if its skeleton version differs.
    async fn install(&self) -> Result<usize, NftError> {
        let desired = self.table.everything();
        let version = version_chain(self.table.node_network());
        let Some(present) = self.nft.listed(TABLE).await?.filter(|present| present.chains.contains(&version)) else {
            self.nft.run(&desired.rebuild_text(self.table.node_network())).await?;
            info!(isolated = self.table.isolated(), "created the network policy table");
            return Ok(desired.len());
        };

        // The skeleton's sets and chains are not in `desired`, and must stay.
        let is_dynamic =
            |name: &&String| ["peers", "ports", "ingress_", "egress_"].iter().any(|prefix| name.starts_with(prefix));
        let gone_sets = present.sets.iter().filter(is_dynamic).filter(|name| !desired.sets.contains_key(*name));
        let gone_chains = present.chains.iter().filter(is_dynamic).filter(|name| !desired.chains.contains_key(*name));

        let batch = Batch {
            gone_sets: gone_sets.cloned().collect(),
            gone_chains: gone_chains.cloned().collect(),
            delete: present.elements.difference(&desired.add).cloned().collect(),
            add: desired.add.difference(&present.elements).cloned().collect(),
            sets: desired.sets.into_iter().filter(|(name, _)| !present.sets.contains(name)).collect(),
            chains: desired.chains.into_iter().filter(|(name, _)| !present.chains.contains(name)).collect(),
        };
        self.apply(&batch).await
    }

    /// Checks that the table still exists, because other software may flush the ruleset. The next [`Enforcer::sync`]
    /// restores it.
    ///
    /// # Errors
    /// See [`NftError`].
    pub async fn verify(&mut self) -> Result<(), NftError> {
        let version = version_chain(self.table.node_network());
        if self.kernel == KernelState::Table && !self.nft.has_chain(TABLE, &version).await? {
            warn!("the network policy table was removed from the kernel; restoring it");
            self.kernel = KernelState::Unknown;
        }
        Ok(())
    }

    /// Removes the table, which ends all enforcement.
    ///
    /// # Errors
    /// See [`NftError`].
    pub async fn remove(nft: &Nft) -> Result<(), NftError> {
        nft.run(REMOVE).await.map(drop)
    }
}
