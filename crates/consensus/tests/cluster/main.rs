//! Tests the crate's public API with complete nodes in one process, in real time.

mod disks;
mod elections;
mod idle;
mod stalls;
mod switchboard;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Config, Media, Node, Simulated, SyncMode};
use net_cluster::NodeId;
use store::{Body, Command, CommandRejection, Freshness, Guard, Op, Outcome, RequestId, Storage};
use switchboard::Switchboard;
use tokio::runtime::{Handle, RuntimeFlavor};
use wal::{Key, KeyId, KeyRing, MemoryDisk};

/// Generous timeout for loaded machines.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Cluster {
    board: Switchboard,
    disks: Vec<MemoryDisk>,
    nodes: Vec<Node>,
}

impl Cluster {
    async fn start(count: u64) -> Self {
        Self::start_with(count, Config::default()).await
    }

    async fn start_with(count: u64, config: Config) -> Self {
        let disks = (1..=count).map(MemoryDisk::new).collect();
        let mut cluster = Self { board: Switchboard::default(), disks, nodes: Vec::new() };
        for (disk, id) in cluster.disks.iter().zip(1..) {
            let node = start_on(&cluster.board, NodeId(id), disk, config.clone()).await;
            cluster.nodes.push(node);
        }
        let founder = &cluster.nodes[0];
        founder.initialize().await.expect("an empty node bootstraps a cluster");
        wait_leader(founder).await;
        for id in 2..=count {
            founder.add_learner(NodeId(id)).await.expect("the leader accepts learners");
        }
        wait(|| founder.status().followers.iter().filter(|follower| follower.caught_up).count() as u64 == count - 1)
            .await;
        let voters: BTreeSet<_> = (1..=count).map(NodeId).collect();
        founder.change_voters(voters).await.expect("learners that caught up become voters");
        cluster
    }

    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.leadership().borrow().own_first_entry_applied)
    }
}

async fn start_node(board: &Switchboard, id: NodeId) -> Node {
    start_on(board, id, &MemoryDisk::new(id.0), Config::default()).await
}

async fn start_on(board: &Switchboard, id: NodeId, disk: &MemoryDisk, config: Config) -> Node {
    let keys = KeyRing::new(KeyId(1), Key::new([7; 32]));
    let mut media = Media::new(Arc::new(disk.clone()), keys);
    // Virtual time would keep advancing while a thread syncs.
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        media.syncing = SyncMode::Simulated(Simulated { delay: Arc::new(|| Duration::from_millis(1)), bug: None });
    }
    let node = Node::start(id, config, media, board.line(id)).await;
    let node = node.expect("the node starts from its disk");
    board.plug(&node);
    node
}

async fn wait_leader(node: &Node) {
    let mut leadership = node.leadership();
    let led = leadership.wait_for(|now| now.own_first_entry_applied);
    tokio::time::timeout(TIMEOUT, led).await.expect("a leader in time").expect("the node is running");
}

