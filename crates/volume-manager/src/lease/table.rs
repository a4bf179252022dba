//! This node's leases and the pods that they cover. Every change reaches the watchdog before its method returns.
//!
//! Times are values of [`watchdog::now`]. Methods that change a lease or register a pod block.

mod held;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use container_runtime::watchdog::{self, Groups, Watchdog};
use kubelet::volumes::gate::VolumeUser;
use node_base::config::Config;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use volume::disk::Disk;
use volume_core::VolumeRef;
use volume_core::lease::{Lease, Terms, Verdict};

use self::held::HeldLease;
use super::files::TermsFiles;
use super::messages::{LeaseRef, LeaseRefs, Rulings, WitnessGrants};
use super::witness::Witness;

/// The watchdog's group of the pods that a move has killed. No volume's handle starts with a dot.
const EVICTED: &str = ".evicted";

#[derive(Debug, thiserror::Error)]
pub(super) enum LeaseError {
    #[error(
        "volume {0} is fenced: its node could not renew the lease, so another node may have taken over; run `mesh \
         check` on the node"
    )]
    Fenced(String),
    #[error("volume {0} is now on another node")]
    Replaced(String),
    #[error("the pod was stopped to move its volume to another node")]
    Evicted,
    #[error("volume {0} has no lease on this node; run this command on the node that has the volume")]
    NoLease(String),
    #[error("volume {0} is not fenced: its lease is being renewed, so nothing was changed")]
    NotFenced(String),
    #[error("a failover of volume {0} has already begun")]
    FailingOver(String),
    #[error("the node already has other terms, with number {0}")]
    Superseded(u64),
    #[error("the node is stopping")]
    Stopping,
    #[error("cannot list `leases` in the data directory: {0}")]
    Unreadable(io::ErrorKind),
    #[error("cannot update the volume watchdog: {0}")]
    Watchdog(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// This node's leases, and the watchdog that enforces them.
pub struct LeaseTable {
    disk: Disk,
    /// Set if it is unknown which volumes have a lease. No pod with a local volume starts then.
    load_error: Option<io::ErrorKind>,
    /// It is locked before `state`, and separately, so that a slow sync delays no renewal.
    files: Mutex<TermsFiles>,
    state: Mutex<State>,
    /// Notified when there are new terms.
    pub(super) accepted: Notify,
    /// This node's part in the leases of other nodes.
    pub(crate) witness: Witness,
}

/// The maps are keyed by volume handle.
struct State {
    leases: BTreeMap<String, HeldLease>,
    /// The pods' cgroups by UID. Volumes without a lease are included, because they may get one while a pod runs.
    users: BTreeMap<String, BTreeMap<String, PathBuf>>,
    watchdog: Watchdog,
    is_closed: bool,
}

impl State {
    fn has_processes(&self, handle: &str) -> bool {
        self.users.get(handle).is_some_and(|pods| pods.values().any(|cgroup| watchdog::has_processes(cgroup)))
    }

    fn groups(&self) -> Groups {
        let mut groups = Groups::new();
        for (handle, pods) in &self.users {
            groups.entry(handle.clone()).or_default().pods.clone_from(pods);
        }
        for (handle, held) in &self.leases {
            groups.entry(handle.clone()).or_default().deadline = held.lease.deadline;
        }
        if let Some(evicted) = groups.get_mut(EVICTED) {
            evicted.deadline = Some(Duration::ZERO);
        }

        groups
    }
}

impl LeaseTable {
    /// Opens the leases in the node's data directory.
    pub fn of_node(config: &Config) -> Self {
        // A node without real pods may share the default state directory with another node.
        let watchdog = if config.pods && config.machine.is_none() {
            // This path still works after an upgrade has replaced the binary.
            Watchdog::new(&config.state_dir, Some("/proc/self/exe".into()))
        } else {
            Watchdog::new(&config.data_dir, None)
        };

        Self::open(&config.data_dir, watchdog)
    }

    fn open(data_dir: &Path, watchdog: Watchdog) -> Self {
        let files = TermsFiles { data_dir: data_dir.to_owned(), directory: "leases" };
        let loaded = files.load();
        let load_error = loaded.as_ref().err().map(io::Error::kind);
        let groups = watchdog.load();

        let mut leases = BTreeMap::new();
        for (handle, stored) in loaded.unwrap_or_default() {
            let lease = match groups.get(&handle) {
                Some(group) => Lease::new(stored.terms, group.deadline),
                None => Lease::expired(stored.terms),
            };
            leases.insert(handle.clone(), HeldLease::new(VolumeRef { handle, ..stored.volume }, lease));
        }

        let users = groups.into_iter().map(|(handle, group)| (handle, group.pods)).collect();
        Self {
            disk: Disk(data_dir.to_owned()),
            load_error,
            files: Mutex::new(files),
            state: Mutex::new(State { leases, users, watchdog, is_closed: false }),
            accepted: Notify::new(),
            witness: Witness::new(data_dir),
        }
    }

    /// Calls a blocking method from the runtime.
    pub(super) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, LeaseError> + Send + 'static,
    ) -> Result<T, LeaseError> {
        let table = self.clone();
        spawn_blocking(move || work(&table)).await.map_err(io::Error::other)?
    }

    /// Changes the state, and passes the result to the watchdog.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> Result<T, LeaseError>) -> Result<T, LeaseError> {
        if let Some(kind) = self.load_error {
            return Err(LeaseError::Unreadable(kind));
        }

        // The kubelet removes a pod's directory last, when no start can be in flight any more.
        let pods_dir = self.disk.0.join("pods");
        let mut state = self.state.lock();
        state.users.retain(|_, pods| {
            pods.retain(|uid, cgroup| pods_dir.join(uid).exists() || watchdog::has_processes(cgroup));
            !pods.is_empty()
        });

        let result = change(&mut state);
        let groups = state.groups();
        state.watchdog.set(groups).map_err(LeaseError::Watchdog)?;
        result
    }

    /// Applies the leader's terms. `pods` are cgroups by UID, in addition to the registered ones.
    pub(super) fn accept(
        &self,
        volume: &VolumeRef,
        terms: Terms,
        pods: BTreeMap<String, PathBuf>,
        now: Duration,
    ) -> Result<(), LeaseError> {
        // This rejects a handle that is not a plain file name.
        self.disk.volume(&volume.handle)?;
        let files = self.files.lock();

        // The deadline comes first. After a crash, terms without one would look like a reboot, and stop the pods.
        let updated = self.update(|state| {
            if state.is_closed {
                return Err(LeaseError::Stopping);
            }

            let current = state.leases.get(&volume.handle).map(|held| held.lease.clone());
            let lease = Lease::accept(current, terms.clone(), now);
            if lease.terms != terms {
                return Err(LeaseError::Superseded(lease.terms.number));
            }

            state.leases.insert(volume.handle.clone(), HeldLease::new(volume.clone(), lease));
            state.users.entry(volume.handle.clone()).or_default().extend(pods);
            Ok(())
        });

        // The lease needs renewals even if the watchdog failed.
        self.accepted.notify_one();
        updated?;

        Ok(files.save(volume, terms)?)
    }

    /// Registers a pod with the watchdog, and checks the lease and the identity of each of its volumes.
    pub(super) fn admit(&self, user: &VolumeUser, now: Duration) -> Result<(), LeaseError> {
        self.update(|state| {
            for volume in &user.volumes {
                state.users.entry(volume.handle.clone()).or_default().insert(user.uid.clone(), user.cgroup.clone());
            }
            Ok(())
        })?;

        for volume in &user.volumes {
            let lease_check = self.state.lock().leases.get(&volume.handle).map(|held| check(held, now));
            let has_lease = lease_check.transpose()?.is_some();
            self.disk.volume(&volume.handle)?.check_identity(volume.generation, !has_lease)?;
        }

        Ok(())
    }

    /// Returns the cgroups of the pods that are registered for a volume, by UID.
    pub(super) fn users(&self, handle: &str) -> BTreeMap<String, PathBuf> {
        self.state.lock().users.get(handle).cloned().unwrap_or_default()
    }

    /// Has the watchdog kill these pods, whatever their leases allow, until the kubelet has removed them.
    pub(super) fn evict(&self, pods: BTreeMap<String, PathBuf>) -> Result<(), LeaseError> {
        self.update(|state| {
            state.users.entry(EVICTED.to_owned()).or_default().extend(pods);
            Ok(())
        })
    }

    pub(crate) fn is_evicted(&self, uid: &str) -> bool {
        self.state.lock().users.get(EVICTED).is_some_and(|pods| pods.contains_key(uid))
    }

    /// Fails if a pod was evicted, or is registered for a volume whose lease has expired.
    pub(super) fn check_pod(&self, uid: &str, now: Duration) -> Result<(), LeaseError> {
        if self.is_evicted(uid) {
            return Err(LeaseError::Evicted);
        }

        let state = self.state.lock();
        let used = state.users.iter().filter(|(_, pods)| pods.contains_key(uid));
        used.filter_map(|(handle, _)| state.leases.get(handle)).try_for_each(|held| check(held, now))
    }

    pub(super) fn leases(&self) -> LeaseRefs {
        self.select(|_| true)
    }

    /// Returns the leases that rely on a pledge.
    pub(super) fn pledged(&self) -> LeaseRefs {
        self.select(|held| held.lease.is_pledged)
    }

    /// Returns the leases whose pods are running, and stop unless the lease is renewed.
    pub(super) fn expiring(&self, now: Duration) -> LeaseRefs {
        self.select(|held| held.lease.deadline.is_some_and(|deadline| now < deadline))
    }

    fn select(&self, is_wanted: impl Fn(&HeldLease) -> bool) -> LeaseRefs {
        let reference = |held: &HeldLease| LeaseRef { name: held.volume.name.clone(), terms: held.lease.terms.clone() };
        let state = self.state.lock();
        let wanted = state.leases.iter().filter(|(_, held)| is_wanted(held));
        wanted.map(|(handle, held)| (handle.clone(), reference(held))).collect()
    }

    /// Returns the labels of the volumes that may still be this node's, but whose leases have expired.
    pub(super) fn fenced(&self, now: Duration) -> Vec<String> {
        let state = self.state.lock();
        let fenced = state.leases.values().filter(|held| !held.is_replaced && !held.lease.is_valid(now));
        fenced.map(HeldLease::label).collect()
    }

    /// Returns the labels of the volumes whose pods are stopped unless a renewal succeeds soon.
    pub(super) fn running_out(&self, now: Duration) -> Vec<String> {
        self.state.lock().leases.values().filter(|held| held.is_running_out(now)).map(HeldLease::label).collect()
    }

    pub(super) fn is_renewal_due(&self, now: Duration) -> bool {
        let state = self.state.lock();

        // A pod that waits for a replaced volume may mean that the volume has moved back.
        let is_awaited = |held: &HeldLease| held.is_replaced && state.users.contains_key(&held.volume.handle);
        !state.is_closed && state.leases.values().any(|held| held.renew_at <= now || is_awaited(held))
    }

    /// Applies a voter's response to the renewal of `requested`.
    pub(super) fn apply_rulings(
        &self,
        requested: &LeaseRefs,
        sent: Duration,
        rulings: &Rulings,
    ) -> Result<(), LeaseError> {
        let mut ended = Vec::new();
        self.update(|state| {
            // A late grant would bring back the deadline that a suspension has lifted.
            if state.is_closed {
                return Ok(());
            }

            for (handle, request) in requested {
                let Some(ruling) = rulings.get(handle) else { continue };
                let Some(held) = state.leases.get_mut(handle) else { continue };

                let is_needed = held.apply_ruling(request.terms.number, sent, *ruling);
                let is_vacated = held.is_replaced && !state.has_processes(handle) && self.is_directory_gone(handle);
                if !is_needed || is_vacated {
                    state.leases.remove(handle);
                    ended.push(handle);
                }
            }
            Ok(())
        })?;

        for handle in ended {
            let files = self.files.lock();
            let has_new_terms = self.state.lock().leases.contains_key(handle);
            if !has_new_terms {
                files.remove(handle)?;
            }
        }

        Ok(())
    }

    fn is_directory_gone(&self, handle: &str) -> bool {
        matches!(self.disk.volume(handle).and_then(|dir| dir.live().try_exists()), Ok(false))
    }

    /// Applies the witnesses' responses to the renewal of `requested`.
    pub(super) fn apply_grants(
        &self,
        requested: &LeaseRefs,
        sent: Duration,
        grants: &WitnessGrants,
    ) -> Result<(), LeaseError> {
        self.update(|state| {
            for (handle, request) in requested.iter().filter(|(handle, _)| grants.contains(*handle)) {
                if let Some(held) = state.leases.get_mut(handle) {
                    held.apply_grant(request.terms.number, sent);
                }
            }
            Ok(())
        })
    }

    /// Applies the witnesses' responses to the request for pledges for `requested`.
    pub(super) fn apply_pledges(&self, requested: &LeaseRefs, pledges: &WitnessGrants) -> Result<(), LeaseError> {
        self.update(|state| {
            for (handle, request) in requested.iter().filter(|(handle, _)| pledges.contains(*handle)) {
                if let Some(held) = state.leases.get_mut(handle).filter(|held| !held.is_replaced) {
                    held.lease.apply_pledge(request.terms.number);
                }
            }
            Ok(())
        })
    }

    /// Forgets the pods that are gone, and restarts a watchdog that has died.
    pub(super) fn maintain(&self) -> Result<(), LeaseError> {
        self.update(|_| Ok(()))
    }

    /// Removes a lease's deadline on an operator's order, so that its pods may run. Returns the volume's label.
    pub(super) fn unfence(&self, namespace: &str, name: &str, now: Duration) -> Result<String, LeaseError> {
        self.update(|state| {
            // An earlier claim of the same name may have left a lease behind.
            let named = state.leases.values_mut().filter(|held| held.is_named(namespace, name));
            let newest = named.max_by_key(|held| held.lease.terms.number);
            let held = newest.ok_or_else(|| LeaseError::NoLease(format!("{namespace}/{name}")))?;
            if held.is_replaced {
                return Err(LeaseError::Replaced(held.label()));
            }

            // If the node lost its quorum before the next renewal, nothing would stop the pods.
            let is_renewed = held.lease.deadline.is_some_and(|deadline| now < deadline) && !held.is_running_out(now);
            if is_renewed {
                return Err(LeaseError::NotFenced(held.label()));
            }

            held.lease.lift();
            Ok(held.label())
        })
    }

    /// Stops renewing leases and accepting terms. Returns the leases to suspend.
    pub(super) fn close(&self) -> LeaseRefs {
        self.state.lock().is_closed = true;
        self.leases()
    }

    /// Applies a voter's response to the request to suspend failover while this node is stopped. Removes the deadline
    /// of each lease that can no longer fail over, and expires those whose volume has moved. Fails if a failover has
    /// already begun.
    pub(super) fn apply_suspension(&self, rulings: &Rulings) -> Result<(), LeaseError> {
        self.update(|state| {
            let mut result = Ok(());
            for (handle, ruling) in rulings {
                let Some(held) = state.leases.get_mut(handle) else { continue };
                match ruling.verdict {
                    Verdict::Granted | Verdict::Unneeded => held.lease.lift(),
                    Verdict::Denied => result = Err(LeaseError::FailingOver(held.label())),
                    Verdict::Replaced => {
                        held.is_replaced = true;
                        held.lease = Lease::expired(held.lease.terms.clone());
                    }
                }
            }
            result
        })
    }
}

fn check(held: &HeldLease, now: Duration) -> Result<(), LeaseError> {
    if held.is_replaced {
        return Err(LeaseError::Replaced(held.label()));
    }
    if !held.lease.is_valid(now) {
        return Err(LeaseError::Fenced(held.label()));
    }

    Ok(())
}
