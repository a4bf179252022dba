//! Tests an idle leader, in virtual time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use store::Storage;
use tokio::time::{Instant, timeout};

use super::{Cluster, put};

const SECOND: Duration = Duration::from_secs(1);

/// Lets time pass and asserts that the leader does not change.
async fn led_for(cluster: &Cluster, time: Duration) {
    let mut leadership = cluster.nodes[1].leadership();
    leadership.mark_unchanged();
    assert!(timeout(time, leadership.changed()).await.is_err(), "now: {:?}", *leadership.borrow());
}

async fn idle_cluster() -> Cluster {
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
    let (old, mut leadership) = (cluster.nodes[0].id(), cluster.nodes[1].leadership());
    cluster.board.unplug(old);
    let replaced = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != old));
    assert!(timeout(SECOND, replaced).await.is_ok());
}
