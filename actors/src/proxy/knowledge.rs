//! State shared by the parts of the data plane: objects from the control process, observed peer reachability and
//! current errors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use net_cluster::NodeId;
use net_pod::dataplane::wire::{ObjectRef, PeerFacts};
use net_pod::dataplane::{Kept, NodeFacts, ObjectKind, Status};
use net_pod::overlay::PathState;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The parts that consume object changes, each at its own pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Follower {
    Services,
    Dns,
    Policies,
    Ingress,
}

impl Follower {
    const ALL: [Self; 4] = [Self::Services, Self::Dns, Self::Policies, Self::Ingress];

    /// Returns whether this part consumes objects of `kind`.
    fn follows(self, kind: ObjectKind) -> bool {
        let (is_policy, is_route) = (ObjectKind::POLICIES.contains(&kind), ObjectKind::ROUTES.contains(&kind));
        match self {
            Self::Policies => is_policy,
            Self::Ingress => !is_policy,
            Self::Services | Self::Dns => !is_policy && !is_route,
        }
    }
}

/// A running control process syncs a new data plane well within this time.
const FEEDER_COMES: Duration = Duration::from_secs(5);

/// Objects that changed since each follower last read them.
type Changed = [BTreeSet<ObjectRef>; 4];

/// The shared state of the data plane. Locks are held only briefly.
#[derive(Debug)]
pub(crate) struct Knowledge {
    kept: Mutex<Kept>,
    changed: Mutex<Changed>,
    /// Incremented with every change to the persisted state.
    pub(crate) version: watch::Sender<u64>,
    /// Whether the object set is complete: loaded from disk or fully synced once.
    pub(crate) synced: watch::Sender<bool>,
    /// Whether the policy objects are complete. Persisted ones are, if they include the marker that policies exist.
    pub(crate) policies_synced: watch::Sender<bool>,
    /// State of the overlay path to each peer.
    pub(crate) paths: watch::Sender<BTreeMap<NodeId, PathState>>,
    /// Peers whose endpoints must not be used.
    pub(crate) withdrawn: watch::Sender<BTreeSet<NodeId>>,
    /// The DNS server's port, if port 53 is in use.
    pub(crate) dns_port: watch::Sender<Option<u16>>,
    /// Whether this process received a full sync, rather than only loading state from disk.
    told: AtomicBool,
    /// Number of connected control processes. It exceeds one only briefly.
    feeders: AtomicUsize,
    /// Number of Services and of set elements programmed in the kernel.
    pub(crate) served: Mutex<(usize, usize)>,
    /// Ingress ports that could not be bound, with the reason.
    pub(crate) ports: watch::Sender<Vec<(u16, String)>>,
    troubles: Mutex<BTreeMap<&'static str, String>>,
    started: Instant,
}

