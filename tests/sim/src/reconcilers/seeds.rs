//! Runs [`seeds::decide`] on machines that share one configuration, through random boot orders, partitions, crashes and
//! reinstallations. Each probe, disk write and join response is a step of its own, so reports are stale and a crash can come
//! between any two steps.
//!
//! - At most one cluster is ever created, as long as one seed keeps its disk. Once another seed is a member, it can take
//!   over that part, so every seed may be reinstalled in turn.
//! - After the faults, every machine becomes a member. The exception is a reinstallation of the first seed after a pledge
//!   to it: the machines must then report that, and the documented remedy must work.

use std::collections::BTreeSet;

use membership_core::KeyFingerprint;
use membership_core::seeds::{self, ProbeError, Reason, Report, Seed, SeedState, Step};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The most steps with faults. Forming a cluster takes about a hundred without them.
const FAULTY_STEPS_MAX: u32 = 3000;

/// The steps within which the machines must settle after the faults.
const HEALTHY_STEPS: u32 = 2000;

/// A rule that is broken on purpose, to show that the simulation notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// A majority of the seeds is enough.
    Majority,
    /// Any pledge counts as one to the machine that is now the first seed.
    AnyPledge,
    /// A pledge is lost at a reboot.
    VolatilePledge,
}

/// A broken invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Two clusters have had members at the same time.
    SplitBrain,
    /// A cluster was created after an earlier one had lost all of its members.
    CreatedAgain,
    /// Some machine did not become a member.
    Stuck,
}

/// What happened in a run that kept the invariants.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// Whether the first seed was reinstalled while it was a member.
    pub has_reinstalled_first: bool,
    /// Whether the machines were in doubt, and needed an operator.
    pub was_in_doubt: bool,
}

struct Machine {
    key: KeyFingerprint,
    pledge: Option<KeyFingerprint>,
    /// The CA in `member.json`.
    cluster: Option<KeyFingerprint>,
    /// `None` while the machine is off.
    process: Option<Phase>,
    /// Only machines on the same side of a partition reach each other.
    side: u8,
    reason: Option<Reason>,
}

#[derive(Clone)]
enum Phase {
    /// Holds the results so far, by seed.
    Probing(Vec<Option<Seed>>),
    Pledging(KeyFingerprint),
    Creating,
    Requesting {
        through: Vec<usize>,
        authority: KeyFingerprint,
    },
    /// The response to the join request is on its way.
    Admitted(KeyFingerprint),
    Serving,
}

struct World {
    rng: StdRng,
    flaw: Option<Flaw>,
    /// The seeds come first.
    machines: Vec<Machine>,
    seeds: usize,
    /// The seed that keeps its disk.
    keeper: usize,
    clusters_created: u32,
    has_split: bool,
    outcome: Outcome,
}

/// Runs one simulation.
///
/// # Errors
/// Returns the invariant that was broken.
pub fn run(seed: u64, flaw: Option<Flaw>) -> Result<Outcome, Violation> {
    let mut world = World::new(seed, flaw);

    let fault_rate = [0.01, 0.03, 0.1, 0.3][world.rng.random_range(0..4)];
    for _ in 0..world.rng.random_range(0..FAULTY_STEPS_MAX) {
        if world.rng.random_bool(fault_rate) {
            world.disturb();
        }
        world.step();
    }

    world.settle()?;
    if world.is_formed() {
        return Ok(world.outcome);
    }

    world.resolve_doubt()?;
    world.settle()?;
    if world.is_formed() { Ok(world.outcome) } else { Err(Violation::Stuck) }
}

impl Machine {
    fn new(rng: &mut StdRng) -> Self {
        Self { key: KeyFingerprint(rng.random()), pledge: None, cluster: None, process: None, side: 0, reason: None }
    }
}

impl World {
    fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let seeds = rng.random_range(2..=5);
        let count = seeds + rng.random_range(0..=3);

