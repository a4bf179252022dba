//! Metrics about elections, replication, disk, gossip and overlay paths, served on the API server's `/metrics`.
//!
//! Gauges are read at scrape time; only events between scrapes are counted continuously. Names follow etcd's where it
//! has an equivalent (<https://etcd.io/docs/v3.6/metrics/>). A non-voter has no API server, so use `mesh status` there.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::{Leadership, Timings};
use membership::Role;
use net_cluster::NodeId;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::watch;

use crate::context::Context;
use crate::context::problems::Problem;

/// Updates the counters until all watched channels close.
pub(crate) async fn count(context: Arc<Context>, live: watch::Receiver<BTreeSet<NodeId>>) {
    let counts = &context.counts;
    tokio::join!(
        tally(context.raft.leadership(), &counts.leader_changes, leader_changes),
        tally(live, &counts.silences, became_unreachable),
        tally(context.paths.subscribe(), &counts.paths_lost, paths_lost),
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

/// The metric values at one moment.
#[derive(Debug, Default)]
struct Sample {
    has_leader: bool,
    is_leader: bool,
    term: u64,
    applied: u64,
    /// On the leader: each other member's replication lag, in entries.
    lags: Vec<(String, u64)>,
    /// Each member's name, role and reachability.
    members: Vec<(String, Role, bool)>,
    leader: Option<String>,
    reachable: u64,
    reached: u64,
    leader_changes: u64,
    silences: u64,
    paths_lost: u64,
    differing: u64,
    /// Size of the stored objects and the quota, in bytes.
    usage: (u64, u64),
    /// Resident memory in bytes, and CPU time in hundredths of a second.
    process: (u64, u64),
    timings: Timings,
    problems: Arc<Vec<Problem>>,
}

impl Sample {
    fn of(context: &Context) -> Self {
        let (status, peers) = (context.raft.status(), context.peers.load());
        let name = |id: NodeId| peers.get(id).map(|peer| peer.name.clone());
        let lags = status.followers.iter().filter_map(|follower| Some((name(follower.id)?, follower.lag)));
        let paths = context.paths.borrow();
        let is_reachable = |id: NodeId| id == context.id() || context.liveness.unreachable_for(id).is_none();
        let others = peers.iter().filter(|peer| peer.id != context.id());
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Self {
            has_leader: status.leader.is_some(),
            is_leader: status.leader == Some(context.id()),
            term: status.term,
            applied: status.last_applied,
            lags: lags.collect(),
            members: peers.iter().map(|peer| (peer.name.clone(), peer.role, is_reachable(peer.id))).collect(),
            leader: status.leader.and_then(name),
            reachable: number(others.filter(|peer| context.liveness.unreachable_for(peer.id).is_none()).count()),
            reached: number(paths.iter().flatten().filter(|(_, reached)| **reached).count()),
            leader_changes: count(&context.counts.leader_changes),
            silences: count(&context.counts.silences),
            paths_lost: count(&context.counts.paths_lost),
            differing: count(&context.counts.differing),
            usage: context.raft.usage(),
            process: super::process::usage().unwrap_or_default(),
            timings: context.raft.timings().clone(),
            problems: context.problems.listed.borrow().clone(),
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

/// All metrics except [`CPU_SECONDS`], [`MEMBER`], [`LEADER`], [`LAG`], [`PROBLEMS`] and [`HISTOGRAMS`].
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
        value: |sample| sample.usage.0,
    },
    Metric {
        name: "etcd_server_quota_backend_bytes",
        help: "Storage quota in bytes, above which writes are rejected",
        kind: MetricType::Gauge,
        value: |sample| sample.usage.1,
    },
    Metric {
        name: "process_resident_memory_bytes",
        help: "Resident memory size in bytes",
        kind: MetricType::Gauge,
        value: |sample| sample.process.0,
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
        value: |sample| sample.reachable,
    },
    Metric {
        name: "mesh_gossip_member_failures",
        help: "Number of times that a member became unreachable",
        kind: MetricType::Counter,
        value: |sample| sample.silences,
    },
    Metric {
        name: "mesh_dataplane_peers_reachable",
        help: "Number of other members whose pods are reachable",
        kind: MetricType::Gauge,
        value: |sample| sample.reached,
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
        value: |sample| sample.differing,
    },
];

/// CPU time of the process. The text format appends `_total`.
const CPU_SECONDS: (&str, &str) = ("process_cpu_seconds", "Total user and system CPU time in seconds");

/// Replication lag of each other member. Exported only by the leader.
const LAG: (&str, &str) =
    ("mesh_consensus_lag_entries", "Number of log entries that a member is behind, as seen by the leader");

/// The members, with their roles and reachability.
const MEMBER: (&str, &str) = ("mesh_member_reachable", "Whether a member is reachable, by member and role");

/// The current leader. Absent if there is none.
const LEADER: (&str, &str) = ("mesh_consensus_leader", "1 for the member that is the leader");

/// The cluster's list of problems. A healthy cluster has no series.
const PROBLEMS: (&str, &str) = ("mesh_problems", "Number of problems in the cluster, by node, check and severity");

/// A histogram without labels: name, help text and accessor.
type HistogramMetric = (&'static str, &'static str, fn(&Timings) -> &Histogram);

/// Disk and state machine latencies. The state is in memory, so the equivalent of etcd's backend commit is persisting a
/// log entry.
const HISTOGRAMS: &[HistogramMetric] = &[
    ("etcd_disk_wal_fsync_duration_seconds", "Latency of one fsync of the Raft log", |timings| &timings.log_sync),
    (
        "etcd_disk_backend_commit_duration_seconds",
        "Time from appending an entry until it is durable on this node",
        |timings| &timings.log_commit,
    ),
    ("etcd_server_apply_duration_seconds", "Time to apply one batch of committed entries", |timings| &timings.apply),
    ("etcd_debugging_snap_save_total_duration_seconds", "Time to write one snapshot", |timings| &timings.snapshot),
];

/// A collector that samples the values at each scrape.
struct NodeCollector(Box<dyn Fn() -> Sample + Send + Sync>);

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("NodeCollector").finish_non_exhaustive()
    }
}

/// Returns the collector of this node's metrics.
pub(crate) fn collector(context: Arc<Context>) -> Box<dyn Collector> {
    Box::new(NodeCollector(Box::new(move || Sample::of(&context))))
}

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let sample = (self.0)();
        for row in METRICS {
            for name in all_names(row.name) {
                let metric = encoder.encode_descriptor(name, row.help, None, row.kind)?;
                match row.kind {
                    MetricType::Counter => ConstCounter::new((row.value)(&sample)).encode(metric)?,
                    _ => gauge((row.value)(&sample)).encode(metric)?,
                }
            }
        }
        let (name, help) = CPU_SECONDS;
        let seconds = ConstCounter::new(sample.process.1 as f64 / 100.0);
        seconds.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        for (name, help, of) in HISTOGRAMS {
            of(&sample.timings).encode(encoder.encode_descriptor(name, help, None, MetricType::Histogram)?)?;
        }
        for name in all_names(MEMBER.0) {
            let mut family = encoder.encode_descriptor(name, MEMBER.1, None, MetricType::Gauge)?;
            for (member, role, reachable) in &sample.members {
                let labels = [("member", member.as_str()), ("role", role_label(*role))];
                gauge((*reachable).into()).encode(family.encode_family(&labels)?)?;
            }
        }
        let mut family = encoder.encode_descriptor(LEADER.0, LEADER.1, None, MetricType::Gauge)?;
        if let Some(leader) = &sample.leader {
            gauge(1).encode(family.encode_family(&[("member", leader.as_str())])?)?;
        }
        let mut family = encoder.encode_descriptor(LAG.0, LAG.1, None, MetricType::Gauge)?;
        for (member, lag) in &sample.lags {
            gauge(*lag).encode(family.encode_family(&[("member", member.as_str())])?)?;
        }
        encode_problems(&sample.problems, &mut encoder)
    }
}

fn encode_problems(problems: &[Problem], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut counts = BTreeMap::new();
    for problem in problems {
        let labels = [("node", problem.node.as_str()), ("check", &problem.name), ("severity", problem.state.as_str())];
        *counts.entry(labels).or_default() += 1;
    }

    let mut family = encoder.encode_descriptor(PROBLEMS.0, PROBLEMS.1, None, MetricType::Gauge)?;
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
            members: vec![("node-1".into(), Role::Voter, true), ("node-4".into(), Role::Worker, false)],
            leader: Some("node-1".into()),
            reachable: 2,
            reached: 1,
            leader_changes: 5,
            silences: 6,
            paths_lost: 8,
            differing: 1,
            usage: (9, 10),
            process: (11, 250),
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
