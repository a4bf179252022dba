//! IP address management for pods: shares the ledger between threads, and syncs a lease to disk before it is used.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::warn;

use super::addresses::Pool;
use super::ledger::{Fences, Ledger, PodAddresses};
use super::references::Survey;
use super::{PodNetworkError, ledger_file};

/// The file that release 0.2.0 keeps in the state directory. Only the uninstaller needs it.
pub const OLD_FILE: &str = "pod-network.json";

/// What a node knows about its pods' addresses from before this process.
#[derive(Clone, Debug)]
pub struct AddressHistory {
    /// The directory of the ledger.
    pub dir: PathBuf,
    /// The addresses in the last known pod statuses, or `None` if the node is new.
    pub reported: Option<PodAddresses>,
}

/// The addresses of this node's pods.
#[derive(Debug)]
pub struct Ipam {
    dir: PathBuf,
    state: Mutex<State>,
    /// The ledger on disk. Its lock orders the writes, so that pods that start together share one.
    saved: Mutex<Option<Ledger>>,
    running_low: Notify,
}

#[derive(Debug)]
struct State {
    pools: Vec<Pool>,
    ledger: Ledger,
    attached: PodAddresses,
    /// The pods that would start after a reboot, once they are known.
    active: Option<BTreeSet<String>>,
    /// The pods whose lease is not yet on disk.
    unsaved: BTreeSet<String>,
}

/// Returns the fences in the ledger in `dir`, for a data plane that starts before the control process.
///
/// # Errors
/// Fails if the file is damaged or unreadable.
pub fn saved_fences(dir: &Path) -> io::Result<Fences> {
    Ok(ledger_file::read(dir)?.unwrap_or_default().fences)
}

impl Ipam {
    /// Loads the ledger, or rebuilds it. `attached` are the pods that the kernel has. Blocking.
    pub(super) fn load(history: AddressHistory, ranges: &[IpNet], attached: PodAddresses) -> Self {
        let pools: Vec<Pool> = ranges.iter().copied().map(Pool::new).collect();

        let stored = ledger_file::read(&history.dir);
        let is_new_node = matches!(stored, Ok(None)) && history.reported.is_none() && attached.is_empty();
        let stored = stored.unwrap_or_else(|error| {
            warn!(%error, file = ledger_file::FILE, "cannot read the pods' addresses; taking them from their statuses");
            None
        });

        let ledger = if is_new_node {
            Ledger::default()
        } else {
            Ledger::recover(stored.clone(), &pools, &attached, &history.reported.unwrap_or_default(), rand::random())
        };

        let state = State { pools, ledger, attached, active: None, unsaved: BTreeSet::new() };
        let ipam = Self { dir: history.dir, state: state.into(), saved: stored.into(), running_low: Notify::new() };

        // A full disk must not stop the existing pods. Their leases would be rebuilt in the same way.
        if let Err(error) = ipam.save() {
            warn!(%error, "cannot save the pods' addresses");
        }
        ipam
    }

    /// Adds the CIDRs that are not yet known.
    pub(super) fn add_ranges(&self, ranges: &[IpNet]) {
        let pools = &mut self.state.lock().pools;
        for pool in ranges.iter().copied().map(Pool::new) {
            if !pools.contains(&pool) {
                pools.push(pool);
            }
        }
    }

    /// Returns this node's pod CIDRs.
    pub fn ranges(&self) -> Vec<IpNet> {
        self.state.lock().pools.iter().map(|pool| pool.range()).collect()
    }

    /// Returns the pods that have a network.
    pub fn attached(&self) -> PodAddresses {
        self.state.lock().attached.clone()
    }

    /// Marks a pod as attached, and returns its addresses once they are on disk. Blocking.
    pub(super) fn attach(&self, uid: &str) -> Result<Vec<IpAddr>, PodNetworkError> {
        let addresses = self.change(|state| state.attach(uid))?;

        if self.state.lock().unsaved.contains(uid) {
            let saved = self.save().inspect_err(|_| drop(self.state.lock().attached.remove(uid)));
            saved.map_err(PodNetworkError::io("save a pod's addresses"))?;
            self.state.lock().unsaved.remove(uid);
        }

        Ok(addresses)
    }

    /// Marks a pod as detached. Returns whether it was attached.
    pub(super) fn detach(&self, uid: &str) -> bool {
        self.change(|state| {
            let was_attached = state.attached.remove(uid).is_some();
            state.release_ended();
            was_attached
        })
    }

    /// Sets the pods that would start after a reboot. The leases of all others end once they are detached.
    pub fn set_active_pods(&self, uids: BTreeSet<String>) {
        self.change(|state| {
            state.active = Some(uids);
            state.release_ended();
        });
    }

