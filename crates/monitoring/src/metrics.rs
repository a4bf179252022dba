//! Metrics about elections, replication, disk, liveness and overlay paths, served on the API server's `/metrics`.
//!
//! Gauges are read at scrape time; only events between scrapes are counted continuously. Names follow etcd's where it
//! has an equivalent (<https://etcd.io/docs/v3.6/metrics/>). A non-voter has no API server, so use `mesh status` there.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::{Leadership, Timings};
use membership_core::Role;
use net_cluster::NodeId;
use node_base::handles::counters::Counts;
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{Members, PodPaths, Store};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::watch;

use super::process::{self, ProcessUsage};

/// The sources of the metrics.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub store: Store,
    pub members: Members,
    pub paths: PodPaths,
    pub counts: Arc<Counts>,
    pub problems: Arc<Problems>,
}

/// Updates the counters until all watched channels close.
pub async fn count(handles: Handles) {
    let counts = &handles.counts;
    tokio::join!(
        tally(handles.store.raft.leadership(), &counts.leader_changes, leader_changes),
        tally(handles.members.liveness.live(), &counts.silences, became_unreachable),
        tally(handles.paths.subscribe(), &counts.paths_lost, paths_lost),
    );
}

/// Adds the weight of each change to a counter.
async fn tally<T: Clone>(mut changes: watch::Receiver<T>, into: &AtomicU64, weight: fn(&T, &T) -> usize) {
    let mut before = changes.borrow_and_update().clone();
    while changes.changed().await.is_ok() {
        let now = changes.borrow_and_update().clone();
        into.fetch_add(number(weight(&before, &now)), Ordering::Relaxed);
        before = now;
    }
}

/// Counts as etcd does: whenever a different leader becomes known, including after a time without one.
fn leader_changes(before: &Leadership, now: &Leadership) -> usize {
    usize::from(now.leader.is_some() && now.leader != before.leader)
}

fn became_unreachable(before: &BTreeSet<NodeId>, now: &BTreeSet<NodeId>) -> usize {
    before.difference(now).count()
}

type Paths = Option<BTreeMap<NodeId, bool>>;

fn paths_lost(before: &Paths, now: &Paths) -> usize {
    let (Some(before), Some(now)) = (before, now) else { return 0 };
    before.iter().filter(|(id, reached)| **reached && now.get(id) == Some(&false)).count()
}

