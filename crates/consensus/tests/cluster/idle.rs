//! Tests an idle leader, in virtual time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use consensus::Config;
use net_cluster::NodeId;
use store::{Freshness, Storage};
use tokio::time::{Instant, timeout};

use super::{Cluster, put, start_node, start_on, wait};

const SECOND: Duration = Duration::from_secs(1);

/// Lets time pass and asserts that the leader does not change.
pub(super) async fn led_for(cluster: &Cluster, time: Duration) {
    let mut leadership = cluster.nodes[1].leadership();
    leadership.mark_unchanged();
    assert!(timeout(time, leadership.changed()).await.is_err(), "now: {:?}", *leadership.borrow());
}

pub(super) async fn idle_cluster() -> Cluster {
    let cluster = Cluster::start(3).await;
    cluster.nodes[1].propose(put(1, "key", "first", vec![])).await.expect("a quorum");
    led_for(&cluster, SECOND * 3).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn leader_sends_more_heartbeats_while_active() {
    let cluster = idle_cluster().await;
    let taken = || cluster.board.heartbeats.swap(0, Ordering::Relaxed);
    taken();
    led_for(&cluster, SECOND * 10).await;
    let when_idle = taken();
    for request in 2..102 {
        cluster.nodes[2].propose(put(request, "key", "next", vec![])).await.expect("a quorum");
        led_for(&cluster, SECOND / 10).await;
    }
    let needed = taken();
    // Counts are for two followers over ten seconds.
    assert!((78..=82).contains(&when_idle) && needed > 190, "{when_idle} and {needed}");
}

#[tokio::test(start_paused = true)]
async fn write_ends_idle_lease_of_dead_leader() {
    for (writer, later) in [(1, 0), (2, 0), (1, 100), (2, 200), (1, 500), (2, 700)] {
        let cluster = idle_cluster().await;
        cluster.board.unplug(cluster.nodes[0].id());
        let died = Instant::now();
        let _ = timeout(Duration::from_millis(later), std::future::pending::<()>()).await;
        cluster.nodes[writer].propose(put(2, "key", "after", vec![])).await.expect("two of three are a quorum");
        let limit = Duration::from_millis(later.max(300) + 100);
        assert!(died.elapsed() < limit, "at node {writer}, {later} ms later: {:?}", died.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn idle_leader_is_replaced_within_a_second() {
    let cluster = idle_cluster().await;
    let old = cluster.nodes[0].id();
    let mut leadership = cluster.nodes[1].leadership();
    cluster.board.unplug(old);
    let replaced = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != old));
    assert!(timeout(SECOND, replaced).await.is_ok());
}

/// Returns an idle cluster of `voters` and one learner, each at a site of its own.
async fn distant_cluster(voters: u64) -> Cluster {
    let mut cluster = Cluster::start(voters).await;
    cluster.board.is_distant.store(true, Ordering::Relaxed);

    let learner = NodeId(voters + 1);
    cluster.nodes.push(start_node(&cluster.board, learner).await);
    cluster.nodes[0].add_learner(learner).await.expect("the leader accepts learners");
    wait(|| cluster.nodes[1].leadership().borrow().leader.is_some()).await;

    led_for(&cluster, SECOND * 21).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn distant_followers_get_few_rpcs_and_stay_in_contact() {
    for (voters, expected) in [(1, 0), (3, 10)] {
        let cluster = distant_cluster(voters).await;

        cluster.board.requests.store(0, Ordering::Relaxed);
        for _ in 0..30 {
            led_for(&cluster, SECOND / 2).await;
            assert_eq!(cluster.nodes[0].behind(), None);
        }
        assert_eq!(cluster.board.requests.load(Ordering::Relaxed), expected, "{voters} voters");

        // This returns only after the learner has applied the write.
        let write = cluster.nodes[voters as usize].propose(put(1, "key", "value", vec![]));
        timeout(SECOND / 10, write).await.expect("no wait for a heartbeat").expect("the learner has a leader");
    }
}

#[tokio::test(start_paused = true)]
async fn quiet_learner_that_lost_its_log_is_refilled() {
    let cluster = distant_cluster(1).await;
    cluster.nodes[1].shutdown().await;
    cluster.board.unplug(NodeId(2));
    let _ = timeout(SECOND * 3, std::future::pending::<()>()).await;

    let learner = start_node(&cluster.board, NodeId(2)).await;
    wait(|| learner.status().last_applied == cluster.nodes[0].status().last_applied).await;
}

#[tokio::test(start_paused = true)]
async fn skipped_rounds_do_not_confirm_reads() {
    for phase in 0..3 {
        let cluster = distant_cluster(3).await;
        led_for(&cluster, SECOND * phase).await;

        cluster.board.unplug(NodeId(1));
        let cut_off = Instant::now();
        assert!(cluster.nodes[0].read(Freshness::Linearizable).await.is_err());

        wait(|| cluster.nodes[0].behind().is_some()).await;
        assert!(cut_off.elapsed() < SECOND * 4);
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_restarts_alone_has_last_change_except_a_lease() {
    for (key, is_applied) in [("core/services/a/b", true), ("coordination.k8s.io/leases/a/b", false)] {
        let mut cluster = idle_cluster().await;
        cluster.nodes[1].propose(put(2, key, "value", vec![])).await.expect("a quorum");
        led_for(&cluster, SECOND * 3).await;

        for node in &cluster.nodes {
            cluster.board.unplug(node.id());
        }
        cluster.nodes.remove(1).shutdown().await;

        let alone = start_on(&cluster.board, NodeId(2), &cluster.disks[1], Config::default()).await;
        let view = alone.read(Freshness::Any).await.expect("a local read");
        assert_eq!(view.get(key).is_some(), is_applied, "{key}");
    }
}
