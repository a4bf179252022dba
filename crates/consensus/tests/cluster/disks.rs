//! Tests that slow, full or outdated disks affect only their own node.

use wal::{Disk, Faults};

use super::*;

/// Sync time of a barely working disk.
const SLOW_SYNC: Duration = Duration::from_millis(500);

/// Long enough for many elections, if there were any.
const WATCHED: Duration = Duration::from_secs(4);

fn slow() -> Faults {
    let hook = |what: &'static str| {
        if what == "sync" {
            // awaited: nothing; this sleep simulates the slow disk.
            std::thread::sleep(SLOW_SYNC);
        }
    };
    Faults { hook: Some(Arc::new(hook)), ..Faults::default() }
}

/// Writes sequentially until dropped. Returns the first error.
async fn write_on(node: &Node, from: u128, value: &str) -> store::WriteError {
    for request in from.. {
        if let Err(error) = node.propose(put(request, &format!("key/{request}"), value, vec![])).await {
            return error;
        }
    }
    unreachable!("the request IDs never run out")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disks_do_not_depose_healthy_leader() {
    let cluster = Cluster::start(3).await;
    let leader = &cluster.nodes[cluster.leader().expect("there is a leader")];
    let term = leader.leadership().borrow().term;
    cluster.disks.iter().for_each(|disk| disk.set_faults(slow()));
    let failed = tokio::time::timeout(WATCHED, write_on(leader, 0, "value")).await;
    assert!(failed.is_err(), "{failed:?}");
    let now = *leader.leadership().borrow();
    assert_eq!((now.leader, now.term), (Some(leader.id()), term), "no other node was elected");
    assert!(value(leader, "key/0").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_behind_purged_log_catches_up_during_writes() {
    let config = Config { snapshot_entries: 100, entries_kept: 1, ..Config::default() };
    let cluster = Cluster::start_with(3, config).await;
    let leader = &cluster.nodes[cluster.leader().expect("there is a leader")];
    let away = cluster.nodes.iter().find(|node| node.id() != leader.id()).expect("the cluster has three nodes");
    cluster.board.unplug(away.id());
    let writes = write_on(leader, 0, "value");
    tokio::pin!(writes);
    // More than the log retains for an unreachable follower.
    let purged = wait(|| leader.status().snapshot > 500);
    tokio::select! {
        error = &mut writes => panic!("two of three are a quorum: {error}"),
        () = purged => cluster.board.plug(away),
    }
    let caught_up = wait(|| {
        let status = leader.status();
        status.followers.iter().any(|follower| follower.id == away.id() && follower.caught_up)
    });
    tokio::select! {
        error = &mut writes => panic!("two of three are a quorum: {error}"),
        () = caught_up => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_rejects_writes_but_serves_reads_across_restart() {
    let config = Config { snapshot_bytes: 100_000, entries_kept: 0, ..Config::default() };
    let cluster = Cluster::start_with(1, config.clone()).await;
    let node = &cluster.nodes[0];
    let disk = &cluster.disks[0];
    disk.set_faults(Faults { capacity: Some(disk.used() + 1_000_000), ..Faults::default() });
    let failed = write_on(node, 0, &"x".repeat(20_000)).await;
    assert!(matches!(failed, store::WriteError::Full(_)), "{failed:?}");
    assert!(value(node, "key/1").await.is_some(), "reads still work");
    disk.kill();
    let disk = disk.restart();
    let node = start_on(&cluster.board, NodeId(1), &disk, config).await;
    wait_leader(&node).await;
    assert!(value(&node, "key/1").await.is_some(), "reads still work after a restart");
    let refused = write_on(&node, 1 << 64, &"x".repeat(20_000)).await;
    assert!(matches!(refused, store::WriteError::Full(_)), "{refused:?}");
    disk.set_faults(Faults::default());
    let written = async {
        while node.propose(put(2 << 64, "late", "value", vec![])).await.is_err() {
            tokio::task::yield_now().await; // awaited: the node noticing the free space.
        }
    };
    tokio::time::timeout(TIMEOUT, written).await.expect("the free space is noticed");
    assert!(disk.list().expect("live").iter().any(|name| name.starts_with("log-")));
}

/// Starts a sole voter with 8 MB of free space in addition to its reserve.
async fn small_disk() -> Cluster {
    let cluster = Cluster::start(1).await;
    let disk = &cluster.disks[0];
    disk.set_faults(Faults { capacity: Some(disk.used() + 8_000_000), ..Faults::default() });
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_filling_disk_is_compacted_without_failed_writes() {
    let cluster = small_disk().await;
    let value = "x".repeat(500_000);
    for request in 0..60 {
        let written = cluster.nodes[0].propose(put(request, "one key", &value, vec![])).await;
        assert!(written.is_ok(), "write {request}: {written:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_deleting_objects_on_full_disk() {
    let cluster = small_disk().await;
    let node = &cluster.nodes[0];
    let failed = write_on(node, 0, &"x".repeat(500_000)).await;
    assert!(matches!(failed, store::WriteError::Full(_)), "{failed:?}");
    let view = node.read(Freshness::Any).await.unwrap();
    for (number, record) in (1 << 64..).zip(view.range("key/", None)) {
        let delete = Command { request: RequestId(number), guards: vec![], ops: vec![Op::Delete(record.key.clone())] };
        node.propose(delete).await.expect("deletes are accepted on a full disk");
    }
    node.propose(put(2 << 64, "late", "value", vec![])).await.expect("the write waits for compaction");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_snapshot_that_does_not_fit() {
    let cluster = Cluster::start(1).await;
    cluster.disks[0].set_faults(Faults { capacity: Some(0), ..Faults::default() });
    let snapshot = tokio::time::timeout(TIMEOUT, cluster.nodes[0].snapshot_now()).await.expect("it does not hang");
    assert!(matches!(snapshot, Err(consensus::MembershipError::Refused(_))), "{snapshot:?}");
}
