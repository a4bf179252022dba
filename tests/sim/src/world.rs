//! Builds a cluster from a seed, injects faults, heals them and reports the result.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use consensus::Node;
use futures::FutureExt;
use net_cluster::NodeId;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use store::View;
use tokio::sync::watch;

use crate::chaos::{Chaos, LATENCY};
use crate::flaw::Flaw;
use crate::history::History;
use crate::hosts::Hosts;
use crate::invariants::{one_leader_a_term, quorum_reforms, survival, voters_stay};
use crate::liveness::Probes;
use crate::machine::Machine;
use crate::machine_main::run_machine;
use crate::network_faults::NetworkFaults;
use crate::plan::Plan;
use crate::recovery::{PreRecovery, SURVIVOR};
use crate::report::Report;
use crate::trace;
use crate::watcher::WatchLog;
use crate::wire::Wire;

/// Maximum virtual time for bootstrapping the cluster, and again for converging after the faults.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Steps between checks of the voter set.
const CHECK_STEPS: u64 = 16;

/// The stage of a run, which clients and nodes follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Bootstrap,
    Chaos,
    Converge,
}

/// The state of a run that outlives node crashes.
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) seed: u64,
    pub(crate) stage: watch::Sender<Stage>,
    pub(crate) network_faults: NetworkFaults,
    pub(crate) wire: Wire,
    pub(crate) history: History,
    pub(crate) probes: Probes,
    pub(crate) machines: BTreeMap<u64, Arc<Machine>>,
    pub(crate) seen: BTreeMap<u64, WatchLog>,
    pub(crate) nodes: Mutex<BTreeMap<u64, Arc<Node>>>,
    pub(crate) final_states: Mutex<BTreeMap<u64, View>>,
    pub(crate) clients_started: Mutex<u32>,
    pub(crate) pre_recovery: Mutex<Option<PreRecovery>>,
    steps: Mutex<u64>,
    /// Each node's last traced progress and term.
    last_traced: Mutex<BTreeMap<u64, (u64, u64)>>,
    /// The leader of each term.
    leaders: Mutex<BTreeMap<u64, u64>>,
    /// Nodes on which Raft stopped by itself.
    raft_stopped: Mutex<BTreeSet<u64>>,
    violations: Mutex<Vec<(&'static str, String)>>,
}

/// Runs one cluster through faults and healing. Violations are in the report.
pub fn run(seed: u64, plan: &Plan) -> Report {
    let began = Instant::now();
    consensus::seed_thread(seed);
    trace::start();

    let world = Arc::new(World::new(seed, plan));
    let mut sim = build(&world).expect("building a runtime does not fail");
    let on_stop = |number| drop(world.nodes.lock().remove(&number));
    let mut chaos = Chaos::new(
        &world.machines,
        &world.network_faults,
        on_stop,
        |number| world.may_be_lost(number),
        || world.all_caught_up(),
    );

    // Odd seeds bootstrap under the condition. Even seeds meet it with a running cluster.
    let is_imposed_late = seed.is_multiple_of(2);
    if !is_imposed_late && let Some(condition) = plan.condition {
        world.impose(condition);
    }

    if world.bootstrap(&mut sim) {
        world.stage.send_replace(Stage::Chaos);
        if is_imposed_late && let Some(condition) = plan.condition {
            world.impose(condition);
        }
        match plan.condition {
            Some(condition) => world.check_liveness(&mut sim, &mut chaos, condition),
            None => world.inject_faults(&mut sim, &mut chaos),
        }

        if plan.recovers {
            world.lose_voter_and_recover(&mut sim, &mut chaos);
            world.inject_faults(&mut sim, &mut chaos);
        }

        world.stage.send_replace(Stage::Converge);
        chaos.revert_all(&mut sim);
        world.converge(&mut sim);
    }

    let faults = std::mem::take(&mut chaos.counts);
    let simulated = sim.elapsed();
    drop(sim);
    world.report(simulated, began.elapsed(), faults)
}

fn build(world: &Arc<World>) -> io::Result<Hosts<'static>> {
    let host_main = {
        let world = world.clone();
        move |number| run_machine(world.clone(), number).boxed()
    };
    let mut hosts = Hosts::new(world.wire.clone(), host_main);
    (1..=world.plan.nodes).try_for_each(|number| hosts.start(number))?;
    Ok(hosts)
}

