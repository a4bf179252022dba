//! Keeps the kernel in sync with a [`Table`]. Applies changes incrementally and does a full resync after a failure.

use std::time::Instant;

use tracing::{debug, info, warn};

use super::batch::{Batch, REMOVE};
use super::skeleton::{self, TABLE, version_chain};
use super::table::Table;
use crate::services::listing::{KernelTable, RuleCounts, declared_chains};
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
            (false, KernelState::Unknown) if matches!(self.nft.listed(TABLE).await, Ok(None)) => 0,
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

    /// Reconciles the kernel's table with the desired state. Recreates it if it is damaged or from another version.
    async fn install(&self) -> Result<usize, NftError> {
        let desired = self.table.everything();
        let mut fixed = declared_chains(&skeleton::text(self.table.node_network()));
        fixed.insert(version_chain(self.table.node_network()), 0);
        let on_demand: RuleCounts = desired.chains.iter().map(|(name, rules)| (name.clone(), rules.len())).collect();

        if let Some(present) = self.nft.listed(TABLE).await?.filter(|present| present.is_intact(&fixed, &on_demand)) {
            match self.apply(&difference(&present, &desired, &fixed)).await {
                // The table is damaged in another way, for example by the loss of a set.
                Err(NftError::Failed(error)) => warn!(%error, "cannot update the network policy table; replacing it"),
                outcome => return outcome,
            }
        }

        self.nft.run(&desired.rebuild_text(self.table.node_network())).await?;
        info!(isolated = self.table.isolated(), "created the network policy table");
        Ok(desired.len())
    }

    /// Makes the next [`Enforcer::sync`] compare the whole table with the kernel's, which another program may have
    /// changed.
    pub fn invalidate(&mut self) {
        self.kernel = KernelState::Unknown;
    }

    /// Removes the table, which ends all enforcement.
    ///
    /// # Errors
    /// See [`NftError`].
    pub async fn remove(nft: &Nft) -> Result<(), NftError> {
        nft.run(REMOVE).await.map(drop)
    }
}

/// Returns the batch that turns `present` into `desired`. The skeleton's sets and its `fixed` chains stay.
fn difference(present: &KernelTable, desired: &Batch, fixed: &RuleCounts) -> Batch {
    let is_dynamic = |name: &&String| ["peers", "ports"].iter().any(|prefix| name.starts_with(prefix));
    let gone_sets = present.sets.iter().filter(is_dynamic).filter(|name| !desired.sets.contains_key(*name));
    let is_unused = |name: &&String| !fixed.contains_key(*name) && !desired.chains.contains_key(*name);

    let mut batch = Batch {
        gone_sets: gone_sets.cloned().collect(),
        gone_chains: present.chains.keys().filter(is_unused).cloned().collect(),
        delete: present.elements.difference(&desired.add).cloned().collect(),
        add: desired.add.difference(&present.elements).cloned().collect(),
        sets: desired.sets.clone(),
        chains: desired.chains.clone(),
    };
    batch.sets.retain(|name, _| !present.sets.contains(name));
    batch.chains.retain(|name, _| !present.chains.contains_key(name));
    batch
}
