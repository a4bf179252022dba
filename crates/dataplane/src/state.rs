//! State shared by the parts of the data plane: objects from the control process, observed peer reachability and
//! current errors.

mod local_readiness;
pub(crate) mod references;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use membership_core::fitness::{Duty, Fitness};
use membership_core::ranges::host::{HostNetwork, conflict};
use net_cluster::{NodeId, Router};
use net_pod::announce::HeldAddresses;
use net_pod::dataplane::wire::{DataplanePeer, LocalPod, Network, ObjectRef};
use net_pod::dataplane::{DataplaneNode, ObjectKind, PersistedState, Status};
use net_pod::overlay::{FitnessExchange, PathState, SharedFences};
use net_pod::ruleset::Part;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::local_readiness::LocalReadiness;
use crate::proxy::fitness::FitnessView;

/// The port of the DNS server, which leaves port 53 to other programs.
pub const DNS_SERVER_PORT: u16 = 10_053;

/// The parts that consume object changes, each at its own pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follower {
    /// The kernel's Services table.
    Services,
    /// The DNS server's zone.
    Dns,
    /// The kernel's network policy table.
    Policies,
    /// The ingress proxy's routes and backends.
    Ingress,
}

impl Follower {
    const ALL: [Self; 4] = [Self::Services, Self::Dns, Self::Policies, Self::Ingress];

    /// Returns whether this part consumes an object.
    fn follows(self, object: &ObjectRef) -> bool {
        let kind = object.kind;
        if kind == ObjectKind::Network {
            return matches!(self, Self::Dns) && *object == crate::objects::node_names::object();
        }

        let is_policy = ObjectKind::POLICIES.contains(&kind);
        let is_route = ObjectKind::ROUTES.contains(&kind);
        match self {
            Self::Policies => is_policy,
            Self::Ingress => !is_policy,
            // The routes without a namespace hold cluster-wide settings.
            Self::Dns if is_route => object.namespace.is_empty(),
            // A Gateway has the TCP and UDP ports that the kernel forwards.
            Self::Services if is_route => {
                *object == super::objects::cluster_object() || object.name.starts_with("gateways/")
            }
            Self::Services | Self::Dns => !is_policy && !is_route,
        }
    }
}

/// A running control process syncs a new data plane well within this time.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Objects that changed since each follower last read them.
type ChangedObjects = [BTreeSet<ObjectRef>; Follower::ALL.len()];

/// What the kernel's Services table holds.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableSize {
    /// The number of Services.
    pub services: usize,
    /// The number of set elements.
    pub elements: usize,
}

/// The shared state of the data plane. Locks are held only briefly, and taken in the order of the fields.
#[derive(Debug)]
pub struct DataPlaneState {
    persisted: Mutex<PersistedState>,
    local: Mutex<LocalReadiness>,
    changed: Mutex<ChangedObjects>,
    /// Incremented with every change to the persisted state.
    pub version: watch::Sender<u64>,
    /// Whether the object set is complete: loaded from disk or fully synced once.
    pub synced: watch::Sender<bool>,
    /// Whether the policy objects are complete. Persisted ones are, if they include the marker that policies exist.
    pub policies_synced: watch::Sender<bool>,
    /// Whether the kernel has had the policies since this process started, or there were none.
    pub policies_enforced: watch::Sender<bool>,
    /// Notified when the readiness of a local endpoint changes.
    pub readiness_changed: watch::Sender<()>,
    /// The local addresses that each peer must not exchange packets with.
    pub fences: SharedFences,
    /// State of the overlay path to each peer.
    pub paths: watch::Sender<BTreeMap<NodeId, PathState>>,
    /// The router of the running overlay.
    pub router: Mutex<Weak<Router>>,
    /// Peers whose endpoints must not be used.
    pub withdrawn: watch::Sender<BTreeSet<NodeId>>,
    /// Peers that have been unreachable for so long that their connections are given up.
    pub dead: watch::Sender<BTreeSet<NodeId>>,
    /// The faults that the control process has found. Each of its reports notifies the receivers.
    pub control_fitness: watch::Sender<Fitness>,
    /// What the overlay's heartbeats carry and show.
    pub heartbeats: FitnessExchange,
    /// The fitness of all members.
    pub fitness: watch::Sender<FitnessView>,
    /// The own addresses of the peers whose pod traffic takes a detour.
    pub cut_off: watch::Sender<BTreeSet<IpAddr>>,
    /// The machine's own LANs, which take precedence over the cluster's ranges.
    pub lans: watch::Sender<Vec<HostNetwork>>,
    /// The DNS server's port, unless it is 53.
    pub dns_port: watch::Sender<Option<u16>>,
    /// Whether this process received a full sync, rather than only loading state from disk.
    received_full_sync: AtomicBool,
    /// Number of connected control processes. It exceeds one only briefly.
    feeders: AtomicUsize,
    /// The size of the Services table, for the status.
    pub table_size: Mutex<TableSize>,
    /// The load balancer addresses that this node announces, for the network map.
    pub announced: Mutex<HeldAddresses>,
    /// Ingress ports that could not be bound, with the reason.
    pub ports: watch::Sender<Vec<(u16, String)>>,
    /// The nftables rules that another program may have changed. Their owner removes the entry when it checks them.
    pub suspect_rules: Mutex<BTreeSet<Part>>,
    errors: Mutex<BTreeMap<&'static str, String>>,
    started: Instant,
}