impl World {
    fn new(seed: u64, plan: &Plan) -> Self {
        let ids = 1..=plan.nodes;
        Self {
            plan: plan.clone(),
            seed,
            stage: watch::Sender::new(Stage::Bootstrap),
            network_faults: NetworkFaults::new(seed),
            wire: Wire::new(seed, LATENCY),
            history: History::default(),
            probes: Probes::default(),
            machines: ids
                .clone()
                .map(|id| (id, Arc::new(Machine::new(seed, id, plan.flaw.and_then(Flaw::seeded_bug)))))
                .collect(),
            seen: ids.map(|id| (id, WatchLog::default())).collect(),
            nodes: Mutex::default(),
            final_states: Mutex::default(),
            clients_started: Mutex::default(),
            pre_recovery: Mutex::default(),
            steps: Mutex::default(),
            last_traced: Mutex::default(),
            leaders: Mutex::default(),
            raft_stopped: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    /// Returns each machine's current node ID, excluding removed nodes.
    pub(crate) fn ids(&self) -> BTreeSet<NodeId> {
        self.machines.values().map(|machine| machine.id()).filter(|id| !self.is_forgotten(*id)).collect()
    }

    /// Returns the desired voters.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let voters = self.machines.iter().filter(|(number, _)| self.should_vote(**number));
        voters.map(|(_, machine)| machine.id()).collect()
    }

    /// Returns whether this machine's node should be a voter.
    fn should_vote(&self, number: u64) -> bool {
        if self.pre_recovery.lock().is_some() { number == SURVIVOR } else { number <= self.plan.voters }
    }

    /// Returns whether this machine's disk may be lost: it is a learner, or a leader has the full set of more than two
    /// voters.
    fn may_be_lost(&self, number: u64) -> bool {
        if !self.should_vote(number) {
            return true;
        }

        let all = self.voters();
        let leads = |node: &Node| node.leadership().borrow().own_first_entry_applied;
        let has_all_voters = |node: &Arc<Node>| {
            let status = node.status();
            status.voters == all && !status.changing
        };
        all.len() > 2 && self.nodes.lock().values().filter(|node| leads(node)).any(has_all_voters)
    }

    /// Returns whether all machines are up and a leader knows that they have the whole log.
    pub(crate) fn all_caught_up(&self) -> bool {
        let all = self.ids();
        let knows = |node: &Arc<Node>| {
            let status = node.status();
            let ready = status.followers.iter().filter(|follower| follower.caught_up && follower.lag == 0);
            node.leadership().borrow().own_first_entry_applied && ready.count() + 1 == all.len()
        };
        self.nodes.lock().len() == all.len() && self.nodes.lock().values().any(knows)
    }

    /// Returns whether all machines are up, none reports a rollback, and each sees the desired voter set.
    pub(crate) fn all_vote(&self) -> bool {
        let voters = self.voters();
        let agrees = |status: &consensus::Status| !status.rolled_back && !status.changing && status.voters == voters;
        let nodes = self.nodes.lock();
        nodes.len() == self.ids().len() && nodes.values().all(|node| agrees(&node.status()))
    }

    pub(crate) fn record_violation(&self, invariant: &'static str, message: String) {
        let mut observed = self.violations.lock();
        if !observed.iter().any(|(name, _)| *name == invariant) {
            observed.push((invariant, message));
        }
    }

    /// Records that Raft stopped on a node, unless its machine lost power. Never returns.
    pub(crate) async fn report_raft_stopped(&self, id: u64, why: &str) -> io::Result<()> {
        if !self.machines[&id].is_off() {
            self.record_violation("survival", survival::raft_stopped(id, why));
            self.raft_stopped.lock().insert(id);
        }
        std::future::pending().await
    }

    /// Steps until `done` holds. Records a violation and returns false on timeout.
    pub(crate) fn step_until(&self, sim: &mut Hosts<'_>, what: &str, done: impl Fn() -> bool) -> bool {
        let end = sim.elapsed() + TIMEOUT;
        while !done() {
            self.step(sim);
            if sim.elapsed() >= end {
                let states: Vec<_> = self.nodes.lock().iter().map(|(id, node)| (*id, node.status())).collect();
                self.record_violation("quorum_reforms", quorum_reforms::timed_out(what, TIMEOUT, states));
                return false;
            }
        }
        true
    }

    pub(crate) fn step(&self, sim: &mut Hosts<'_>) {
        if let Err(error) = sim.step() {
            self.record_violation("survival", survival::host_exited(sim.elapsed(), error));
        }

        *self.steps.lock() += 1;
        let check_voters = self.steps.lock().is_multiple_of(CHECK_STEPS);
        for (id, node) in &*self.nodes.lock() {
            let leadership = *node.leadership().borrow();
            let progress = (node.progress().borrow().index, leadership.term);
            if self.last_traced.lock().insert(*id, progress) != Some(progress) {
                trace::record("progress", (id, progress));
            }
            if leadership.leader == Some(self.machines[id].id()) {
                self.check_leader(*id, node, leadership.term, check_voters);
            }
        }
    }

    fn check_leader(&self, id: u64, node: &Node, term: u64, check_voters: bool) {
        if let Err(message) = one_leader_a_term::check(&mut self.leaders.lock(), term, id) {
            self.record_violation("one_leader_a_term", message);
        }

        if check_voters
            && *self.stage.borrow() > Stage::Bootstrap
            && let Err(message) = voters_stay::check(&node.status(), self.plan.voters - self.rolled_back())
        {
            self.record_violation("voters_stay", message);
        }
    }

    /// Returns the number of machines that must not vote until they have been learners.
    fn rolled_back(&self) -> u64 {
        self.machines.values().filter(|machine| machine.is_rolled_back()).count() as u64
    }

    fn bootstrap(&self, sim: &mut Hosts<'_>) -> bool {
        let all = self.ids();
        let voters = self.voters();
        self.step_until(sim, "founding", || {
            let nodes = self.nodes.lock();
            let is_bootstrapped = |node: &Arc<Node>| {
                let status = node.status();
                status.voters == voters
                    && !status.changing
                    && all.difference(&voters).all(|id| status.learners.contains(id))
            };
            nodes.len() as u64 == self.plan.nodes && nodes.values().all(is_bootstrapped)
        })
    }

    fn inject_faults(&self, sim: &mut Hosts<'_>, chaos: &mut Chaos<'_>) {
        // Use different faults than before the recovery.
        let after_recovery = u64::from(self.pre_recovery.lock().is_some());
        let mut rng = StdRng::seed_from_u64(self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(after_recovery));

        let end = sim.elapsed() + self.plan.chaos;
        let mut next = sim.elapsed();
        while sim.elapsed() < end {
            if sim.elapsed() >= next {
                chaos.inject(sim, &self.plan.random_fault(&mut rng));
                next = sim.elapsed() + self.plan.pause(&mut rng);
            }

            let now = sim.elapsed();
            chaos.follow_up(sim, now);
            self.step(sim);
        }
    }

    fn converge(&self, sim: &mut Hosts<'_>) {
        let is_running = |id: &u64| !self.raft_stopped.lock().contains(id);
        let all_read =
            || self.machines.keys().filter(|id| is_running(id)).all(|id| self.final_states.lock().contains_key(id));
        if !self.step_until(sim, "converging", all_read) {
            return;
        }

        let none_rolled_back = || self.machines.values().all(|machine| !machine.is_rolled_back());
        if !self.step_until(sim, "the vote of a node whose disk was rolled back", none_rolled_back) {
            return;
        }

        let newest = |changes: &WatchLog| changes.changes().last().map(|change| change.revision);
        self.step_until(sim, "the watchers' last events", || {
            let mut last_revisions = self.seen.iter().filter(|(id, _)| is_running(id)).map(|(_, seen)| newest(seen));
            let first = last_revisions.next();
            last_revisions.all(|last| Some(last) == first)
        });
    }

    fn report(&self, simulated: Duration, real: Duration, faults: BTreeMap<&'static str, u64>) -> Report {
        let broken = self.raft_stopped.lock().clone();
        Report {
            seed: self.seed,
            operations: self.history.operations(),
            observed: self.violations.lock().clone(),
            trace: trace::finish(),
            faults,
            watchers: self.seen.iter().filter(|(id, _)| !broken.contains(id)).map(|(_, seen)| seen.changes()).collect(),
            final_states: self.final_states.lock().values().cloned().collect(),
            pre_recovery: self.pre_recovery.lock().take(),
            simulated,
            real,
        }
    }
}
