//! What runs on one simulated machine from power-on to crash: the node, its clients and its watcher.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use consensus::{Config, Follower, Node, Status};
use net_cluster::rpc::Handlers;
use net_cluster::{NodeId, Pace};
use store::{Freshness, Storage};
use tokio::time::sleep;

use crate::flaw::Flaw;
use crate::machine::machine_of;
use crate::network::{SimDial, serve};
use crate::plan::Plan;
use crate::world::{Stage, World};
use crate::{client, liveness};

/// Delay before restarting a node whose disk was full.
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// The node that bootstraps the cluster on its first start.
const FIRST_NODE: NodeId = NodeId(1);

/// Interval at which a leader reconciles the voter set.
const RECONCILE_PERIOD: Duration = Duration::from_millis(200);

/// Interval for checking openraft's invariants. openraft could do that on every access, but too slowly.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// A follower this far behind counts as dead; used by [`Flaw::ShrinkVoters`] only.
const SHRINK_LAG: u64 = 4;

/// Shorter than in production, so that runs converge sooner.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(4);

/// Entries between snapshots. So few that a node that was down for some seconds needs a snapshot.
const SNAPSHOT_ENTRIES: u64 = 30;

/// Entries retained behind a snapshot.
const ENTRIES_KEPT: u64 = 1;

fn config(plan: &Plan) -> Config {
    if plan.condition.is_some() {
        // The claim under test is that the defaults suffice.
        return Config::default();
    }

    Config {
        propose_timeout: PROPOSE_TIMEOUT,
        snapshot_entries: SNAPSHOT_ENTRIES,
        entries_kept: ENTRIES_KEPT,
        ..Config::default()
    }
}

/// Runs a machine from power-on to crash. If Raft stops by itself, that is reported and the node is left as it is.
pub(crate) async fn run_machine(world: Arc<World>, number: u64) -> io::Result<()> {
    let flaw = world.plan.flaw;
    let machine = world.machines[&number].clone();
    tokio::spawn(machine.clone().run_clock());

    // In a third of the runs, each machine is at a site of its own, so the leader skips heartbeats.
    let pace = if world.seed.is_multiple_of(3) { Pace::Distant } else { Pace::Local };

    let node = loop {
        let id = machine.id();
        let dial = Arc::new(SimDial::new(id, pace, flaw, world.network_faults.clone(), world.wire.clone()));
        match Node::start(id, config(&world.plan), machine.power_on(), dial).await {
            Ok(node) => break Arc::new(node),
            Err(_) if machine.is_full() => sleep(RESTART_PAUSE).await,
            // This is what the error tells the operator to do.
            Err(_) if machine.is_corrupted() || machine.has_ignored_syncs() => machine.wipe(),
            Err(error) => return world.report_raft_stopped(number, &error.to_string()).await,
        }
    };

    let id = machine.id();
    world.nodes.lock().insert(number, node.clone());
    if id == FIRST_NODE {
        let _ = node.initialize().await; // Rejected after the first start.
    }

    if !world.is_forgotten(id) {
        tokio::spawn(reconcile_members(world.clone(), node.clone()));
        tokio::spawn(world.seen[&number].clone().watch(node.clone(), flaw));
        tokio::spawn(clients(world.clone(), node.clone()));
        tokio::spawn(final_read(world.clone(), number, node.clone()));
    }
    tokio::spawn(check_invariants(world.clone(), number, node.clone()));

    let handlers = Arc::new(Handlers::default());
    node.register(&handlers);
    let served = serve(id, handlers, world.network_faults.clone(), world.wire.clone());
    tokio::select! {
        biased;
        broken = node.broken() => world.report_raft_stopped(number, &broken.to_string()).await,
        () = served => Ok(()),
    }
}

