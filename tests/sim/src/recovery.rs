//! Simulates `mesh recover`: the only voter's disk is lost, and the other member continues alone with its own state.
//!
//! Raft's guarantee ends there, and writes that only the lost voter acknowledged are lost. These must hold instead:
//!
//! - The survivor's state is a prefix of the old history.
//! - No later write is lost or applied twice.
//! - The old member, whose disk reappears with the old history, has no effect. `net` rejects it by its identity, which
//!   is assumed here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::{RecordedState, RecoverError, start_new_history};
use net_cluster::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{Command, Incarnation, RequestId, Revision, View};

use crate::chaos::Chaos;
use crate::client;
use crate::history::{Action, Completion, Operation, Value};
use crate::hosts::Hosts;
use crate::invariants::{disturbs_nobody, recovers};
use crate::machine::Machine;
use crate::watcher::Change;
use crate::world::World;

/// The machine whose disk is lost. `SURVIVOR` is the one that continues.
const LOST: u64 = 1;
pub(crate) const SURVIVOR: u64 = 2;

/// Maximum time for which the survivor is cut off before the loss. Writes acknowledged in that time are lost.
const MAX_SURVIVOR_LAG: Duration = Duration::from_secs(3);

/// How long the old member runs next to the new history: many elections.
const OLD_MEMBER_RUN_TIME: Duration = Duration::from_secs(5);

/// The history before a recovery, and the state that the new history started from.
#[derive(Debug, Default)]
pub struct PreRecovery {
    /// The clients' operations.
    pub operations: Vec<Operation>,
    /// The changes that the lost voter's watcher saw.
    pub watched: Vec<Change>,
    /// The survivor's revision in the old history.
    pub revision: u64,
    /// Each register's value and write count.
    pub registers: Vec<(Value, i64)>,
}

impl PreRecovery {
    fn new(operations: Vec<Operation>, watched: Vec<Change>, view: &View) -> Self {
        let held = |register| (client::value(view, register), view.counter(&client::counter(register)));
        Self { operations, watched, revision: view.revision().0, registers: (0..client::KEYS).map(held).collect() }
    }

    /// Returns a register's value and write count.
    pub fn register(&self, register: u32) -> (Value, i64) {
        self.registers.get(register as usize).copied().unwrap_or_default()
    }

    /// Returns the new history's initial state as write operations.
    pub fn as_operations(&self) -> impl Iterator<Item = Operation> {
        let held = (0..client::KEYS).map(|register| (register, self.register(register).0));
        held.filter(|(_, value)| *value != 0).map(|(key, value)| Operation {
            key,
            action: Action::Write(value),
            called_at: 0,
            completion: Completion::Completed(1),
        })
    }

    /// Returns the number of acknowledged writes that the survivor did not have.
    pub fn lost(&self) -> usize {
        let later = self.watched.iter().filter(|change| change.revision > self.revision);
        let later: BTreeSet<Value> = later.map(|change| change.value).collect();
        let acknowledged = |operation: &&Operation| match (operation.action, operation.completion) {
            (Action::Write(value), Completion::Completed(_)) => later.contains(&value),
            _ => false,
        };
        self.operations.iter().filter(acknowledged).count()
    }
}

/// Checks that the survivor started from a prefix of the old history.
///
/// # Errors
/// Names a register with an unexpected value.
pub fn began_with_a_prefix(before: &PreRecovery) -> Result<(), String> {
    let mut folded: BTreeMap<&str, (Value, i64)> = BTreeMap::new();
    for change in before.watched.iter().filter(|change| change.revision <= before.revision) {
        let (value, count) = folded.entry(&change.key).or_default();
        *value = change.value;
        *count += 1;
    }
    // The last entries may have reached the survivor before the voter itself had persisted them.
    let ahead = before.watched.last().map_or(0, |change| change.revision) < before.revision;

    let has_unknown_outcome = |key, value| {
        let unanswered = |operation: &Operation| operation.completion == Completion::Unknown && operation.key == key;
        before.operations.iter().any(|operation| unanswered(operation) && operation.action == Action::Write(value))
    };

    for register in 0..client::KEYS {
        let watched = folded.get(&*client::key(register)).copied().unwrap_or_default();
        let held = before.register(register);
        if watched != held && !(ahead && has_unknown_outcome(register, held.0)) {
            return Err(format!(
                "register {register} began with {held:x?}, revision {} had {watched:x?}",
                before.revision
            ));
        }
    }

    Ok(())
}

