//! Injects faults into the simulated machines and network, and reverts them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::fault::FaultAction;
use crate::hosts::Hosts;
use crate::machine::Machine;
use crate::network_faults::NetworkFaults;
use crate::trace;

/// Maximum latency of a healthy path, rounded up to the next step.
pub(crate) const LATENCY: Duration = Duration::from_millis(12);

/// A torn write stops the node by itself. After this time it is stopped regardless.
const TORN_WRITE_TIMEOUT: Duration = Duration::from_millis(300);

/// How long all nodes must have been up before a disk is rolled back, so that its peers know its position. More recent
/// promises may be lost unnoticed.
const REPORT_DELAY: Duration = Duration::from_millis(2500);

/// Replaces [`REPORT_DELAY`] if the peers restart too, and must have persisted the position.
const PERSIST_DELAY: Duration = Duration::from_secs(7);

/// A scheduled follow-up of a fault.
#[derive(Clone, Copy, Debug)]
enum FollowUp {
    Up(u64),
    Down(u64, Duration),
    Cut(u64, u64),
    Repair(u64, u64),
    Release(u64),
    Wake(u64, Duration),
    FreeSpace(u64),
    DropIgnoredSyncs(u64, Duration),
    RollBack(u64, Duration, bool),
}

/// The active faults, their scheduled follow-ups, and counts.
pub(crate) struct Chaos<'a> {
    machines: &'a BTreeMap<u64, Arc<Machine>>,
    network_faults: &'a NetworkFaults,
    /// Called when a node stops.
    on_stop: Box<dyn Fn(u64) + 'a>,
    /// Returns whether the other nodes hold everything on this machine's disk, so that it may be lost.
    may_lose_disk: Box<dyn Fn(u64) -> bool + 'a>,
    /// Returns whether all followers have the whole log.
    is_replicated: Box<dyn Fn() -> bool + 'a>,
    down: BTreeSet<u64>,
    /// When a node last started.
    last_up: Duration,
    /// When each disk was copied for a later rollback.
    copied: BTreeMap<u64, Duration>,
    follow_ups: BTreeMap<(Duration, u64), FollowUp>,
    scheduled: u64,
    /// Number of faults of each kind.
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

impl<'a> Chaos<'a> {
    pub(crate) fn new(
        machines: &'a BTreeMap<u64, Arc<Machine>>,
        network_faults: &'a NetworkFaults,
        on_stop: impl Fn(u64) + 'a,
        may_lose_disk: impl Fn(u64) -> bool + 'a,
        is_replicated: impl Fn() -> bool + 'a,
    ) -> Self {
        Self {
            machines,
            network_faults,
            on_stop: Box::new(on_stop),
            may_lose_disk: Box::new(may_lose_disk),
            is_replicated: Box::new(is_replicated),
            down: BTreeSet::new(),
            last_up: Duration::ZERO,
            copied: BTreeMap::new(),
            follow_ups: BTreeMap::new(),
            scheduled: 0,
            counts: BTreeMap::new(),
        }
    }

    fn schedule(&mut self, at: Duration, follow_up: FollowUp) {
        self.scheduled += 1;
        self.follow_ups.insert((at, self.scheduled), follow_up);
    }

    /// Starts a fault.
    pub(crate) fn inject(&mut self, sim: &mut Hosts<'_>, action: &FaultAction) {
        tracing::info!(at = ?sim.elapsed(), ?action, "fault");
        trace::record("fault", (sim.elapsed(), action));
        *self.counts.entry(action.kind()).or_default() += 1;

        let now = sim.elapsed();
        match action {
            FaultAction::Crash(ids, length) => {
                ids.iter().for_each(|id| self.stop_node(sim, *id, *length, Machine::cut_power))
            }
            FaultAction::Kill(ids, length) => {
                ids.iter().for_each(|id| self.stop_node(sim, *id, *length, Machine::kill))
            }
            FaultAction::TornWrite(id, changes, length) => {
                if !self.down.contains(id) {
                    self.machines[id].cut_power_after(*changes);
                    self.schedule(now + TORN_WRITE_TIMEOUT, FollowUp::Down(*id, *length));
                }
            }
            FaultAction::Cut(pairs) => {
                for (from, to) in pairs {
                    sim.wire.cut(*from, *to);
                }
            }
            FaultAction::Flap(a, b, period, times) => {
                for time in 0..*times {
                    self.schedule(now + *period * (2 * time), FollowUp::Cut(*a, *b));
                    self.schedule(now + *period * (2 * time + 1), FollowUp::Repair(*a, *b));
                }
            }
            FaultAction::Stall(id, length) => {
                self.hold(sim, *id);
                self.schedule(now + *length, FollowUp::Release(*id));
            }
            FaultAction::Delay(a, b, delay) => both_directions(*a, *b, |from, to| sim.wire.slow_down(from, to, *delay)),
            FaultAction::SlowDisk(id, delay) => self.machines[id].slow_down(*delay),
            FaultAction::FullDisk(id, length) => {
                self.machines[id].fill();
                self.schedule(now + *length, FollowUp::FreeSpace(*id));
            }
            FaultAction::Pause(id, length) => {
                self.hold(sim, *id);
                self.schedule(now + *length, FollowUp::Wake(*id, *length));
            }
            FaultAction::ClockJump(id, by) => self.machines[id].jump(*by),
            FaultAction::ClockDrift(id, percent) => self.machines[id].drift(*percent),
            FaultAction::Loss(rate) => self.network_faults.change(|rates| rates.loss = *rate),
            FaultAction::Reorder(longest) => self.network_faults.change(|rates| rates.reorder_delay = *longest),
            FaultAction::Duplicate(rate) => self.network_faults.change(|rates| rates.duplicate = *rate),
            FaultAction::Wipe(id, length) => self.lose_disk(sim, *id, *length, Machine::wipe),
            FaultAction::IgnoreSyncs(id, ignoring, length) => {
                if self.can_lose_disk(*id) && (self.is_replicated)() {
                    self.machines[id].ignore_syncs();
                    self.schedule(now + *ignoring, FollowUp::DropIgnoredSyncs(*id, *length));
                }
            }
            FaultAction::BitRot(id, length) => self.lose_disk(sim, *id, *length, Machine::flip_bit),
            FaultAction::RollBack(id, length, down, all) => {
                if self.machines[id].copy() {
                    self.copied.insert(*id, now);
                }
                self.schedule(now + *length, FollowUp::RollBack(*id, *down, *all));
            }
            FaultAction::Heal => self.heal(sim),
        }
    }