        Self {
            machines: (0..count).map(|_| Machine::new(&mut rng)).collect(),
            keeper: rng.random_range(0..seeds),
            rng,
            flaw,
            seeds,
            clusters_created: 0,
            has_split: false,
            outcome: Outcome::default(),
        }
    }

    fn disturb(&mut self) {
        let index = self.rng.random_range(0..self.machines.len());

        match self.rng.random_range(0..16) {
            0 => self.crash(index),
            1 => self.reinstall(index),
            2 => self.reinstall(0),
            3 => {
                for machine in &mut self.machines {
                    machine.side = self.rng.random_range(0..2);
                }
            }
            4 | 5 => self.machines.iter_mut().for_each(|machine| machine.side = 0),
            6 if index < self.seeds && self.machines[index].cluster.is_some() => self.keeper = index,
            _ => self.boot(index),
        }
    }

    fn boot(&mut self, index: usize) {
        let phase = if self.machines[index].cluster.is_some() { Phase::Serving } else { self.new_round() };
        self.machines[index].process.get_or_insert(phase);
    }

    fn crash(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.process = None;
        if self.flaw == Some(Flaw::VolatilePledge) {
            machine.pledge = None;
        }
    }

    fn reinstall(&mut self, index: usize) {
        if index == self.keeper {
            return;
        }

        if index == 0 {
            self.outcome.has_reinstalled_first |= self.machines[0].cluster.is_some();
        }
        self.machines[index] = Machine::new(&mut self.rng);
    }

    fn new_round(&self) -> Phase {
        Phase::Probing(vec![None; self.seeds])
    }

    /// Lets a random machine take one step.
    fn step(&mut self) {
        let index = self.rng.random_range(0..self.machines.len());
        let Some(phase) = self.machines[index].process.clone() else { return };

        let next = match phase {
            Phase::Probing(results) => self.probe_or_decide(index, results),
            Phase::Pledging(key) => {
                self.machines[index].pledge.get_or_insert(key);
                self.new_round()
            }
            Phase::Creating => {
                self.clusters_created += 1;
                let authority = KeyFingerprint(self.rng.random());
                self.become_member(index, authority)
            }
            Phase::Requesting { through, authority } => {
                let admits = |&seed: &usize| self.reach(index, seed).is_some_and(|to| to.cluster == Some(authority));
                if through.iter().any(admits) { Phase::Admitted(authority) } else { self.new_round() }
            }
            Phase::Admitted(authority) => self.become_member(index, authority),
            Phase::Serving => Phase::Serving,
        };
        self.machines[index].process = Some(next);
    }

    fn become_member(&mut self, index: usize, authority: KeyFingerprint) -> Phase {
        self.machines[index].cluster = Some(authority);
        self.machines[index].pledge = None;

        let clusters: BTreeSet<_> = self.machines.iter().filter_map(|machine| machine.cluster).collect();
        self.has_split |= clusters.len() > 1;
        Phase::Serving
    }

    /// Returns the machine `to` if it responds to `from`.
    fn reach(&self, from: usize, to: usize) -> Option<&Machine> {
        let machine = &self.machines[to];
        let is_listening = !matches!(machine.process, None | Some(Phase::Creating));
        (is_listening && machine.side == self.machines[from].side).then_some(machine)
    }

    fn probe_or_decide(&mut self, index: usize, mut results: Vec<Option<Seed>>) -> Phase {
        let pending: Vec<_> = (0..self.seeds).filter(|&seed| results[seed].is_none()).collect();
        if pending.is_empty() {
            return self.decide(index, results.into_iter().flatten().collect());
        }

        let seed = pending[self.rng.random_range(0..pending.len())];
        let report = self.reach(index, seed).ok_or(ProbeError::Unreachable).map(|machine| {
            let state = match machine.cluster {
                Some(authority) => SeedState::Member { authority, has_predecessor: false },
                None => SeedState::Waiting { pledge: machine.pledge },
            };
            Report { key: machine.key, state }
        });

        results[seed] = Some(Seed { address: seed.to_string(), report });
        Phase::Probing(results)
    }

    fn decide(&mut self, index: usize, mut results: Vec<Seed>) -> Phase {
        self.distort(&mut results);
        self.machines[index].reason = None;

        match seeds::decide(self.machines[index].key, &results) {
            Step::Join { through, authority, .. } => Phase::Requesting { through, authority },
            Step::Pledge(key) => Phase::Pledging(key),
            Step::Create => Phase::Creating,
            Step::Wait(reason) => {
                self.machines[index].reason = Some(reason);
                self.new_round()
            }
        }
    }

    /// Makes the real decision behave as if it had the flaw.
    fn distort(&self, results: &mut Vec<Seed>) {
        let reports = || results.iter().filter_map(|seed| seed.report.ok());
        if reports().any(|report| matches!(report.state, SeedState::Member { .. })) {
            return;
        }

        let has_majority = reports().count() * 2 > self.seeds;
        match (self.flaw, results[0].report) {
            (Some(Flaw::Majority), Ok(_)) if has_majority => results.retain(|seed| seed.report.is_ok()),
            (Some(Flaw::AnyPledge), Ok(first)) => {
                for seed in results {
                    if let Ok(Report { state: SeedState::Waiting { pledge: Some(key) }, .. }) = &mut seed.report {
                        *key = first.key;
                    }
                }
            }
            _ => {}
        }
    }

    /// Ends all faults, runs the machines, and checks that there has been at most one cluster.
    fn settle(&mut self) -> Result<(), Violation> {
        for index in 0..self.machines.len() {
            self.machines[index].side = 0;
            self.boot(index);
        }
        for _ in 0..HEALTHY_STEPS {
            self.step();
        }

        if self.has_split {
            return Err(Violation::SplitBrain);
        }
        if self.clusters_created > 1 { Err(Violation::CreatedAgain) } else { Ok(()) }
    }

    fn is_formed(&self) -> bool {
        self.machines.iter().all(|machine| machine.cluster.is_some())
    }

    /// Checks that the machines have cause for doubt and report it. Then follows the manual: wipes what is left of a
    /// cluster, and deletes the pledges.
    fn resolve_doubt(&mut self) -> Result<(), Violation> {
        let first = self.machines[0].key;
        let has_cause = self.machines.iter().any(|machine| machine.pledge.is_some_and(|key| key != first));
        let mut waiting = self.machines.iter().filter(|machine| machine.cluster.is_none());
        if !has_cause || !waiting.all(|machine| matches!(machine.reason, Some(Reason::PledgedToAnother { .. }))) {
            return Err(Violation::Stuck);
        }

        for machine in &mut self.machines {
            if machine.cluster.is_some() {
                *machine = Machine::new(&mut self.rng);
            }
            machine.pledge = None;
        }
        self.clusters_created = 0;
        self.outcome.was_in_doubt = true;
        Ok(())
    }
}
