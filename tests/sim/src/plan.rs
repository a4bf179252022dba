//! The configuration of a run, and the random choice of its faults.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use crate::chaos::LATENCY;
use crate::fault::{Fault, FaultAction};
use crate::flaw::Flaw;
use crate::liveness::Condition;

/// With `SIM_QUICK`, a test runs one in this many of its seeds.
const QUICK_DIVISOR: u64 = 8;

/// Minimum and maximum pause between faults.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(2500));

/// Maximum downtime of a crashed node.
const DOWN: Duration = Duration::from_secs(4);

/// Maximum time between state changes of a flapping path.
const FLAP: Duration = Duration::from_millis(900);

/// Maximum time for which messages are held back.
const STALL: Duration = Duration::from_millis(2500);

/// Maximum latency of a slow path. The range covers both sides of the election timeout.
const DELAY: Duration = Duration::from_millis(400);

/// Maximum clock jump, which is many election timeouts.
const JUMP: Duration = Duration::from_secs(20);

/// Minimum and maximum time for which a disk ignores syncs.
const IGNORED_SYNCS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// Minimum and maximum age of a disk rollback, long enough that the peers have persisted the node's position.
const ROLLBACK_AGE: (Duration, Duration) = (Duration::from_secs(8), Duration::from_secs(14));

/// Minimum downtime of a machine whose disk ignored syncs: several elections, so that the others elect a leader and
/// commit everything acknowledged without it. A real reboot takes longer.
const REBOOT: Duration = Duration::from_secs(2);

/// Maximum delay of opening a call for reordering. It is below the open timeout.
const REORDER_DELAY: Duration = Duration::from_millis(250);

/// Returns the seeds of a test: 1 to `count`, fewer if `SIM_QUICK` is set, or only `SIM_SEED` if that is set.
///
/// # Panics
/// Panics if `SIM_SEED` is not a number.
pub fn seeds(count: u64) -> Vec<u64> {
    if let Ok(seed) = std::env::var("SIM_SEED") {
        return vec![seed.parse().expect("SIM_SEED is a number")];
    }

    // Some scenarios differ between odd and even seeds.
    let is_quick = std::env::var_os("SIM_QUICK").is_some();
    let last = if is_quick { (count / QUICK_DIVISOR).max(2) } else { count };
    (1..=last).collect()
}

/// The scenario of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Three voters, any of which may be lost.
    Standard,
    /// One voter and one learner, which may be lost.
    Pair,
    /// Two members. The only voter's disk is lost halfway, and the other member recovers alone.
    Recovered,
    /// Three voters whose disks ignore syncs, one after another.
    IgnoredSyncs,
    /// Three voters whose disks are rolled back, one after another.
    RolledBack,
    /// Three voters with a deliberate bug.
    Flawed(Flaw),
    /// A lasting bad condition, under which the cluster must make progress.
    Lasting(Condition),
}

impl Scenario {
    /// Returns all scenarios.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Standard, Self::Pair, Self::Recovered, Self::IgnoredSyncs, Self::RolledBack]
            .into_iter()
            .chain(Flaw::ALL.map(Self::Flawed))
            .chain(Condition::ALL.map(Self::Lasting))
    }

    /// Returns its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "sound",
            Self::Pair => "pair",
            Self::Recovered => "recovered",
            Self::IgnoredSyncs => "liar",
            Self::RolledBack => "rewound",
            Self::Flawed(flaw) => flaw.name(),
            Self::Lasting(condition) => condition.name(),
        }
    }

    /// Looks up a scenario by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|scenario| scenario.name() == name)
    }
}

/// The size, duration and faults of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of nodes.
    pub nodes: u64,
    /// Number of voters, which are the first nodes. The others are learners.
    pub voters: u64,
    /// Clients per node.
    pub clients: u32,
    /// Duration of fault injection, in virtual time.
    pub chaos: Duration,
    /// The faults to choose from.
    pub faults: Vec<Fault>,
    /// Whether the only voter's disk is lost and the cluster recovered, between two periods of faults.
    pub recovers: bool,
    /// A deliberate bug that the run must find.
    pub flaw: Option<Flaw>,
    /// A lasting condition, used instead of the faults.
    pub condition: Option<Condition>,
}

impl Default for Plan {
    fn default() -> Self {
        use Fault::*;
        let faults = vec![
            Crash,
            Crash,
            Kill,
            Kill,
            TornWrite,
            Isolate,
            Partition,
            OneWayPartition,
            PartialPartition,
            Flap,
            Stall,
            Delay,
            Heal,
            Heal,
            Heal,
            Heal,
            SlowDisk,
            Blackout,
            FullDisk,
            Pause,
            ClockJump,
            ClockDrift,
            Loss,
            Reorder,
            Duplicate,
            Wipe,
            BitRot,
        ];
        Self {
            nodes: 3,
            voters: 3,
            clients: 3,
            chaos: Duration::from_secs(60),
            faults,
            recovers: false,
            flaw: None,
            condition: None,
        }
    }
}