    fn lose_disk(&mut self, sim: &mut Hosts<'_>, id: u64, length: Duration, fail: impl Fn(&Machine)) {
        if self.can_lose_disk(id) {
            self.stop_node(sim, id, length, |machine| {
                machine.cut_power();
                fail(machine);
            });
        }
    }

    fn can_lose_disk(&self, id: u64) -> bool {
        let is_faulty =
            |machine: &Arc<Machine>| machine.is_corrupted() || machine.is_ignoring_syncs() || machine.is_rolled_back();
        (self.may_lose_disk)(id) && !self.machines.values().any(is_faulty)
    }

    fn others(&self, id: u64) -> impl Iterator<Item = u64> + use<> {
        let all: Vec<u64> = self.machines.keys().copied().collect();
        all.into_iter().filter(move |other| *other != id)
    }

    fn stop_node(&mut self, sim: &mut Hosts<'_>, id: u64, length: Duration, fail: impl Fn(&Machine)) {
        if self.down.insert(id) {
            fail(&self.machines[&id]);
            sim.stop(id);
            (self.on_stop)(id);
            self.schedule(sim.elapsed() + length, FollowUp::Up(id));
        }
    }

    /// Runs the follow-ups that are due.
    pub(crate) fn follow_up(&mut self, sim: &mut Hosts<'_>, now: Duration) {
        while let Some(first) = self.follow_ups.first_entry().filter(|first| first.key().0 <= now) {
            match first.remove() {
                FollowUp::Up(id) => {
                    self.down.remove(&id);
                    self.last_up = now;
                    sim.start(id).expect("building a runtime does not fail");
                }
                FollowUp::Down(id, length) => self.stop_node(sim, id, length, Machine::cut_power),
                FollowUp::Cut(a, b) => both_directions(a, b, |from, to| sim.wire.cut(from, to)),
                FollowUp::Repair(a, b) => both_directions(a, b, |from, to| sim.wire.repair(from, to)),
                FollowUp::Release(id) => self.release(sim, id),
                FollowUp::Wake(id, length) => {
                    self.machines[&id].jump(length);
                    self.release(sim, id);
                }
                FollowUp::DropIgnoredSyncs(id, length) => self.stop_node(sim, id, length, Machine::drop_ignored_syncs),
                FollowUp::FreeSpace(id) => self.machines[&id].free_space(),
                FollowUp::RollBack(id, length, all) => self.roll_back(sim, id, length, all),
            }
        }
    }

    fn roll_back(&mut self, sim: &mut Hosts<'_>, id: u64, length: Duration, restart_all: bool) {
        // A more recent copy, made for another rollback, may hold everything that the peers know about.
        let is_old_copy = self.copied.get(&id).is_some_and(|copied| sim.elapsed() >= *copied + PERSIST_DELAY);
        if !is_old_copy {
            return;
        }

        let position_known_at = self.last_up + if restart_all { PERSIST_DELAY } else { REPORT_DELAY };
        if !self.down.is_empty() || sim.elapsed() < position_known_at {
            return;
        }
        if !self.can_lose_disk(id) || !(self.is_replicated)() {
            return;
        }

        self.stop_node(sim, id, length, Machine::roll_back);
        if restart_all {
            self.others(id).for_each(|other| self.stop_node(sim, other, length, Machine::cut_power));
        }
    }

    fn hold(&self, sim: &Hosts<'_>, id: u64) {
        self.others(id).for_each(|other| both_directions(id, other, |from, to| sim.wire.hold(from, to)));
    }

    fn release(&self, sim: &Hosts<'_>, id: u64) {
        self.others(id).for_each(|other| both_directions(id, other, |from, to| sim.wire.release(from, to)));
    }

    fn heal(&self, sim: &Hosts<'_>) {
        self.network_faults.clear();
        self.machines.values().for_each(|machine| machine.drift(0));

        for a in self.machines.keys() {
            for b in self.others(*a) {
                sim.wire.repair(*a, b);
                sim.wire.slow_down(*a, b, LATENCY);
            }
        }
    }

    /// Reverts all faults: starts every node, and heals every path and disk.
    pub(crate) fn revert_all(&mut self, sim: &mut Hosts<'_>) {
        while let Some((at, _)) = self.follow_ups.keys().next().copied() {
            self.follow_up(sim, at); // Stopping a node schedules its restart.
        }

        self.heal(sim);
        self.machines.values().for_each(|machine| machine.slow_down(Duration::ZERO));
    }
}

/// Applies `act` to both directions of a path.
fn both_directions(a: u64, b: u64, act: impl Fn(u64, u64)) {
    act(a, b);
    act(b, a);
}