impl Knowledge {
    /// Creates the state, starting from the persisted state if there is any.
    pub(crate) fn new(kept: Option<Kept>) -> Self {
        let synced = kept.is_some();
        let kept = kept.unwrap_or_default();
        let of = |follower: Follower| kept.objects.keys().filter(move |object| follower.follows(object.kind)).cloned();
        Self {
            changed: Mutex::new(Follower::ALL.map(|follower| of(follower).collect())),
            policies_synced: watch::Sender::new(of(Follower::Policies).next().is_some()),
            kept: Mutex::new(kept),
            version: watch::Sender::new(0),
            synced: watch::Sender::new(synced),
            paths: watch::Sender::default(),
            withdrawn: watch::Sender::default(),
            dns_port: watch::Sender::default(),
            told: AtomicBool::new(false),
            feeders: AtomicUsize::new(0),
            served: Mutex::default(),
            ports: watch::Sender::default(),
            troubles: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Returns this node's description, once it is known.
    pub(crate) fn node(&self) -> Option<NodeFacts> {
        self.kept.lock().node.clone()
    }

    /// Returns the other members.
    pub(crate) fn peers(&self) -> Vec<PeerFacts> {
        self.kept.lock().peers.clone()
    }

    /// Returns a copy of the state to persist.
    pub(crate) fn kept(&self) -> Kept {
        self.kept.lock().clone()
    }

    /// Sets this node's description.
    pub(crate) fn set_node(&self, node: NodeFacts) {
        self.change(|kept| replace(&mut kept.node, Some(node)));
    }

    /// Replaces all peers.
    pub(crate) fn set_peers(&self, peers: Vec<PeerFacts>) {
        self.change(|kept| replace(&mut kept.peers, peers));
    }

    /// Adds or updates the given peers.
    pub(crate) fn amend_peers(&self, changed: Vec<PeerFacts>) {
        self.change(|kept| {
            let all: BTreeMap<_, _> = kept.peers.iter().cloned().chain(changed).map(|peer| (peer.id, peer)).collect();
            replace(&mut kept.peers, all.into_values().collect())
        });
    }

    /// Stores an object, or deletes it if `json` is `None`.
    pub(crate) fn set_object(&self, object: ObjectRef, json: Option<Vec<u8>>) {
        self.change(|kept| {
            let before = match json {
                Some(json) if kept.objects.get(&object) == Some(&json) => return false,
                Some(json) => kept.objects.insert(object.clone(), json),
                None => match kept.objects.remove(&object) {
                    None => return false,
                    gone => gone,
                },
            };
            drop(before);
            let mut changed = self.changed.lock();
            for follower in Follower::ALL.into_iter().filter(|follower| follower.follows(object.kind)) {
                changed[follower as usize].insert(object.clone());
            }
            true
        });
    }

    /// Returns the current objects of one kind in a namespace.
    pub(crate) fn objects(&self, kind: ObjectKind, namespace: &str) -> Vec<(ObjectRef, Vec<u8>)> {
        let first = ObjectRef { kind, namespace: namespace.to_owned(), name: String::new() };
        let kept = self.kept.lock();
        let all = kept.objects.range(first..).take_while(|(one, _)| one.kind == kind && one.namespace == namespace);
        all.map(|(one, json)| (one.clone(), json.clone())).collect()
    }

    /// Completes a full sync of `kinds`: deletes their objects that are not in `named`, and marks the kinds as synced.
    pub(crate) fn retain(&self, kinds: &[ObjectKind], named: &BTreeSet<ObjectRef>) {
        let is_gone = |object: &&ObjectRef| kinds.contains(&object.kind) && !named.contains(object);
        let gone: Vec<_> = self.kept.lock().objects.keys().filter(is_gone).cloned().collect();
        gone.into_iter().for_each(|object| self.set_object(object, None));
        if kinds.contains(&ObjectKind::Service) {
            self.told.store(true, Ordering::Relaxed);
        }
        for (synced, all) in [(&self.synced, &ObjectKind::SERVED[..]), (&self.policies_synced, &ObjectKind::POLICIES)] {
            if all.iter().all(|kind| kinds.contains(kind)) {
                synced.send_replace(true);
            }
        }
    }

    /// Returns whether the state is as fresh as it can be: a control process has synced it, or the wait for one has
    /// timed out.
    pub(crate) fn is_fresh(&self) -> bool {
        self.told.load(Ordering::Relaxed) || self.started.elapsed() >= FEEDER_COMES
    }

    fn change(&self, change: impl FnOnce(&mut Kept) -> bool) {
        let changed = change(&mut self.kept.lock());
        if changed {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Returns the current value of each object that changed since the follower's last call.
    pub(crate) fn take_changed(&self, follower: Follower) -> Vec<(ObjectRef, Option<Vec<u8>>)> {
        // Take the locks in the same order as `change`.
        let kept = self.kept.lock();
        let changed = std::mem::take(&mut self.changed.lock()[follower as usize]);
        changed.into_iter().map(|object| (object.clone(), kept.objects.get(&object).cloned())).collect()
    }

    /// Marks all objects as changed for a follower that restarts.
    pub(crate) fn all_changed(&self, follower: Follower) {
        let kept = self.kept.lock();
        let objects = kept.objects.keys().filter(|object| follower.follows(object.kind));
        self.changed.lock()[follower as usize].extend(objects.cloned());
    }

    /// Sets or clears the current error of one part.
    pub(crate) fn trouble(&self, part: &'static str, words: Option<String>) {
        let mut troubles = self.troubles.lock();
        match words {
            Some(words) => drop(troubles.insert(part, words)),
            None => drop(troubles.remove(part)),
        }
    }

    /// Counts a connected control process until the guard is dropped.
    pub(crate) fn feeding(&self) -> Feeding<'_> {
        self.feeders.fetch_add(1, Ordering::Relaxed);
        Feeding(self)
    }

    /// Returns a status summary for display.
    pub(crate) fn status(&self) -> Status {
        let paths = self.paths.borrow().clone();
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let (services, elements) = *self.served.lock();
        Status {
            pid: std::process::id(),
            uptime_seconds: self.started.elapsed().as_secs(),
            fed: self.feeders.load(Ordering::Relaxed) > 0,
            peers: count(self.kept.lock().peers.len()),
            peers_reached: count(paths.values().filter(|state| **state == PathState::Alive).count()),
            services: count(services),
            elements: count(elements),
            troubles: self.troubles.lock().iter().map(|(part, words)| format!("{part}: {words}")).collect(),
        }
    }
}

/// Guard returned by [`DataPlaneState::feeding`].
pub(crate) struct Feeding<'a>(&'a Knowledge);

impl Drop for Feeding<'_> {
    fn drop(&mut self) {
        self.0.feeders.fetch_sub(1, Ordering::Relaxed);
    }
}

fn replace<T: PartialEq>(old: &mut T, new: T) -> bool {
    let changed = *old != new;
    *old = new;
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str) -> ObjectRef {
        ObjectRef { kind: ObjectKind::Service, namespace: "default".into(), name: name.into() }
    }

    #[test]
    fn ignores_unchanged_objects_and_deletes_unlisted_ones() {
        let knowledge = Knowledge::new(None);
        let version = knowledge.version.subscribe();
        knowledge.set_object(object("a"), Some(b"1".to_vec()));
        knowledge.set_object(object("b"), Some(b"1".to_vec()));
        knowledge.set_object(object("a"), Some(b"1".to_vec()));
        knowledge.set_object(object("c"), None);
        assert_eq!(*version.borrow(), 2);
        assert_eq!(knowledge.take_changed(Follower::Dns).len(), 2);
        assert!(!*knowledge.synced.borrow());
        knowledge.retain(&ObjectKind::SERVED, &BTreeSet::from([object("b")]));
        assert!(*knowledge.synced.borrow());
        assert_eq!(knowledge.take_changed(Follower::Dns), [(object("a"), None)]);
        knowledge.all_changed(Follower::Dns);
        assert_eq!(knowledge.take_changed(Follower::Dns), [(object("b"), Some(b"1".to_vec()))]);
    }

    #[test]
    fn persisted_state_starts_synced_and_changed() {
        let objects = BTreeMap::from([(object("a"), b"1".to_vec())]);
        let knowledge = Knowledge::new(Some(Kept { objects, ..Kept::default() }));
        assert!(*knowledge.synced.borrow());
        assert_eq!(knowledge.take_changed(Follower::Dns).len(), 1);
    }
}