/// On the leader, makes each machine's node a voter or learner, and removes their former identities.
async fn reconcile_members(world: Arc<World>, node: Arc<Node>) {
    loop {
        if world.plan.flaw == Some(Flaw::ShrinkVoters) {
            shrink(&node, &node.status()).await;
        }
        if node.status().rolled_back {
            world.machines[&machine_of(node.id())].mark_rollback_detected();
        }

        if node.leadership().borrow().own_first_entry_applied {
            let voters = world.voters();
            let status = node.status();
            // A delayed report counts too.
            let rolled_back = rolled_back(&status);
            rolled_back.iter().for_each(|id| world.machines[&machine_of(*id)].mark_rollback_detected());
            status.learners.iter().for_each(|id| world.machines[&machine_of(*id)].demote());

            if rolled_back.is_empty() && world.all_vote() {
                world.machines.values().for_each(|machine| machine.promote());
            }

            step_towards(&world.ids(), &voters, &node, &status).await;
        }

        sleep(RECONCILE_PERIOD).await;
    }
}

/// Takes the next steps toward the desired membership. Failed steps are retried on the next call.
async fn step_towards(all: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>, node: &Node, status: &Status) {
    let known: BTreeSet<NodeId> = status.voters.union(&status.learners).copied().collect();
    for id in all.difference(&known) {
        let _ = node.add_learner(*id).await;
    }

    let rolled_back = rolled_back(status);
    if !rolled_back.is_empty() {
        let _ = node.change_voters(status.voters.difference(&rolled_back).copied().collect()).await;
        return;
    }

    let ready = |id: &NodeId| {
        let is_ready = |follower: &Follower| follower.id == *id && follower.caught_up && !follower.rolled_back;
        *id == node.id() || status.followers.iter().any(is_ready)
    };
    let newcomers_ready = voters.difference(&status.voters).all(ready);
    if status.voters != *voters && voters.is_subset(&known) && newcomers_ready {
        let _ = node.change_voters(voters.clone()).await;
    }

    for former in status.learners.difference(all).filter(|_| status.voters == *voters) {
        let _ = node.remove(*former).await;
    }
}

/// Returns the voters whose disks were rolled back.
fn rolled_back(status: &Status) -> BTreeSet<NodeId> {
    let rolled_back = |follower: &&Follower| follower.rolled_back && status.voters.contains(&follower.id);
    status.followers.iter().filter(rolled_back).map(|follower| follower.id).collect()
}

/// Implements [`Flaw::ShrinkVoters`].
async fn shrink(node: &Node, status: &Status) {
    let behind = |follower: &&Follower| follower.lag > SHRINK_LAG;
    let dead: BTreeSet<NodeId> = status.followers.iter().filter(behind).map(|follower| follower.id).collect();
    if !dead.is_empty() {
        // A deliberate bug needs no retry.
        let _ = node.change_voters(status.voters.difference(&dead).copied().collect()).await;
    }
}

/// Checks openraft's invariants until Raft stops, which [`run_machine`] also notices.
async fn check_invariants(world: Arc<World>, number: u64, node: Arc<Node>) {
    loop {
        sleep(CHECK_PERIOD).await;
        if let Err(broken) = node.check_invariants().await {
            let _ = world.report_raft_stopped(number, &broken.to_string()).await; // Never returns.
        }
    }
}

async fn clients(world: Arc<World>, node: Arc<Node>) {
    let mut stage = world.stage.subscribe();
    let _ = stage.wait_for(|stage| *stage >= Stage::Chaos).await; // The world outlives the node.

    let mut running = tokio::task::JoinSet::new();
    if world.plan.condition.is_some() {
        running.spawn(liveness::probe(world.clone(), machine_of(node.id()), node.clone()));
    }
    for _ in 0..world.plan.clients {
        let client = {
            let mut clients_started = world.clients_started.lock();
            *clients_started += 1;
            *clients_started
        };
        let seed = world.seed ^ u64::from(client) << 20;
        running.spawn(client::work(node.clone(), world.history.clone(), client, seed, world.plan.flaw));
    }

    // Returning drops the set, which aborts the clients.
    let _ = stage.wait_for(|stage| *stage >= Stage::Converge).await;
}

/// After the faults, records this node's state with a linearizable read.
async fn final_read(world: Arc<World>, id: u64, node: Arc<Node>) {
    let mut stage = world.stage.subscribe();
    let _ = stage.wait_for(|stage| *stage >= Stage::Converge).await;
    sleep(PROPOSE_TIMEOUT + Duration::from_secs(1)).await; // Let the last proposals finish.

    loop {
        if let Ok(view) = node.read(Freshness::Linearizable).await {
            world.final_states.lock().insert(id, view);
            return;
        }
    }
}