impl DataPlaneState {
    /// Creates the state, starting from the persisted state if there is any.
    pub fn new(persisted: Option<PersistedState>) -> Self {
        let synced = persisted.is_some();
        let persisted = persisted.unwrap_or_default();
        let followed_by =
            |follower: Follower| persisted.objects.keys().filter(move |object| follower.follows(object)).cloned();
        let has_policies = followed_by(Follower::Policies).next().is_some();

        Self {
            changed: Mutex::new(Follower::ALL.map(|follower| followed_by(follower).collect())),
            policies_synced: watch::Sender::new(has_policies),
            policies_enforced: watch::Sender::new(synced && !has_policies),
            readiness_changed: watch::Sender::default(),
            fences: SharedFences::default(),
            local: Mutex::default(),
            persisted: Mutex::new(persisted),
            version: watch::Sender::new(0),
            synced: watch::Sender::new(synced),
            paths: watch::Sender::default(),
            router: Mutex::default(),
            withdrawn: watch::Sender::default(),
            dead: watch::Sender::default(),
            control_fitness: watch::Sender::default(),
            heartbeats: FitnessExchange::default(),
            fitness: watch::Sender::default(),
            cut_off: watch::Sender::default(),
            lans: watch::Sender::default(),
            dns_port: watch::Sender::new(Some(DNS_SERVER_PORT)),
            received_full_sync: AtomicBool::new(false),
            feeders: AtomicUsize::new(0),
            table_size: Mutex::default(),
            announced: Mutex::default(),
            ports: watch::Sender::default(),
            suspect_rules: Mutex::default(),
            errors: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Returns this node's description, once it is known.
    pub fn node(&self) -> Option<DataplaneNode> {
        self.persisted.lock().node.clone()
    }

    /// Returns this node's ID, once it is known.
    pub(crate) fn node_id(&self) -> Option<NodeId> {
        self.persisted.lock().node.as_ref().map(|node| node.id)
    }

    /// Returns the other members.
    pub fn peers(&self) -> Vec<DataplanePeer> {
        self.persisted.lock().peers.clone()
    }

    /// Returns how the members are connected.
    pub fn network(&self) -> Network {
        let stored = self.objects(ObjectKind::Network, "").pop();
        stored.and_then(|(_, json)| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// Returns a copy of the state to persist.
    pub fn persisted(&self) -> PersistedState {
        self.persisted.lock().clone()
    }

    /// Sets this node's description.
    pub fn set_node(&self, node: DataplaneNode) {
        self.change(|persisted| replace(&mut persisted.node, Some(node)));
    }

    /// Replaces all peers.
    pub fn set_peers(&self, peers: Vec<DataplanePeer>) {
        self.change(|persisted| replace(&mut persisted.peers, peers));
    }

    /// Adds or updates the given peers.
    pub fn amend_peers(&self, changed: Vec<DataplanePeer>) {
        self.change(|persisted| {
            let by_id: BTreeMap<_, _> =
                persisted.peers.iter().cloned().chain(changed).map(|peer| (peer.id, peer)).collect();
            replace(&mut persisted.peers, by_id.into_values().collect())
        });
    }

    /// Stores an object, or deletes it if `json` is `None`.
    pub fn set_object(&self, object: ObjectRef, json: Option<Vec<u8>>) {
        self.change(|persisted| {
            if persisted.objects.get(&object) == json.as_ref() {
                return false;
            }

            match json {
                Some(json) => persisted.objects.insert(object.clone(), json),
                None => persisted.objects.remove(&object),
            };
            self.mark_changed(&object);
            true
        });
    }

    fn mark_changed(&self, object: &ObjectRef) {
        let mut changed = self.changed.lock();
        for follower in Follower::ALL.into_iter().filter(|follower| follower.follows(object)) {
            changed[follower as usize].insert(object.clone());
        }
    }

    /// Replaces the pods whose readiness overrides that in the EndpointSlices.
    pub fn set_local_pods(&self, pods: BTreeSet<LocalPod>) {
        let persisted = self.persisted.lock();
        let affected = self.local.lock().replace(pods, &persisted.objects);
        for slice in &affected {
            self.mark_changed(slice);
        }
        drop(persisted);

        if !affected.is_empty() {
            self.readiness_changed.send_replace(());
        }
    }

    /// Returns the names of the nodes whose endpoints are a last resort. A partitioned node withdraws no peers, but
    /// still prefers the endpoints that it can reach.
    pub fn unreachable_nodes(&self) -> BTreeSet<String> {
        let mut unreachable = self.withdrawn.borrow().clone();
        unreachable.extend(self.paths.borrow().iter().filter(|(_, path)| **path == PathState::Dead).map(|(id, _)| id));

        let peers = &self.persisted.lock().peers;
        peers.iter().filter(|peer| unreachable.contains(&peer.id)).map(|peer| peer.name.clone()).collect()
    }

    /// Returns the names of the other nodes that are ejected, or have a bad path from here. An ejected node keeps using
    /// its own endpoints, which are the only ones that it can rely on.
    pub fn impaired_nodes(&self) -> BTreeSet<String> {
        let impaired = {
            let fitness = self.fitness.borrow();
            &fitness.bad_paths | fitness.ejections.from(Duty::Pods)
        };

        let peers = &self.persisted.lock().peers;
        peers.iter().filter(|peer| impaired.contains(&peer.id)).map(|peer| peer.name.clone()).collect()
    }

    /// Returns the number of members that run pods, including this node.
    pub(crate) fn nodes_with_pods(&self) -> usize {
        1 + self.persisted.lock().peers.iter().filter(|peer| !peer.addresses.is_empty()).count()
    }

    /// Returns whether a control process is connected.
    pub(crate) fn is_fed(&self) -> bool {
        self.feeders.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the kernel's rules follow this state.
    pub fn is_applied(&self) -> bool {
        let has_failed = ["services", "policies"].iter().any(|part| self.errors.lock().contains_key(part));
        *self.synced.borrow() && !has_failed
    }

    /// Returns whether an object exists.
    pub fn contains(&self, object: &ObjectRef) -> bool {
        self.persisted.lock().objects.contains_key(object)
    }

    /// Returns the current objects of one kind in a namespace.
    pub fn objects(&self, kind: ObjectKind, namespace: &str) -> Vec<(ObjectRef, Vec<u8>)> {
        let first = ObjectRef { kind, namespace: namespace.to_owned(), name: String::new() };
        let persisted = self.persisted.lock();
        let local = self.local.lock();

        let following = persisted.objects.range(first..).map(|(object, _)| object);
        let matching = following.take_while(|object| object.kind == kind && object.namespace == namespace);
        matching.filter_map(|object| Some((object.clone(), local.read(object, &persisted.objects)?))).collect()
    }

    /// Completes a full sync of `kinds`: deletes their objects that are not in `named`, and marks the kinds as synced.
    pub fn retain(&self, kinds: &[ObjectKind], named: &BTreeSet<ObjectRef>) {
        let is_gone = |object: &&ObjectRef| kinds.contains(&object.kind) && !named.contains(object);
        let gone: Vec<_> = self.persisted.lock().objects.keys().filter(is_gone).cloned().collect();
        for object in gone {
            self.set_object(object, None);
        }

        if kinds.contains(&ObjectKind::Service) {
            self.received_full_sync.store(true, Ordering::Relaxed);
        }

        let covers = |required: &[ObjectKind]| required.iter().all(|kind| kinds.contains(kind));
        if covers(&ObjectKind::SERVED) {
            self.synced.send_replace(true);
        }
        if covers(&ObjectKind::POLICIES) {
            self.policies_synced.send_replace(true);
        }
    }

    /// Returns whether the state is as fresh as it can be: a control process has synced it, or the wait for one has
    /// timed out.
    pub(crate) fn is_fresh(&self) -> bool {
        self.received_full_sync.load(Ordering::Relaxed) || self.started.elapsed() >= INITIAL_SYNC_TIMEOUT
    }

    /// Applies `change` to the persisted state, and increments the version if it returns `true`.
    fn change(&self, change: impl FnOnce(&mut PersistedState) -> bool) {
        let changed = change(&mut self.persisted.lock());
        if changed {
            self.version.send_modify(|version| *version += 1);
        }
    }

    /// Returns the current value of each object that changed since the follower's last call.
    pub fn take_changed(&self, follower: Follower) -> Vec<(ObjectRef, Option<Vec<u8>>)> {
        let persisted = self.persisted.lock();
        let local = self.local.lock();

        let changed = std::mem::take(&mut self.changed.lock()[follower as usize]);
        changed.into_iter().map(|object| (object.clone(), local.read(&object, &persisted.objects))).collect()
    }

    /// Marks all objects as changed for a follower that restarts.
    pub fn mark_all_changed(&self, follower: Follower) {
        let persisted = self.persisted.lock();
        let objects = persisted.objects.keys().filter(|object| follower.follows(object));
        self.changed.lock()[follower as usize].extend(objects.cloned());
    }

    /// Returns whether the pod network must leave the machine's addresses and routes alone.
    pub fn is_suspended(&self) -> bool {
        !self.conflicting_ranges().is_empty()
    }

    /// Returns the routed ranges that contain a part of the machine's LAN.
    pub fn conflicting_ranges(&self) -> Vec<IpNet> {
        let Some(node) = self.node() else { return Vec::new() };
        let lans = self.lans.borrow().clone();

        let mut ranges = node.service_ranges;
        // This runs for every change of a Service, and a large cluster has many peers.
        if conflict(&node.all_pod_ranges, &lans).is_some() {
            ranges.extend(node.pod_ranges);
            ranges.extend(self.peers().into_iter().flat_map(|peer| peer.pod_ranges));
        }

        ranges.retain(|range| conflict(&[*range], &lans).is_some());
        ranges
    }

    /// Sets or clears the current error of one part.
    pub fn set_error(&self, part: &'static str, message: Option<String>) {
        let mut errors = self.errors.lock();
        match message {
            Some(message) => drop(errors.insert(part, message)),
            None => drop(errors.remove(part)),
        }
    }

    /// Returns whether another program may have changed these rules since the last call.
    pub fn take_suspect(&self, part: Part) -> bool {
        self.suspect_rules.lock().remove(&part)
    }

    /// Counts a connected control process until the guard is dropped.
    pub fn feeding(&self) -> FeederGuard<'_> {
        self.feeders.fetch_add(1, Ordering::Relaxed);
        FeederGuard(self)
    }

    /// Returns a status summary for display.
    pub fn status(&self) -> Status {
        let paths = self.paths.borrow().clone();
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let TableSize { services, elements } = *self.table_size.lock();

        Status {
            pid: std::process::id(),
            uptime_seconds: self.started.elapsed().as_secs(),
            fed: self.is_fed(),
            peers: count(self.persisted.lock().peers.len()),
            peers_reached: count(paths.values().filter(|state| **state == PathState::Alive).count()),
            services: count(services),
            elements: count(elements),
            errors: self.errors.lock().iter().map(|(part, message)| format!("{part}: {message}")).collect(),
        }
    }
}

/// Guard returned by [`DataPlaneState::feeding`].
pub struct FeederGuard<'a>(&'a DataPlaneState);

impl Drop for FeederGuard<'_> {
    fn drop(&mut self) {
        self.0.feeders.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Replaces a value, and returns whether it changed.
pub fn replace<T: PartialEq>(old: &mut T, new: T) -> bool {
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
        let knowledge = DataPlaneState::new(None);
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
        knowledge.mark_all_changed(Follower::Dns);
        assert_eq!(knowledge.take_changed(Follower::Dns), [(object("b"), Some(b"1".to_vec()))]);
    }

    #[test]
    fn persisted_state_starts_synced_and_changed() {
        let objects = BTreeMap::from([(object("a"), b"1".to_vec())]);
        let knowledge = DataPlaneState::new(Some(PersistedState { objects, ..PersistedState::default() }));
        assert!(*knowledge.synced.borrow());
        assert_eq!(knowledge.take_changed(Follower::Dns).len(), 1);
    }

    #[test]
    fn pods_wait_unless_saved_state_has_no_policies() {
        let saved = |kind| {
            let objects = BTreeMap::from([(ObjectRef { kind, ..object("") }, Vec::new())]);
            Some(PersistedState { objects, ..PersistedState::default() })
        };

        for (saved, may_start) in
            [(None, false), (saved(ObjectKind::PodRules), false), (saved(ObjectKind::Service), true)]
        {
            assert_eq!(*DataPlaneState::new(saved).policies_enforced.borrow(), may_start);
        }
    }
}
