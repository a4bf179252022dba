//! Tests that elections follow Mesh's lease and timers, and not openraft's, in virtual time.

use std::time::Duration;

use consensus::Config;
use net_cluster::NodeId;
use store::Storage;
use tokio::time::{Instant, timeout};

use super::idle::{idle_cluster, led_for};
use super::{put, start_on, wait_leader};

/// Longer than openraft's lease and election timeout together.
const LONG_TIME: Duration = Duration::from_secs(45);

#[tokio::test(start_paused = true)]
async fn voter_returns_from_long_partition_without_an_election() {
    let cluster = idle_cluster().await;
    let away = &cluster.nodes[2];

    cluster.board.unplug(away.id());
    led_for(&cluster, LONG_TIME).await;

    cluster.board.plug(away);
    led_for(&cluster, LONG_TIME).await;
    assert_eq!(away.status().term, cluster.nodes[0].status().term);
}

#[tokio::test(start_paused = true)]
async fn restarted_leader_neither_resumes_nor_raises_its_term() {
    let mut cluster = idle_cluster().await;
    let term = cluster.nodes[0].status().term;
    for node in &cluster.nodes {
        cluster.board.unplug(node.id());
    }
    cluster.nodes.remove(0).shutdown().await;

    let restarted = start_on(&cluster.board, NodeId(1), &cluster.disks[0], Config::default()).await;
    assert!(timeout(LONG_TIME, restarted.broken()).await.is_err());

    assert_eq!(restarted.status().leader, None);
    assert_eq!(restarted.status().term, term);
}

#[tokio::test(start_paused = true)]
async fn transfer_does_not_wait_for_the_lease() {
    let cluster = idle_cluster().await;

    for successor in [1, 2, 0] {
        let successor = &cluster.nodes[successor];
        let began = Instant::now();
        assert_eq!(successor.move_leader(Some(successor.id())).await, Ok(successor.id()));

        wait_leader(successor).await;
        assert!(began.elapsed() < Duration::from_millis(50), "took {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn leader_votes_for_another_after_transfer_to_dead_voter() {
    let cluster = idle_cluster().await;
    cluster.board.unplug(NodeId(3));

    let began = Instant::now();
    let _outcome = cluster.nodes[0].transfer_leader(NodeId(3)).await;
    cluster.nodes[1].propose(put(2, "key", "after", vec![])).await.expect("two of three are a quorum");
    assert!(began.elapsed() < Duration::from_secs(3), "took {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn shutdown_is_not_reported_as_a_failure() {
    let cluster = idle_cluster().await;
    cluster.nodes[2].shutdown().await;
    assert!(timeout(LONG_TIME, cluster.nodes[2].broken()).await.is_err());
}
