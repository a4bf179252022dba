//! Tests detours between open members on a plain network.

use super::*;

fn plain_cluster(internet: &Arc<Internet>, size: usize) -> Vec<Node> {
    let nodes = cluster(internet, &vec![None; size]);
    for node in &nodes {
        let topology = Topology { relays_detours: true, relay_rate: 1 << 30, ..Topology::default() };
        node.endpoint.router().set_topology(topology);
    }
    nodes
}

#[tokio::test]
async fn connection_takes_a_detour_and_returns() {
    let check = async |cuts: &[(usize, usize)]| {
        let internet = Internet::new();
        let nodes = plain_cluster(&internet, 3);
        let mut conversation = Conversation::open(&nodes[0], &nodes[1]).await;

        for &(from, to) in cuts {
            internet.cut(nodes[from].address, nodes[to].address);
        }
        conversation.until(|path| path.via == Via::Relay(nodes[2].id())).await;
        with_timeout(nodes[1].call(nodes[0].id(), Protocol::Rpc, 1)).await.unwrap();

        internet.repair();
        let flags = [0, 1].map(|index| nodes[index].endpoint.router().detour_flag());
        conversation.until(|_| !flags.iter().any(DetourFlag::is_set)).await;

        internet.unplug(nodes[2].address);
        conversation.until(is_direct).await;
    };

    tokio::join!(check(&[(0, 1), (1, 0)]), check(&[(0, 1)]), check(&[(1, 0)]));
}

#[tokio::test]
async fn first_dial_finds_the_only_member_that_can_and_may_relay() {
    let internet = Internet::new();
    let nodes = plain_cluster(&internet, 7);
    let [caller, peer, others @ ..] = &nodes[..] else { unreachable!() };

    let order = Topology::default().detour_relays(caller.id(), others.iter().map(Node::id));
    let nth = |index: usize| others.iter().find(|node| node.id() == order[index]).unwrap();
    for node in [caller, nth(0), nth(1)] {
        internet.cut(node.address, peer.address);
    }
    nth(2).endpoint.router().set_topology(Topology { relay_rate: 1 << 30, ..Topology::default() });
    internet.unplug(nth(3).address);

    // This dial starts the search. It usually times out after its 2 s, because the fifth member is not queried until
    // the second round, which begins after 1.6 s.
    let router = caller.endpoint.router();
    let _ = with_timeout(caller.call(peer.id(), Protocol::Rpc, 1)).await;
    wait_until(|| router.links.load().by_peer.contains_key(&order[0])).await;

    // A search ends after a fixed time, which may be too short on a busy machine. Like any caller of `suspect`, the
    // test therefore repeats its report.
    wait_until(|| {
        router.suspect(peer.id());
        router.is_diverted(peer.address)
    })
    .await;

    with_timeout(caller.call(peer.id(), Protocol::Rpc, 1)).await.unwrap();
    assert_eq!(router.paths()[&peer.id()].via, Via::Relay(order[4]));
}

#[tokio::test]
async fn detour_survives_the_loss_of_its_relay() {
    let internet = Internet::new();
    let nodes = plain_cluster(&internet, 4);
    let mut conversation = Conversation::open(&nodes[0], &nodes[1]).await;

    internet.cut(nodes[0].address, nodes[1].address);
    let first = conversation.until(|path| path.via.is_relayed()).await.via;

    internet.unplug(nodes.iter().find(|node| first == Via::Relay(node.id())).unwrap().address);
    conversation.until(|path| path.via != first).await;
}
