//! Decides which pod may have which address (ADR 137). Does no I/O.
//!
//! An address is *leased* to a pod until that pod has ended. It is then *quarantined* until every member has been asked
//! whether it still refers to the pod. A member that does, or that does not respond, is *fenced* from the address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use net_cluster::NodeId;
use serde::{Deserialize, Serialize};

use super::PodNetworkError;
use super::addresses::Pool;

/// Addresses by pod UID.
pub type PodAddresses = BTreeMap<String, Vec<IpAddr>>;

/// For each member, the local addresses that it must not exchange packets with.
pub type Fences = BTreeMap<NodeId, BTreeSet<IpAddr>>;

/// The state of a node's pod addresses. **Stored format**: see [`super::ledger_file`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The most recently allocated address of each CIDR.
    latest: BTreeMap<IpNet, IpAddr>,
    leases: PodAddresses,
    pub(super) quarantined: BTreeSet<IpAddr>,
    pub(super) fences: Fences,
}

impl Ledger {
    /// Returns the ledger of a node that has run pods before.
    ///
    /// `attached` is what the kernel has, and `reported` what the pods' statuses say. If they contradict the stored
    /// ledger, an earlier release has allocated addresses since it was written.
    pub(super) fn recover(
        stored: Option<Self>,
        pools: &[Pool],
        attached: &PodAddresses,
        reported: &PodAddresses,
        seed: u32,
    ) -> Self {
        let claims = undisputed_claims(pools, attached, reported);
        let mut ledger = match stored {
            Some(stored) if stored.confirms(&claims) => return stored,
            stored => Self { leases: claims, ..stored.unwrap_or_default() },
        };

        // Any other address may have belonged to a pod that a member still refers to.
        let leased = ledger.leased();
        ledger.quarantined.clear();
        for pool in pools {
            if pool.is_inexhaustible() {
                ledger.latest.insert(pool.range(), pool.distant_address(seed));
            } else {
                ledger.quarantined.extend(pool.after(None).filter(|address| !leased.contains(address)));
            }
        }

        ledger
    }

    /// Returns whether every claimed address is leased to the pod that claims it.
    fn confirms(&self, claims: &PodAddresses) -> bool {
        claims.iter().all(|(uid, claimed)| claimed.iter().all(|address| self.lease_of(uid).contains(address)))
    }

    pub(super) fn lease_of(&self, uid: &str) -> &[IpAddr] {
        self.leases.get(uid).map(Vec::as_slice).unwrap_or_default()
    }

    fn leased(&self) -> BTreeSet<IpAddr> {
        self.leases.values().flatten().copied().collect()
    }

    /// Returns a pod's address in each pool, and allocates those that it lacks.
    pub(super) fn lease(&mut self, pools: &[Pool], uid: &str) -> Result<Vec<IpAddr>, PodNetworkError> {
        let mut addresses = Vec::new();
        for pool in pools {
            let existing = self.lease_of(uid).iter().copied().find(|address| pool.contains(*address));
            addresses.push(existing.map_or_else(|| self.choose(*pool), Ok)?);
        }

        let lease = self.leases.entry(uid.to_owned()).or_default();
        for (pool, address) in pools.iter().zip(&addresses) {
            if !lease.contains(address) {
                lease.push(*address);
                self.latest.insert(pool.range(), *address);
            }
        }

        Ok(addresses)
    }

    /// Chooses a free address, if possible one that every member may use.
    fn choose(&self, pool: Pool) -> Result<IpAddr, PodNetworkError> {
        let is_fenced = |address: &IpAddr| self.fences.values().any(|fenced| fenced.contains(address));
        let unfenced = self.free(pool).find(|address| !is_fenced(address));

        unfenced.or_else(|| self.free(pool).next()).ok_or_else(|| match self.quarantined_in(pool) {
            0 => PodNetworkError::Exhausted { range: pool.range() },
            _ => PodNetworkError::Quarantined { range: pool.range() },
        })
    }

    /// Lists the free addresses round-robin, because clients' DNS caches may hold a recent one.
    fn free(&self, pool: Pool) -> impl Iterator<Item = IpAddr> {
        let leased = self.leased();
        let candidates = pool.after(self.latest.get(&pool.range()).copied());

        candidates.filter(move |address| !leased.contains(address) && !self.quarantined.contains(address))
    }

    fn quarantined_in(&self, pool: Pool) -> usize {
        self.quarantined.iter().filter(|address| pool.contains(**address)).count()
    }

    /// Ends the leases of the pods for which `has_ended` is true.
    pub(super) fn release(&mut self, pools: &[Pool], has_ended: impl Fn(&str) -> bool) {
        let can_recur = |address: &IpAddr| pools.iter().any(|pool| pool.contains(*address) && !pool.is_inexhaustible());

        self.leases.retain(|uid, addresses| {
            if !has_ended(uid) {
                return true;
            }

            self.quarantined.extend(addresses.iter().copied().filter(can_recur));
            false
        });
    }

    /// Returns whether at least half of a pool's unleased addresses are quarantined.
    pub(super) fn is_running_low(&self, pools: &[Pool]) -> bool {
        pools.iter().any(|pool| {
            let quarantined = self.quarantined_in(*pool);
            // There are at most as many free addresses as quarantined ones.
            quarantined > 0 && self.free(*pool).nth(quarantined).is_none()
        })
    }
}

/// Merges the kernel's and the reported addresses. A reported address that two pods claim goes to neither.
fn undisputed_claims(pools: &[Pool], attached: &PodAddresses, reported: &PodAddresses) -> PodAddresses {
    let mut claims = attached.clone();

    for (uid, addresses) in reported.iter().filter(|(uid, _)| !attached.contains_key(*uid)) {
        let is_undisputed = |address: &IpAddr| {
            let mut rivals = attached.iter().chain(reported).filter(|(rival, _)| *rival != uid);
            pools.iter().any(|pool| pool.contains(*address)) && !rivals.any(|(_, claimed)| claimed.contains(address))
        };
        claims.insert(uid.clone(), addresses.iter().copied().filter(is_undisputed).collect());
    }

    claims
}

#[cfg(test)]
mod tests;