fn number(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

#[derive(Debug)]
struct MemberSample {
    name: String,
    role: Role,
    is_reachable: bool,
}

/// The metric values at one moment.
#[derive(Debug, Default)]
struct Sample {
    has_leader: bool,
    is_leader: bool,
    term: u64,
    applied: u64,
    /// On the leader: each other member's replication lag, in entries.
    lags: Vec<(String, u64)>,
    members: Vec<MemberSample>,
    leader: Option<String>,
    reachable_members: u64,
    reachable_pod_networks: u64,
    leader_changes: u64,
    member_failures: u64,
    paths_lost: u64,
    inconsistent_voters: u64,
    stored_bytes: u64,
    quota_bytes: u64,
    process: ProcessUsage,
    timings: Timings,
    problems: Arc<Vec<Problem>>,
}

impl Sample {
    fn of(Handles { store, members, paths, counts, problems }: &Handles) -> Self {
        let status = store.raft.status();
        let (stored_bytes, quota_bytes) = store.raft.usage();

        let peers = members.peers.load();
        let name = |id: NodeId| peers.get(id).map(|peer| peer.name.clone());
        let lags = status.followers.iter().filter_map(|follower| Some((name(follower.id)?, follower.lag)));

        let is_reachable = |id: NodeId| id == members.local_id || members.liveness.unreachable_for(id).is_none();
        let member_samples = peers.iter().map(|peer| MemberSample {
            name: peer.name.clone(),
            role: peer.role,
            is_reachable: is_reachable(peer.id),
        });
        let reachable_members = peers.ids().filter(|id| *id != members.local_id && is_reachable(*id)).count();
        let reachable_pod_networks = paths.borrow().iter().flatten().filter(|(_, is_alive)| **is_alive).count();

        Self {
            has_leader: status.leader.is_some(),
            is_leader: status.leader == Some(members.local_id),
            term: status.term,
            applied: status.last_applied,
            lags: lags.collect(),
            members: member_samples.collect(),
            leader: status.leader.and_then(name),
            reachable_members: number(reachable_members),
            reachable_pod_networks: number(reachable_pod_networks),
            leader_changes: counts.leader_changes.load(Ordering::Relaxed),
            member_failures: counts.silences.load(Ordering::Relaxed),
            paths_lost: counts.paths_lost.load(Ordering::Relaxed),
            inconsistent_voters: counts.differing.load(Ordering::Relaxed),
            stored_bytes,
            quota_bytes,
            process: process::usage().unwrap_or_default(),
            timings: store.raft.timings().clone(),
            problems: problems.listed.borrow().clone(),
        }
    }
}

/// A metric without labels.
struct Metric {
    /// The metric name. The text format appends `_total` for a counter.
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    value: fn(&Sample) -> u64,
}

/// The integer metrics without labels.
const METRICS: &[Metric] = &[
    Metric {
        name: "etcd_server_has_leader",
        help: "Whether a leader is known",
        kind: MetricType::Gauge,
        value: |sample| sample.has_leader.into(),
    },
    Metric {
        name: "etcd_server_is_leader",
        help: "Whether this node is the leader",
        kind: MetricType::Gauge,
        value: |sample| sample.is_leader.into(),
    },
    Metric {
        name: "etcd_server_leader_changes_seen",
        help: "Number of leader changes seen",
        kind: MetricType::Counter,
        value: |sample| sample.leader_changes,
    },
    Metric {
        name: "etcd_server_proposals_applied_total",
        help: "Index of the last applied log entry",
        kind: MetricType::Gauge,
        value: |sample| sample.applied,
    },
    Metric {
        name: "etcd_mvcc_db_total_size_in_bytes",
        help: "Total size of the stored objects in bytes",
        kind: MetricType::Gauge,
        value: |sample| sample.stored_bytes,
    },
    Metric {
        name: "etcd_server_quota_backend_bytes",
        help: "Storage quota in bytes, above which writes are rejected",
        kind: MetricType::Gauge,
        value: |sample| sample.quota_bytes,
    },
    Metric {
        name: "process_resident_memory_bytes",
        help: "Resident memory size in bytes",
        kind: MetricType::Gauge,
        value: |sample| sample.process.resident_bytes,
    },
    Metric {
        name: "mesh_consensus_term",
        help: "Highest Raft term seen; increases with every election",
        kind: MetricType::Gauge,
        value: |sample| sample.term,
    },
    Metric {
        name: "mesh_gossip_members_reachable",
        help: "Number of other members that are reachable",
        kind: MetricType::Gauge,
        value: |sample| sample.reachable_members,
    },
    Metric {
        name: "mesh_gossip_member_failures",
        help: "Number of times that a member became unreachable",
        kind: MetricType::Counter,
        value: |sample| sample.member_failures,
    },
    Metric {
        name: "mesh_dataplane_peers_reachable",
        help: "Number of other members whose pods are reachable",
        kind: MetricType::Gauge,
        value: |sample| sample.reachable_pod_networks,
    },
    Metric {
        name: "mesh_dataplane_path_failures",
        help: "Number of overlay path failures; each withdraws the peer's endpoints from this node's Services, \
         unless none or most peers remain",
        kind: MetricType::Counter,
        value: |sample| sample.paths_lost,
    },
    Metric {
        name: "mesh_consensus_inconsistent_voters",
        help: "Number of voters whose state differs from the majority; alert if it is not 0",
        kind: MetricType::Gauge,
        value: |sample| sample.inconsistent_voters,
    },
];

/// A histogram without labels.
struct HistogramMetric {
    name: &'static str,
    help: &'static str,
    value: fn(&Timings) -> &Histogram,
}

/// Disk and state machine latencies. The state is in memory, so the equivalent of etcd's backend commit is persisting a
/// log entry.
const HISTOGRAMS: &[HistogramMetric] = &[
    HistogramMetric {
        name: "etcd_disk_wal_fsync_duration_seconds",
        help: "Latency of one fsync of the Raft log",
        value: |timings| &timings.log_sync,
    },
    HistogramMetric {
        name: "etcd_disk_backend_commit_duration_seconds",
        help: "Time from appending an entry until it is durable on this node",
        value: |timings| &timings.log_commit,
    },
    HistogramMetric {
        name: "etcd_server_apply_duration_seconds",
        help: "Time to apply one batch of committed entries",
        value: |timings| &timings.apply,
    },
    HistogramMetric {
        name: "etcd_debugging_snap_save_total_duration_seconds",
        help: "Time to write one snapshot",
        value: |timings| &timings.snapshot,
    },
];

/// A collector that samples the values at each scrape.
struct NodeCollector(Box<dyn Fn() -> Sample + Send + Sync>);

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeCollector").finish_non_exhaustive()
    }
}

