//! Tests that an overlay evaluates its paths whenever it has any.

use super::*;

/// Waits until the node has fitness reports from exactly these peers.
fn await_reports(node: &Node, peers: &[NodeId]) {
    let mut quality = node.overlay().engine.upgrade().unwrap().fitness.quality.subscribe();

    let wait = async { quality.wait_for(|quality| quality.reports.keys().eq(peers)).await.map(drop) };
    node.runtime.block_on(async { tokio::time::timeout(TIMEOUT, wait).await }).unwrap().unwrap();
}

#[test]
fn lone_node_resumes_evaluation_when_it_gets_a_peer() {
    let [mut a, mut b] = pair([1280, 1280]);
    a.peers.send_replace(Vec::new());
    a.start();
    b.start();

    // In the first round, the peer may arrive before the evaluation has paused. In the second, it cannot.
    for _ in 0..2 {
        a.peers.send_replace(vec![b.as_peer()]);
        await_reports(&a, &[b.id()]);

        a.peers.send_replace(Vec::new());
        await_reports(&a, &[]);
    }
}