    /// Returns the quarantined addresses if a pool is running low, and otherwise none. A [`Survey`] can free them.
    pub fn due_for_survey(&self) -> BTreeSet<IpAddr> {
        let State { ledger, pools, .. } = &*self.state.lock();

        if ledger.is_running_low(pools) { ledger.quarantined.clone() } else { BTreeSet::new() }
    }

    /// Waits until pods have changed while addresses are due for a survey.
    pub async fn running_low(&self) {
        self.running_low.notified().await;
    }

    /// Returns the current fences.
    pub fn fences(&self) -> Fences {
        self.state.lock().ledger.fences.clone()
    }

    /// Applies a survey whose fences the data plane already enforces.
    pub fn conclude(&self, survey: Survey<'_>) {
        survey.apply(&mut self.state.lock().ledger);
    }

    /// Changes the state under its lock, and wakes [`Self::running_low`] if a pool is then running low.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let outcome = change(&mut state);

        if state.ledger.is_running_low(&state.pools) {
            self.running_low.notify_one();
        }
        outcome
    }

    /// Writes the ledger if it has changed. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn save(&self) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let ledger = self.state.lock().ledger.clone();

        if saved.as_ref() != Some(&ledger) {
            ledger_file::write(&self.dir, ledger.clone())?;
            *saved = Some(ledger);
        }
        Ok(())
    }

    pub(super) fn remove_file(&self) -> io::Result<()> {
        match fs::remove_file(self.dir.join(ledger_file::FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl State {
    /// Leases addresses to a pod and marks it as attached. A new or extended lease is marked as unsaved.
    fn attach(&mut self, uid: &str) -> Result<Vec<IpAddr>, PodNetworkError> {
        if let Some(addresses) = self.attached.get(uid) {
            return Ok(addresses.clone());
        }

        let leased_before = self.ledger.lease_of(uid).len();
        let addresses = self.ledger.lease(&self.pools, uid)?;
        if self.ledger.lease_of(uid).len() > leased_before {
            self.unsaved.insert(uid.to_owned());
        }

        self.attached.insert(uid.to_owned(), addresses.clone());
        Ok(addresses)
    }

    /// Ends the leases of the pods that are neither active nor attached. This need not be saved: if it is lost, it is
    /// repeated.
    fn release_ended(&mut self) {
        let Some(active) = &self.active else { return };
        let has_ended = |uid: &str| !active.contains(uid) && !self.attached.contains_key(uid);

        self.ledger.release(&self.pools, has_ended);
        self.unsaved.retain(|uid| !has_ended(uid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(dir: &Path, reported: Option<PodAddresses>) -> Ipam {
        let history = AddressHistory { dir: dir.to_owned(), reported };
        Ipam::load(history, &["10.42.1.0/29".parse().unwrap()], PodAddresses::new())
    }

    #[test]
    fn lease_ends_only_when_its_pod_is_inactive_and_detached() {
        let dir = tempfile::tempdir().unwrap();
        let ipam = boot(dir.path(), None);
        let addresses = ipam.attach("a").unwrap();

        ipam.set_active_pods(BTreeSet::new());
        ipam.set_active_pods(BTreeSet::from(["a".to_owned()]));
        ipam.detach("a");
        assert_eq!(ipam.attach("a").unwrap(), addresses);

        ipam.set_active_pods(BTreeSet::new());
        ipam.detach("a");
        assert!(ipam.state.lock().ledger.quarantined.contains(&addresses[0]));
    }

    #[test]
    fn damaged_file_restores_reported_pods_and_holds_back_others() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(ledger_file::FILE), "").unwrap();
        let addresses = vec![IpAddr::from([10, 42, 1, 5])];

        let ipam = boot(dir.path(), Some(PodAddresses::from([("old".to_owned(), addresses.clone())])));

        assert!(matches!(ipam.attach("new"), Err(PodNetworkError::Quarantined { .. })));
        assert_eq!(ipam.attach("old").unwrap(), addresses);
        assert_eq!(ipam.due_for_survey().len(), 4);
    }

    #[test]
    fn unwritable_disk_stops_only_new_pods() {
        let dir = tempfile::tempdir().unwrap();
        let addresses = boot(dir.path(), None).attach("old").unwrap();
        fs::create_dir(dir.path().join("pod-addresses.new")).unwrap();

        let ipam = boot(dir.path(), None);
        for _ in 0..2 {
            assert!(matches!(ipam.attach("new"), Err(PodNetworkError::Io { .. })));
        }
        assert_eq!(ipam.attach("old").unwrap(), addresses);
    }
}