/// Returns the collector of this node's metrics.
pub fn collector(handles: Handles) -> Box<dyn Collector> {
    Box::new(NodeCollector(Box::new(move || Sample::of(&handles))))
}

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let sample = (self.0)();

        encode_unlabeled(&sample, &mut encoder)?;
        encode_members(&sample.members, &mut encoder)?;
        encode_replication(&sample, &mut encoder)?;
        encode_problems(&sample.problems, &mut encoder)
    }
}

fn encode_unlabeled(sample: &Sample, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    for metric in METRICS {
        let value = (metric.value)(sample);
        for name in all_names(metric.name) {
            let series = encoder.encode_descriptor(name, metric.help, None, metric.kind)?;
            match metric.kind {
                MetricType::Counter => ConstCounter::new(value).encode(series)?,
                _ => gauge(value).encode(series)?,
            }
        }
    }

    let help = "Total user and system CPU time in seconds";
    let series = encoder.encode_descriptor("process_cpu_seconds", help, None, MetricType::Counter)?;
    ConstCounter::new(sample.process.cpu_seconds).encode(series)?;

    for HistogramMetric { name, help, value } in HISTOGRAMS {
        value(&sample.timings).encode(encoder.encode_descriptor(name, help, None, MetricType::Histogram)?)?;
    }
    Ok(())
}

