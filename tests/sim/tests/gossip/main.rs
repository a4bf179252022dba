//! Simulates how the membership spreads by gossip, in virtual time with a round trip of 50 ms.
//!
//! A seed fixes the members' IDs, and with them their neighbors. Keys and chitchat's choices differ between runs.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod cluster;
mod network;

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::{Cluster, Node};
use membership_core::Role;
use net_cluster::gossip::{Link, LinkError, Records};
use tokio::time::{Instant, sleep, timeout};

/// How long a change may take to reach 64 members.
const SPREAD_LIMIT: Duration = Duration::from_secs(2);

/// Long enough for a member to try all others as its neighbor.
const SEARCH_LIMIT: Duration = Duration::from_secs(30);

const HOUR: Duration = Duration::from_secs(3600);

async fn within(limit: Duration, what: &str, event: impl Future<Output = ()>) {
    let started = Instant::now();
    assert!(timeout(limit, event).await.is_ok(), "{what} took over {limit:?}");
    println!("{what}: {:?}", started.elapsed());
}

async fn dial(from: &Node, to: &Node) -> Result<(), LinkError> {
    Link::connect(from.gossip.clone(), &from.dialer, to.record.id).await.map(drop)
}

/// Changes a member's record, and waits until each of `readers` has it.
async fn spread_record(author: &Node, readers: impl IntoIterator<Item = &Node>) {
    author.gossip.publish("changed", &true).unwrap();

    let has_arrived = |records: &Records| records[&author.record.id].section("changed") == Some(true);
    for reader in readers {
        reader.gossip.records().wait_for(has_arrived).await.unwrap();
    }
}

/// Makes each kind of change, and checks that no worker needs a voter for it.
async fn changes_spread(seed: u64, size: usize, limit: Duration) {
    let mut cluster = Cluster::start(seed, 5, size - 1).await;
    let stayers = cluster.nodes[..size - 2].to_vec();
    let polls = || stayers.iter().map(|node| node.polls.load(Ordering::Relaxed)).sum::<usize>();
    let polls_before = polls();

    let leaver = cluster.nodes[size - 2].clone();
    cluster.join(Role::Worker);
    within(limit, "a join", cluster.converged()).await;

    cluster.set_role(&stayers[7], Role::Standby);
    within(limit, "a change of role", cluster.converged()).await;

    cluster.remove(&leaver);
    within(limit, "a removal", cluster.converged()).await;

    within(limit, "a record", spread_record(&stayers[9], stayers.iter().map(AsRef::as_ref))).await;
    assert_eq!(polls(), polls_before, "seed {seed}");
}

#[tokio::test(start_paused = true)]
async fn changes_reach_64_members_without_a_poll() {
    for seed in sim::seeds(3) {
        changes_spread(seed, 64, SPREAD_LIMIT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn changes_reach_256_members_without_a_poll() {
    changes_spread(1, 256, SPREAD_LIMIT * 5).await;
}

#[tokio::test(start_paused = true)]
async fn worker_without_voters_follows_its_only_neighbor() {
    for seed in sim::seeds(20) {
        let mut cluster = Cluster::start(seed, 3, 12).await;
        let [worker, neighbor, leaver] = [3, 4, 5].map(|index| cluster.nodes[index].clone());

        cluster.cut_from_voters(&worker);
        cluster.cut_from_voters(&leaver);
        for other in &cluster.nodes[6..] {
            cluster.network.cut(worker.record.id, other.record.id);
        }
        for other in cluster.nodes[6..].iter().chain([&neighbor]) {
            cluster.network.cut(leaver.record.id, other.record.id);
        }
        let polls = worker.polls.load(Ordering::Relaxed);

        let newcomer = cluster.join(Role::Worker);
        within(SEARCH_LIMIT, "the join", cluster.converged()).await;
        dial(&newcomer, &worker).await.unwrap();
        dial(&leaver, &worker).await.unwrap();

        cluster.remove(&leaver);
        within(SEARCH_LIMIT, "the removal", cluster.converged()).await;
        let refusal = dial(&leaver, &worker).await.unwrap_err();

        assert!(refusal.to_string().contains("may not call"), "seed {seed}: {refusal}");
        assert_eq!(worker.polls.load(Ordering::Relaxed), polls, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn records_reach_64_members_without_voters() {
    let cluster = Cluster::start(1, 5, 69).await;
    let workers = &cluster.nodes[5..];
    for worker in workers {
        cluster.cut_from_voters(worker);
    }

    within(SPREAD_LIMIT, "a record", spread_record(&workers[0], workers.iter().map(AsRef::as_ref))).await;
}

#[tokio::test(start_paused = true)]
async fn worker_that_missed_too_much_catches_up_from_a_voter() {
    let mut cluster = Cluster::start(1, 1, 3).await;
    let worker = cluster.nodes[2].clone();
    let polls = worker.polls.load(Ordering::Relaxed);

    for _ in 0..30 {
        cluster.join(Role::Worker);
    }
    within(SPREAD_LIMIT, "the burst", cluster.converged()).await;
    assert_eq!(worker.polls.load(Ordering::Relaxed), polls + 1);
}

#[tokio::test(start_paused = true)]
async fn idle_rounds_cost_little_at_any_size() {
    const HOURS: u32 = 4;

    // The rest of 0.5 GB is left for QUIC and for the heartbeats between neighbors.
    const MONTHLY_BYTES_MAX: usize = 200_000_000;

    for (voters, size) in [(1, 2), (5, 7), (5, 63)] {
        let cluster = Cluster::start(1, voters, size).await;
        cluster.network.traffic.lock().clear();
        sleep(HOUR * HOURS).await;

        let busiest = *cluster.network.traffic.lock().values().max().unwrap();
        let monthly = busiest * (30 * 24 / HOURS) as usize;
        println!("{size} members: at most {monthly} bytes a month");
        assert!(monthly < MONTHLY_BYTES_MAX);
    }
}