async fn wait(mut until: impl FnMut() -> bool) {
    let poll = async {
        while !until() {
            // awaited: a predicate over several nodes' states, which no single event signals.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect("the condition holds before the timeout");
}

fn put(request: u128, key: &str, value: &str, guards: Vec<Guard>) -> Command {
    let body = Body { head: Bytes::from(value.to_owned()), tail: Bytes::new() };
    let (labels, fields, indexes) = Default::default();
    let ops = vec![Op::Put { key: key.into(), body, labels, fields, indexes }];
    Command { request: RequestId(request), guards, ops }
}

async fn value(node: &Node, key: &str) -> Option<Bytes> {
    let view = node.read(Freshness::Linearizable).await.expect("a quorum");
    view.get(key).map(|record| record.body.head.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_accepts_writes_and_reads_latest() {
    let cluster = Cluster::start(3).await;
    for round in 0..30_u128 {
        let writer = &cluster.nodes[(round % 3) as usize];
        let reader = &cluster.nodes[((round + 1) % 3) as usize];
        let written = format!("value {round}");
        let outcome = writer.propose(put(round, "key", &written, vec![])).await.expect("a quorum");
        assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
        assert_eq!(value(reader, "key").await, Some(Bytes::from(written)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_passes_storage_suite() {
    store::suite::run(|| async {
        let board = Switchboard::default();
        let node = start_node(&board, NodeId(1)).await;
        node.initialize().await.expect("an empty node bootstraps a cluster");
        wait_leader(&node).await;
        node
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_request_is_applied_once() {
    let cluster = Cluster::start(3).await;
    let command = put(7, "key", "value", vec![Guard::Absent("key".into())]);
    let first = cluster.nodes[1].propose(command.clone()).await.expect("a quorum");
    let again = cluster.nodes[2].propose(command).await.expect("a quorum");
    assert_eq!(first, again);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_leader_loss_and_old_term_is_fenced() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().expect("there is a leader");
    let old_term = cluster.nodes[old].leadership().borrow().term;
    cluster.board.unplug(cluster.nodes[old].id());
    let survivor = &cluster.nodes[(old + 1) % 3];
    survivor.propose(put(1, "key", "after", vec![])).await.expect("two of three are a quorum");
    assert!(survivor.leadership().borrow().term > old_term);
    let fenced = survivor.propose(put(2, "key", "late", vec![Guard::Term(old_term)])).await;
    assert_eq!(fenced, Ok(Outcome::Refused(CommandRejection::Guard(0))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_datagrams_keep_leader_in_place() {
    let cluster = Cluster::start(3).await;
    let began = cluster.board.heartbeats.load(Ordering::Relaxed);
    // Without confirmations only two per second are sent, and this wait would time out.
    wait(|| cluster.board.heartbeats.load(Ordering::Relaxed) > began + 45).await;
    let terms: BTreeSet<_> = cluster.nodes.iter().map(|node| node.leadership().borrow().term).collect();
    assert_eq!(terms.len(), 1, "no node campaigns: {terms:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_quorum_serves_only_stale_reads() {
    let cluster = Cluster::start(3).await;
    cluster.nodes[2].propose(put(1, "key", "value", vec![])).await.expect("a quorum");
    let alone = &cluster.nodes[2];
    cluster.board.unplug(alone.id());
    wait(|| alone.behind().is_some()).await;
    let refused = alone.read(Freshness::Linearizable).await;
    assert!(matches!(refused, Err(store::ReadError::NoQuorum(_))), "{refused:?}");
    let stale = alone.read(Freshness::Any).await.expect("a stale read needs no quorum");
    assert!(stale.get("key").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_follower_does_not_take_its_stored_vote_for_contact() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.nodes.remove(2);
    let id = follower.id();
    wait(|| follower.has_reached_leader()).await;
    follower.shutdown().await;
    drop(follower);

    let alone = start_on(&Switchboard::default(), id, &cluster.disks[2], Config::default()).await;
    assert!(!alone.has_reached_leader());
    alone.shutdown().await;
    drop(alone);

    let back = start_on(&cluster.board, id, &cluster.disks[2], Config::default()).await;
    wait(|| back.has_reached_leader()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_transfers_leadership_on_shutdown() {
    let mut cluster = Cluster::start(3).await;
    let old = cluster.leader().expect("there is a leader");
    let leaving = cluster.nodes.swap_remove(old);
    let began = std::time::Instant::now();
    leaving.shutdown().await;
    let other = &cluster.nodes[0];
    let remaining: Vec<_> = cluster.nodes.iter().map(Node::id).collect();
    wait(|| other.leadership().borrow().leader.is_some_and(|leader| remaining.contains(&leader))).await;
    assert!(began.elapsed() < Duration::from_secs(1), "took {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writers_get_their_own_outcomes() {
    let cluster = Arc::new(Cluster::start(3).await);
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..64_u128 {
        let cluster = cluster.clone();
        writers.spawn(async move {
            for round in 0..20_u128 {
                let node = &cluster.nodes[(writer % 3) as usize];
                let key = format!("key/{writer}/{round}");
                node.propose(put(writer << 64 | round, &key, "v", vec![])).await.expect("a quorum");
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended.expect("no writer fails");
    }
    let view = cluster.nodes[1].read(Freshness::Linearizable).await.expect("a quorum");
    assert_eq!(view.len(), 64 * 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_voter_is_not_needed_for_quorum() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().expect("there is a leader");
    let gone = cluster.nodes[(leader + 1) % 3].id();
    cluster.nodes[leader].remove(gone).await.expect("two remain");
    let status = cluster.nodes[leader].status();
    assert!(!status.voters.contains(&gone) && !status.learners.contains(&gone), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn write_after_idle_does_not_wait_for_next_heartbeat_rpc() {
    let cluster = Cluster::start(3).await;
    for turn in 0..12 {
        // awaited: idle periods in virtual time, whose ends are spread over the second between two heartbeat RPCs.
        tokio::time::sleep(Duration::from_millis(3170)).await;
        assert!(
            cluster.nodes.iter().all(|node| node.behind().is_none()),
            "idle period {turn} looks like a lost quorum"
        );
        let began = tokio::time::Instant::now();
        cluster.nodes[turn % 3].propose(put(turn as u128, "key", "value", vec![])).await.expect("a quorum");
        assert!(began.elapsed() < Duration::from_millis(40), "write {turn} took {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn membership_changes_succeed_after_any_idle_period() {
    let cluster = Cluster::start(3).await;
    let leader = &cluster.nodes[cluster.leader().expect("a leader")];
    // awaited: an idle period in virtual time.
    let rest = || tokio::time::sleep(Duration::from_millis(3170));
    for turn in 0..6 {
        rest().await;
        leader.remove(NodeId(3)).await.unwrap_or_else(|error| panic!("removed, turn {turn}: {error}"));
        rest().await;
        leader.add_learner(NodeId(3)).await.unwrap_or_else(|error| panic!("added, turn {turn}: {error}"));
        rest().await;
        let voters = (1..=3).map(NodeId).collect();
        leader.change_voters(voters).await.unwrap_or_else(|error| panic!("promoted, turn {turn}: {error}"));
    }
}

#[tokio::test]
async fn voter_removed_while_down_hides_state_until_caught_up() {
    let cluster = Cluster::start(3).await;
    let leader = &cluster.nodes[cluster.leader().expect("there is a leader")];
    let away = cluster.nodes.iter().find(|node| node.id() != leader.id()).expect("the cluster has three nodes");
    away.propose(put(1, "old", "value", vec![])).await.unwrap();
    cluster.board.unplug(away.id());
    leader.remove(away.id()).await.unwrap();
    leader.propose(put(2, "new", "value", vec![])).await.unwrap();
    cluster.board.plug(away);
    assert!(away.status().voters.contains(&away.id()), "the node's own log still lists it as a voter");

    let revision = leader.read(Freshness::Any).await.unwrap().revision();
    away.set_in_group(false, revision);
    assert_eq!(away.status(), consensus::Status::default());
    assert!(away.read(Freshness::Any).await.unwrap().get("old").is_none());

    leader.add_learner(away.id()).await.unwrap();
    wait(|| away.status().learners.contains(&away.id())).await;
    assert!(away.read(Freshness::Any).await.unwrap().get("new").is_some());
}