fn encode_members(members: &[MemberSample], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Whether a member is reachable, by member and role";

    for name in all_names("mesh_member_reachable") {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for member in members {
            let labels = [("member", member.name.as_str()), ("role", role_label(member.role))];
            gauge(member.is_reachable.into()).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

/// Encodes the leader if there is one, and on the leader each other member's lag.
fn encode_replication(sample: &Sample, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "1 for the member that is the leader";
    let mut family = encoder.encode_descriptor("mesh_consensus_leader", help, None, MetricType::Gauge)?;
    if let Some(leader) = &sample.leader {
        gauge(1).encode(family.encode_family(&[("member", leader.as_str())])?)?;
    }

    let help = "Number of log entries that a member is behind, as seen by the leader";
    let mut family = encoder.encode_descriptor("mesh_consensus_lag_entries", help, None, MetricType::Gauge)?;
    for (member, lag) in &sample.lags {
        gauge(*lag).encode(family.encode_family(&[("member", member.as_str())])?)?;
    }
    Ok(())
}

/// Encodes the number of problems by node, check and severity. A healthy cluster has no series.
fn encode_problems(problems: &[Problem], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut counts = BTreeMap::new();
    for problem in problems {
        let labels = [("node", problem.node.as_str()), ("check", &problem.name), ("severity", problem.state.as_str())];
        *counts.entry(labels).or_default() += 1;
    }

    let help = "Number of problems in the cluster, by node, check and severity";
    let mut family = encoder.encode_descriptor("mesh_problems", help, None, MetricType::Gauge)?;
    for (labels, count) in counts {
        gauge(count).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Returns the role as spelled in `mesh status -o json`.
fn role_label(role: Role) -> &'static str {
    match role {
        Role::Worker => "worker",
        Role::Standby => "standby",
        Role::Voter => "voter",
    }
}

/// The current name of each renamed metric, and its name in 0.1.0. Both are exported.
const RENAMED: &[(&str, &str)] = &[
    ("mesh_member_reachable", "mesh_member_heard"),
    ("mesh_gossip_members_reachable", "mesh_gossip_members_heard"),
    ("mesh_gossip_member_failures", "mesh_gossip_silences"),
    ("mesh_dataplane_peers_reachable", "mesh_dataplane_peers_reached"),
    ("mesh_dataplane_path_failures", "mesh_dataplane_withdrawals"),
    ("mesh_consensus_inconsistent_voters", "mesh_consensus_differing_voters"),
];

/// Returns a metric's name, followed by its former name if it has one.
fn all_names(name: &str) -> impl Iterator<Item = &str> {
    let former = RENAMED.iter().find(|(current, _)| *current == name).map(|(_, former)| *former);
    std::iter::once(name).chain(former)
}

fn gauge(value: u64) -> ConstGauge<i64> {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    #[test]
    fn exports_every_metric() {
        let lags = vec![("node-2".to_owned(), 3), ("node-3".to_owned(), 0)];
        let sample = move || Sample {
            has_leader: true,
            is_leader: true,
            term: 7,
            applied: 40,
            lags: lags.clone(),
            members: vec![
                MemberSample { name: "node-1".into(), role: Role::Voter, is_reachable: true },
                MemberSample { name: "node-4".into(), role: Role::Worker, is_reachable: false },
            ],
            leader: Some("node-1".into()),
            reachable_members: 2,
            reachable_pod_networks: 1,
            leader_changes: 5,
            member_failures: 6,
            paths_lost: 8,
            inconsistent_voters: 1,
            stored_bytes: 9,
            quota_bytes: 10,
            process: ProcessUsage { resident_bytes: 11, cpu_seconds: 2.5 },
            timings: Timings::default(),
            problems: Arc::new(vec![Problem::warn("routes", "", "").on("node-2"); 2]),
        };
        let mut registry = Registry::default();
        registry.register_collector(Box::new(NodeCollector(Box::new(sample))));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let is_compared = |line: &&str| !line.starts_with('#') && !line.contains("_bucket{") && !line.contains("_sum ");
        let found: Vec<_> = text.lines().filter(is_compared).collect();
        let expect = [
            "etcd_server_has_leader 1",
            "etcd_server_is_leader 1",
            "etcd_server_leader_changes_seen_total 5",
            "etcd_server_proposals_applied_total 40",
            "etcd_mvcc_db_total_size_in_bytes 9",
            "etcd_server_quota_backend_bytes 10",
            "process_resident_memory_bytes 11",
            "mesh_consensus_term 7",
            "mesh_gossip_members_reachable 2",
            "mesh_gossip_members_heard 2",
            "mesh_gossip_member_failures_total 6",
            "mesh_gossip_silences_total 6",
            "mesh_dataplane_peers_reachable 1",
            "mesh_dataplane_peers_reached 1",
            "mesh_dataplane_path_failures_total 8",
            "mesh_dataplane_withdrawals_total 8",
            "mesh_consensus_inconsistent_voters 1",
            "mesh_consensus_differing_voters 1",
            "process_cpu_seconds_total 2.5",
            "etcd_disk_wal_fsync_duration_seconds_count 0",
            "etcd_disk_backend_commit_duration_seconds_count 0",
            "etcd_server_apply_duration_seconds_count 0",
            "etcd_debugging_snap_save_total_duration_seconds_count 0",
            r#"mesh_member_reachable{member="node-1",role="voter"} 1"#,
            r#"mesh_member_reachable{member="node-4",role="worker"} 0"#,
            r#"mesh_member_heard{member="node-1",role="voter"} 1"#,
            r#"mesh_member_heard{member="node-4",role="worker"} 0"#,
            r#"mesh_consensus_leader{member="node-1"} 1"#,
            r#"mesh_consensus_lag_entries{member="node-2"} 3"#,
            r#"mesh_consensus_lag_entries{member="node-3"} 0"#,
            r#"mesh_problems{node="node-2",check="routes",severity="warn"} 2"#,
        ];
        assert_eq!(found, expect);
    }

    #[test]
    fn counts_each_newly_known_leader() {
        let led_by = |leader| Leadership { leader, ..Leadership::default() };
        for (before, now, expect) in
            [(None, Some(A), 1), (Some(A), Some(B), 1), (Some(A), Some(A), 0), (Some(A), None, 0), (None, None, 0)]
        {
            assert_eq!(leader_changes(&led_by(before), &led_by(now)), expect, "{before:?} {now:?}");
        }
    }

    #[test]
    fn counts_lost_members_and_paths() {
        assert_eq!(
            [became_unreachable(&[A, B].into(), &[A].into()), became_unreachable(&[A].into(), &[A, B].into())],
            [1, 0]
        );
        let paths = |reached: &[(NodeId, bool)]| Some(reached.iter().copied().collect());
        let both = paths(&[(A, true), (B, true)]);
        assert_eq!(paths_lost(&both, &paths(&[(A, false), (B, true)])), 1);
        // A removed member and a data plane that does not report are not path failures.
        assert_eq!(
            [paths_lost(&both, &paths(&[(A, true)])), paths_lost(&both, &None), paths_lost(&None, &both)],
            [0; 3]
        );
    }
}
