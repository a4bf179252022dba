//! Tests a connection that delivers heartbeats but no entries.

use std::time::Duration;

use tokio::time::sleep;

use super::{Cluster, NodeId};

#[tokio::test(start_paused = true)]
async fn a_follower_without_progress_is_reported_and_gets_a_new_connection() {
    let cluster = Cluster::start(3).await;
    let leader = &cluster.nodes[0];
    let follower = || leader.status().followers.into_iter().find(|follower| follower.id == NodeId(3)).expect("known");

    // Unplugging ends the channels that are open.
    cluster.board.stuck.lock().insert(NodeId(3));
    cluster.board.unplug(NodeId(3));
    // awaited: nothing. Time is simulated, and passes only once the channels' tasks have ended.
    sleep(Duration::from_millis(10)).await;
    cluster.board.plug(&cluster.nodes[2]);
    leader.add_learner(NodeId(4)).await.expect("two voters are a quorum");

    let mut was_reported = false;
    for _ in 0..30_000 {
        was_reported |= follower().is_stalled;
        if follower().lag == 0 && was_reported {
            break;
        }
        // awaited: the loop's condition. The report is brief, so each simulated millisecond is checked.
        sleep(Duration::from_millis(1)).await;
    }

    assert!(was_reported);
    assert!(follower().lag == 0 && !follower().is_stalled, "{:?}", follower());
}
