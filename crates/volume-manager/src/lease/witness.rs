//! This node as the witness of other nodes' leases: it renews them, or pledges to allow no failover.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use volume::disk::Disk;
use volume_core::VolumeRef;

use super::files::TermsFiles;
use super::messages::{LeaseRef, LeaseRefs, WitnessGrants};

/// The witness's state. Methods that read or write a file block.
pub(crate) struct Witness {
    disk: Disk,
    /// They are not on the volumes' disk, so that one that is mounted late cannot hide them.
    pledges: Mutex<TermsFiles>,
    /// The nodes whose leases this process may have witnessed.
    owners: Mutex<BTreeSet<NodeId>>,
    is_closed: AtomicBool,
    /// Notified when there is a new pledge.
    pub(super) pledged: Notify,
}

impl Witness {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            disk: Disk(data_dir.to_owned()),
            pledges: Mutex::new(TermsFiles { data_dir: data_dir.to_owned(), directory: "pledges" }),
            owners: Mutex::default(),
            is_closed: AtomicBool::new(false),
            pledged: Notify::new(),
        }
    }

    /// Notes a node to notify when this one stops.
    pub(crate) fn note_owner(&self, owner: NodeId) {
        self.owners.lock().insert(owner);
    }

    /// Ends the renewals and the recording of pledges, either of which would undo a pledge. Returns the nodes to notify.
    pub(super) fn close(&self) -> BTreeSet<NodeId> {
        self.is_closed.store(true, Ordering::SeqCst);
        self.owners.lock().clone()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    fn witnesses(&self, handle: &str, held: &LeaseRef) -> bool {
        let witnessed = self.disk.volume(handle).and_then(|dir| dir.witnessed_lease());
        witnessed.is_ok_and(|number| number == Some(held.terms.number))
    }

    /// Renews the leases that this node still witnesses.
    pub(super) fn grant(&self, mut leases: LeaseRefs) -> WitnessGrants {
        leases.retain(|handle, held| !self.is_closed() && self.witnesses(handle, held));
        leases.into_keys().collect()
    }

    /// Pledges durably for the leases that this node still witnesses.
    pub(super) fn pledge(&self, mut leases: LeaseRefs) -> io::Result<WitnessGrants> {
        // The lock keeps `has_pledged` from running between the check and the write.
        let pledges = self.pledges.lock();
        leases.retain(|handle, held| self.witnesses(handle, held));

        for (handle, held) in &leases {
            let volume = VolumeRef { name: held.name.clone(), handle: handle.clone(), ..VolumeRef::default() };
            pledges.save(&volume, held.terms.clone())?;
            self.pledged.notify_one();
        }

        Ok(leases.into_keys().collect())
    }

    pub(crate) fn has_pledged(&self, handle: &str) -> io::Result<bool> {
        self.pledges.lock().contains(handle)
    }

    pub(super) fn pledges(&self) -> io::Result<LeaseRefs> {
        let stored = self.pledges.lock().load()?.into_iter();
        Ok(stored
            .map(|(handle, stored)| (handle, LeaseRef { name: stored.volume.name, terms: stored.terms }))
            .collect())
    }

    /// Removes the pledges that a voter has recorded, except for those that a later one has replaced.
    pub(super) fn release(&self, recorded: &LeaseRefs) -> io::Result<()> {
        let pledges = self.pledges.lock();

        for (handle, stored) in pledges.load()? {
            if recorded.get(&handle).is_some_and(|recorded| recorded.terms == stored.terms) {
                pledges.remove(&handle)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use volume_core::lease::Terms;

    use super::*;

    fn lease(number: u64) -> LeaseRefs {
        [("v".into(), LeaseRef { name: "pv".into(), terms: Terms { number, ..Terms::default() } })].into()
    }

    #[test]
    fn pledges_only_for_a_witnessed_lease() {
        let dir = tempfile::tempdir().unwrap();
        let witness = Witness::new(dir.path());
        let volume = witness.disk.volume("v").unwrap();

        volume.open_replica(1, Some(5), false).unwrap();
        assert!(witness.pledge(lease(4)).unwrap().is_empty());

        volume.close_replica(2).unwrap();
        assert!(witness.pledge(lease(5)).unwrap().is_empty(), "a failover has begun");
        assert!(!witness.has_pledged("v").unwrap());
    }

    #[test]
    fn pledge_outlasts_a_restart_until_it_is_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let witness = Witness::new(dir.path());
        witness.disk.volume("v").unwrap().open_replica(1, Some(5), false).unwrap();

        witness.close();
        assert!(witness.grant(lease(5)).is_empty());
        assert_eq!(witness.pledge(lease(5)).unwrap().len(), 1);

        let witness = Witness::new(dir.path());
        witness.release(&lease(4)).unwrap();
        assert!(witness.has_pledged("v").unwrap());

        witness.release(&witness.pledges().unwrap()).unwrap();
        assert!(!witness.has_pledged("v").unwrap());
    }
}
