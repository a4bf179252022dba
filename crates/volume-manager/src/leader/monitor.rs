//! Decides when volumes are measured and nodes are surveyed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::NodeId;
use node_base::handles::Members;
use tokio::sync::watch;
use tokio::time::Instant;
use volume_core::{Cluster, Record, Report, STATE, Volume};

use super::tasks::Background;
use crate::inventory::member_id;
use crate::survey::{SurveyClient, Surveys};

/// The least time between measurements of a volume, and between surveys of the nodes that store backups.
const PERIOD: Duration = Duration::from_secs(60);

/// The same during an outage, so that a disk that recovers or is mounted late prevents the failover.
const OUTAGE_PERIOD: Duration = Duration::from_secs(3);

/// Measuring a volume takes at most this fraction of the time.
const MEASURE_DIVISOR: u32 = 200;

/// What a measurement depends on.
#[derive(PartialEq, Eq)]
struct Conditions {
    /// A reinstalled node keeps its name, but not its ID.
    node: Option<NodeId>,
    capacity: u64,
    is_initialized: bool,
    last_operation: Option<u64>,
    has_generation: bool,
    has_outage: bool,
    has_disk_fault: bool,
    /// A copy that fails is often the first sign of a lost directory.
    failures: Vec<String>,
}

impl Conditions {
    fn of(members: &Members, volume: &Volume, record: &Record) -> Self {
        let of_backups = record.active_targets().map(|target| &target.failure);
        let of_replica = record.replica.iter().map(|replica| &replica.failure);

        Self {
            node: member_id(members, &volume.node).ok(),
            capacity: volume.capacity,
            is_initialized: volume.is_initialized,
            last_operation: record.outcome.as_ref().map(|outcome| outcome.number),
            has_generation: record.generation.is_some(),
            has_outage: record.outage.is_some(),
            has_disk_fault: record.disk_fault.is_some(),
            failures: of_backups.chain(of_replica).flatten().cloned().collect(),
        }
    }
}

struct Measurement {
    conditions: Conditions,
    next_due: Instant,
}

/// Each volume's last measurement.
#[derive(Default)]
pub(super) struct Measurements(BTreeMap<String, Measurement>);

impl Measurements {
    /// Marks the volumes that are due.
    pub(super) fn mark_due(&mut self, members: &Members, cluster: &mut Cluster) {
        self.0.retain(|name, _| cluster.volumes.contains_key(name));

        for (name, volume) in cluster.volumes.iter_mut().filter(|(name, _)| *name != STATE) {
            let current = Conditions::of(members, volume, &cluster.records[name]);
            volume.is_measurement_due =
                self.0.get(name).is_none_or(|last| last.conditions != current || Instant::now() >= last.next_due);
        }
    }

    pub(super) fn on_start(&mut self, members: &Members, cluster: &Cluster, name: &str) {
        let conditions = Conditions::of(members, &cluster.volumes[name], &cluster.records[name]);
        self.0.insert(name.to_owned(), Measurement { conditions, next_due: Instant::now() });
    }

    pub(super) fn on_end(&mut self, name: &str, duration: Duration, report: &Report) {
        if let Some(measurement) = self.0.get_mut(name) {
            let period = if measurement.conditions.has_outage { OUTAGE_PERIOD } else { PERIOD };
            // Waiting for a hung disk is no work.
            let work = if report.disk_fault.is_some() { Duration::ZERO } else { duration };
            measurement.next_due = Instant::now() + period.max(work * MEASURE_DIVISOR);
        }
    }
}

/// Surveys the nodes that store backups. It also surveys each new member while any backups are on a former member, and
/// in a restored cluster, whose records may be older than the disks.
pub(super) struct Surveyor {
    client: SurveyClient,
    ended: watch::Sender<()>,
    running: Option<Background<Surveys>>,
    /// When each member was last surveyed.
    surveyed: BTreeMap<NodeId, Instant>,
}

impl Surveyor {
    pub(super) fn new(client: SurveyClient, ended: watch::Sender<()>) -> Self {
        Self { client, ended, running: None, surveyed: BTreeMap::new() }
    }

    /// Returns the surveys that have arrived, or starts those that are due.
    pub(super) fn poll(&mut self, cluster: &Cluster) -> Surveys {
        if let Some(running) = &mut self.running {
            let Some(surveys) = running.poll(Surveys::new) else { return Surveys::new() };
            self.running = None;
            return surveys;
        }

        let names = self.take_due(cluster);
        if !names.is_empty() {
            let client = self.client.clone();
            self.running = Some(Background::spawn(self.ended.clone(), async move { client.of_nodes(names).await }));
        }

        Surveys::new()
    }

    /// Returns the names of the nodes to survey now, and notes them as surveyed.
    fn take_due(&mut self, cluster: &Cluster) -> Vec<String> {
        let targets = cluster.records.values().flat_map(|record| &record.targets);
        let holders: BTreeSet<&str> = targets.filter_map(|target| target.location.peer()).collect();
        let is_restored = cluster.ownership.incarnation != 0;
        let is_searching = is_restored || holders.iter().any(|name| cluster.node(name).is_none());

        let peers = self.client.members.peers.load();
        self.surveyed.retain(|id, _| peers.get(*id).is_some());

        let mut due = Vec::new();
        for peer in peers.iter() {
            let last = self.surveyed.get(&peer.id);
            let is_due = if holders.contains(peer.name.as_str()) {
                last.is_none_or(|last| last.elapsed() >= PERIOD)
            } else {
                is_searching && last.is_none()
            };

            if is_due && cluster.is_up(&peer.name) {
                self.surveyed.insert(peer.id, Instant::now());
                due.push(peer.name.clone());
            }
        }

        due
    }

    /// Repeats a node's survey in a later pass, because it failed or its result was not stored.
    pub(super) fn retry(&mut self, name: &str) {
        if let Ok(id) = member_id(&self.client.members, name) {
            self.surveyed.remove(&id);
        }
    }
}