impl World {
    /// Loses the voter's disk and recovers from the other member. The old member then reappears, is wiped and rejoins.
    /// All faults are reverted first.
    pub(crate) fn lose_voter_and_recover(&self, sim: &mut Hosts<'_>, chaos: &mut Chaos<'_>) {
        let mut rng = StdRng::seed_from_u64(self.seed);
        chaos.revert_all(sim);
        // The survivor may just have been wiped, and then both disks would be lost.
        self.step_until(sim, "the survivor's log", || self.all_caught_up());

        sim.wire.cut(LOST, SURVIVOR);
        self.run_for(sim, MAX_SURVIVOR_LAG.mul_f64(rng.random()));
        for number in [LOST, SURVIVOR] {
            self.machines[&number].cut_power();
            sim.stop(number);
            self.nodes.lock().remove(&number);
        }

        sim.wire.repair(LOST, SURVIVOR);
        sim.wire.refuse(self.machines[&LOST].id());
        if let Err(why) = self.recover(&self.machines[&SURVIVOR]) {
            return self.record_violation("recovers", recovers::failure_message(why));
        }

        let start = |sim: &mut Hosts<'_>, number| sim.start(number).expect("building a runtime does not fail");
        start(sim, SURVIVOR);
        let leads =
            || self.nodes.lock().get(&SURVIVOR).is_some_and(|node| node.leadership().borrow().own_first_entry_applied);
        self.step_until(sim, "the survivor's leadership", leads);

        // The old member comes back with the old history, and must not disturb the survivor's term.
        let term = self.term();
        start(sim, LOST);
        self.run_for(sim, OLD_MEMBER_RUN_TIME);
        if let Err(message) = disturbs_nobody::check(&(term, true), &(self.term(), leads())) {
            self.record_violation("disturbs_nobody", message);
        }

        self.nodes.lock().remove(&LOST);
        self.machines[&LOST].wipe();
        start(sim, LOST);
    }

    /// Does what `mesh recover` does, on a new disk.
    fn recover(&self, survivor: &Machine) -> Result<(), RecoverError> {
        let recorded = RecordedState::read(&survivor.power_on())?;
        let operations = self.history.restart();
        let watched = self.seen[&LOST].changes();
        let before = PreRecovery::new(operations, watched, &recorded.state.view());

        survivor.replace_disk();
        let command = Command { request: RequestId(u128::MAX), guards: Vec::new(), ops: Vec::new() };
        let state = start_new_history(&survivor.power_on(), recorded, survivor.id(), &command, Incarnation(1))?;
        survivor.kill();

        let Revision(beginning) = state.revision();
        self.seen.values().for_each(|seen| seen.restart(beginning));
        *self.pre_recovery.lock() = Some(before);
        Ok(())
    }

    fn term(&self) -> Option<u64> {
        self.nodes.lock().get(&SURVIVOR).map(|node| node.leadership().borrow().term)
    }

    /// Lets time pass without new faults.
    fn run_for(&self, sim: &mut Hosts<'_>, length: Duration) {
        let end = sim.elapsed() + length;
        while sim.elapsed() < end {
            self.step(sim);
        }
    }

    /// Returns whether this node belongs to an abandoned history.
    pub(crate) fn is_forgotten(&self, id: NodeId) -> bool {
        self.wire.refuses(id)
    }
}
