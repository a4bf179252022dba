//! Keeps the kernel equal to a [`Table`]: carries its changes out, and starts over where one fails. Main type: [`Enforcer`].

use std::time::Instant;

use tracing::{debug, info, warn};

use super::batch::{Batch, REMOVE};
use super::skeleton::{TABLE, version_chain};
use super::table::Table;
use crate::services::nft::{Nft, NftError};

/// See the file's head.
#[derive(Debug)]
pub struct Enforcer {
    /// What is wanted. Change it, then call [`Enforcer::sync`].
    pub table: Table,
    nft: Nft,
    kernel: Kernel,
}

/// What the kernel is known to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kernel {
    Unknown,
    NoTable,
    Table,
}

impl Enforcer {
    /// Nothing is touched before the first [`Enforcer::sync`].
    pub fn new(table: Table, nft: Nft) -> Self {
        Self { table, nft, kernel: Kernel::Unknown }
    }

    /// Puts what changed in force; returns how much that was.
    ///
    /// # Errors
    /// [`NftError`]; the next call compares all and tries again.
    pub async fn sync(&mut self) -> Result<usize, NftError> {
        let started = Instant::now();
        let batch = self.table.batch();
        let before = std::mem::replace(&mut self.kernel, Kernel::Unknown);
        let changed = match (self.table.is_wanted(), before) {
            (false, Kernel::NoTable) => 0,
            (false, _) => {
                self.nft.run(REMOVE).await?;
                usize::from(before == Kernel::Table)
            }
            (true, Kernel::Table) => self.apply(&batch).await?,
            (true, _) => self.install().await?,
        };
        self.kernel = if self.table.is_wanted() { Kernel::Table } else { Kernel::NoTable };
        if changed > 0 {
            debug!(changed, isolated = self.table.isolated(), "policies in force after {:?}", started.elapsed());
        }
        Ok(changed)
    }

    async fn apply(&self, batch: &Batch) -> Result<usize, NftError> {
        if !batch.is_empty() {
            self.nft.run(&batch.text()).await?;
        }
        Ok(batch.len())
    }

    /// Compares the kernel's table with what is wanted, and makes it anew where it is not ours.
    async fn install(&self) -> Result<usize, NftError> {
        let wanted = self.table.everything();
        let version = version_chain(self.table.facts());
        let Some(present) = self.nft.listed(TABLE).await?.filter(|present| present.chains.contains(&version)) else {
            self.nft.run(&wanted.rebuild_text(self.table.facts())).await?;
            info!(isolated = self.table.isolated(), "made the table of network policies");
            return Ok(wanted.len());
        };
        let ours = |name: &&String| ["peers", "ports", "ingress_", "egress_"].iter().any(|own| name.starts_with(own));
        let gone_sets = present.sets.iter().filter(ours).filter(|name| !wanted.sets.contains_key(*name));
        let gone_chains = present.chains.iter().filter(ours).filter(|name| !wanted.chains.contains_key(*name));
        let batch = Batch {
            gone_sets: gone_sets.cloned().collect(),
            gone_chains: gone_chains.cloned().collect(),
            delete: present.elements.difference(&wanted.add).cloned().collect(),
            add: wanted.add.difference(&present.elements).cloned().collect(),
            sets: wanted.sets.into_iter().filter(|(name, _)| !present.sets.contains(name)).collect(),
            chains: wanted.chains.into_iter().filter(|(name, _)| !present.chains.contains(name)).collect(),
        };
        self.apply(&batch).await
    }

    /// Looks whether the table is still in the kernel: others may have flushed all rules. The next [`Enforcer::sync`] puts it back.
    ///
    /// # Errors
    /// [`NftError`].
    pub async fn look(&mut self) -> Result<(), NftError> {
        let version = version_chain(self.table.facts());
        if self.kernel == Kernel::Table && !self.nft.has_chain(TABLE, &version).await? {
            warn!("the table of network policies was taken out of the kernel and is put back");
            self.kernel = Kernel::Unknown;
        }
        Ok(())
    }

    /// Enforces nothing any more.
    ///
    /// # Errors
    /// [`NftError`].
    pub async fn remove(nft: &Nft) -> Result<(), NftError> {
        nft.run(REMOVE).await.map(drop)
    }
}