impl Plan {
    /// Returns the plan that best exercises a scenario.
    pub fn of(scenario: Scenario) -> Self {
        let plan = Self::default();
        match scenario {
            Scenario::Standard => plan,
            Scenario::Pair => Self { nodes: 2, voters: 1, ..plan },
            Scenario::Recovered => Self { nodes: 2, voters: 1, chaos: plan.chaos / 2, recovers: true, ..plan },
            Scenario::IgnoredSyncs => Self {
                faults: vec![
                    Fault::IgnoreSyncs,
                    Fault::IgnoreSyncs,
                    Fault::IgnoreSyncs,
                    Fault::SlowDisk,
                    Fault::Duplicate,
                ],
                ..plan
            },
            Scenario::RolledBack => {
                use Fault::*;
                let faults = vec![RollBack, RollBack, RollBackAll, RollBackAll, Kill, Crash, SlowDisk, Duplicate];
                Self { faults, chaos: plan.chaos * 2, ..plan }
            }
            Scenario::Lasting(condition) => {
                let voters = condition.voters();
                Self { nodes: voters, voters, clients: 1, condition: Some(condition), ..plan }
            }
            Scenario::Flawed(flaw) => match flaw {
                Flaw::AcknowledgeBeforeSync | Flaw::ForgetVotes => {
                    Self { faults: vec![Fault::Blackout, Fault::SlowDisk], flaw: Some(flaw), ..plan }
                }
                Flaw::ForgetPeers => Self { faults: vec![Fault::Kill, Fault::Crash], flaw: Some(flaw), ..plan },
                _ => Self { flaw: Some(flaw), ..plan },
            },
        }
    }

    /// Returns a random delay until the next fault.
    pub(crate) fn pause(&self, rng: &mut StdRng) -> Duration {
        rng.random_range(PAUSE.0..PAUSE.1)
    }

    /// Returns a random fault.
    pub(crate) fn random_fault(&self, rng: &mut StdRng) -> FaultAction {
        let fault = self.faults.iter().choose(rng).copied().unwrap_or(Fault::Heal);
        let nodes = 1..=self.nodes;
        let one = rng.random_range(nodes.clone());
        // Any node except `one`.
        let other = (one + rng.random_range(0..self.nodes - 1)) % self.nodes + 1;
        let down = DOWN.mul_f64(rng.random());

        match fault {
            Fault::Crash => FaultAction::Crash(vec![one], down),
            Fault::Kill => FaultAction::Kill(vec![one], down),
            Fault::TornWrite => FaultAction::TornWrite(one, rng.random_range(0..8), down),
            Fault::PartialPartition => FaultAction::Cut(vec![(one, other), (other, one)]),
            Fault::Flap => FaultAction::Flap(one, other, FLAP.mul_f64(rng.random()), rng.random_range(2..6)),
            Fault::Stall => FaultAction::Stall(one, STALL.mul_f64(rng.random())),
            Fault::Delay => FaultAction::Delay(one, other, DELAY.mul_f64(rng.random()).max(LATENCY)),
            Fault::Blackout => FaultAction::Crash(nodes.collect(), down),
            Fault::Isolate => FaultAction::Cut(between(nodes, |node| node == one)),
            Fault::Partition => {
                let sides: u64 = rng.random();
                FaultAction::Cut(between(nodes, |node| sides >> node & 1 == 1))
            }
            Fault::OneWayPartition => FaultAction::Cut(vec![(one, other)]),
            Fault::Heal => FaultAction::Heal,
            Fault::SlowDisk => FaultAction::SlowDisk(one, Duration::from_millis(rng.random_range(0..60))),
            Fault::FullDisk => FaultAction::FullDisk(one, down),
            Fault::Pause => FaultAction::Pause(one, STALL.mul_f64(rng.random())),
            Fault::ClockJump => FaultAction::ClockJump(one, JUMP.mul_f64(rng.random())),
            Fault::ClockDrift => FaultAction::ClockDrift(one, rng.random_range(1..50)),
            Fault::Loss => FaultAction::Loss(rng.random_range(1..80)),
            Fault::Reorder => FaultAction::Reorder(REORDER_DELAY.mul_f64(rng.random())),
            Fault::Wipe => FaultAction::Wipe(one, down),
            Fault::IgnoreSyncs => {
                FaultAction::IgnoreSyncs(one, rng.random_range(IGNORED_SYNCS.0..IGNORED_SYNCS.1), REBOOT + down)
            }
            Fault::BitRot => FaultAction::BitRot(one, down),
            Fault::RollBack | Fault::RollBackAll => FaultAction::RollBack(
                one,
                rng.random_range(ROLLBACK_AGE.0..ROLLBACK_AGE.1),
                down,
                fault == Fault::RollBackAll,
            ),
            Fault::Duplicate => FaultAction::Duplicate(rng.random_range(10..500)),
        }
    }
}

/// Returns all pairs of nodes on different sides.
fn between(nodes: std::ops::RangeInclusive<u64>, side: impl Fn(u64) -> bool) -> Vec<(u64, u64)> {
    let pairs = nodes.clone().flat_map(|a| nodes.clone().map(move |b| (a, b)));
    pairs.filter(|(a, b)| side(*a) != side(*b)).collect()
}
