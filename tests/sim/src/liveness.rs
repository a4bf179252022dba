//! Tests liveness under bad conditions that never heal.
//!
//! A run imposes one condition, and alternates between steady phases and killing the leader. In a steady phase every
//! read and write on every node must succeed, and the leader must not change. After a kill, writes must resume within
//! the condition's limit. The approach is TigerBeetle's "liveness mode".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::Node;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{Body, Command, Freshness, Op, Outcome, RequestId, Storage};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::chaos::Chaos;
use crate::fault::FaultAction;
use crate::hosts::Hosts;
use crate::world::World;

/// Leaders killed in one run.
const KILLS: usize = 3;

/// How long a steady phase lasts.
const STEADY: Duration = Duration::from_secs(20);

/// The pause between two requests of a probe.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

/// The number of large writes in a burst.
const BURST_WRITES: u64 = 6;

/// The size of each write in a burst.
const BURST_WRITE_BYTES: usize = 900_000;

/// 1 Mbit/s in bytes per second.
const LOW_BANDWIDTH: u32 = 125_000;

/// A condition that lasts for a whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A LAN with fast disks, where failover must stay fast.
    Lan,
    /// A round trip of 300 ms between all nodes.
    Far,
    /// The same round trip, with nearly all of it in one direction.
    Asymmetric,
    /// One node is 300 ms from the others.
    OneFar,
    /// Every sync takes 1 s.
    SlowDisks,
    /// One node's syncs take 1 s.
    OneSlowDisk,
    /// Links of 1 Mbit/s, with a burst of large writes.
    LowBandwidth,
    /// Five voters with the long round trip, the slow disks and the slow links at once.
    Worst,
}

impl Condition {
    /// Every condition.
    pub const ALL: [Self; 8] = [
        Self::Lan,
        Self::Far,
        Self::Asymmetric,
        Self::OneFar,
        Self::SlowDisks,
        Self::OneSlowDisk,
        Self::LowBandwidth,
        Self::Worst,
    ];

    /// Returns its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lan => "lan",
            Self::Far => "far",
            Self::Asymmetric => "asymmetric",
            Self::OneFar => "one-far",
            Self::SlowDisks => "slow-disks",
            Self::OneSlowDisk => "one-slow-disk",
            Self::LowBandwidth => "thin",
            Self::Worst => "worst",
        }
    }

    pub(crate) fn voters(self) -> u64 {
        if self == Self::Worst { 5 } else { 3 }
    }

    /// The longest time from a leader's death to the next acknowledged write. The simulated LAN has a round trip of two
    /// steps, 16 ms, and a failover with the write after it takes about ten.
    fn failover_limit(self) -> Duration {
        Duration::from_millis(match self {
            Self::Lan => 700,
            Self::LowBandwidth => 2_000,
            Self::Far | Self::Asymmetric | Self::OneFar => 6_000,
            Self::SlowDisks | Self::OneSlowDisk => 12_000,
            Self::Worst => 20_000,
        })
    }

    /// One-way delay in milliseconds. `odd` is the node that differs from the others.
    fn delay(self, from: u64, to: u64, odd: u64) -> u64 {
        match self {
            Self::Far | Self::Worst => 150,
            Self::Asymmetric if from < to => 290,
            Self::Asymmetric => 10,
            Self::OneFar if from == odd || to == odd => 150,
            _ => 0,
        }
    }

    fn has_low_bandwidth(self) -> bool {
        matches!(self, Self::LowBandwidth | Self::Worst)
    }

    fn has_slow_disk(self, node: u64, odd: u64) -> bool {
        matches!(self, Self::SlowDisks | Self::Worst) || self == Self::OneSlowDisk && node == odd
    }
}

/// The results of a run's probes. Times are in simulation time.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<ProbeLog>);

#[derive(Debug, Default)]
struct ProbeLog {
    requests: u128,
    /// When each node's last acknowledged write was started.
    last_write: BTreeMap<u64, Duration>,
    /// When each failed request was started, and why it failed.
    failures: Vec<(Duration, String)>,
    /// The node that is to send a burst of large writes.
    burst_from: Option<u64>,
    /// Large writes that have not returned yet.
    burst_left: u64,
}

/// Writes and reads through one node for as long as it runs.
pub(crate) async fn probe(world: Arc<World>, number: u64, node: Arc<Node>) {
    let mut burst = JoinSet::new();
    loop {
        sleep(PROBE_PAUSE).await;

        if world.probes.0.lock().burst_from.take_if(|from| *from == number).is_some() {
            for index in 0..BURST_WRITES {
                let world = world.clone();
                let node = node.clone();
                burst.spawn(async move {
                    // The last writes queue behind the others for longer than the request timeout, so only three must
                    // succeed.
                    let written = write(&world, &node, BURST_WRITE_BYTES).await;
                    let mut log = world.probes.0.lock();
                    log.burst_left -= 1;
                    log.failures.extend(written.err().filter(|_| index < 3));
                });
            }
        }

        let written = write(&world, &node, 1).await;
        let started = world.wire.now();
        let read = match written {
            Ok(at) => {
                world.probes.0.lock().last_write.insert(number, at);
                node.read(Freshness::Linearizable).await.map(drop).map_err(|error| (started, format!("read: {error}")))
            }
            Err(failure) => Err(failure),
        };
        world.probes.0.lock().failures.extend(read.err());
    }
}

/// Returns when the write was started.
async fn write(world: &World, node: &Node, bytes: usize) -> Result<Duration, (Duration, String)> {
    let request = {
        let mut log = world.probes.0.lock();
        log.requests += 1;
        RequestId(1 << 120 | log.requests)
    };

    let body = Body { head: Bytes::from(vec![b'0'; bytes]), tail: Bytes::new() };
    let (labels, fields, indexes) = Default::default();
    // One key, so that the state and its snapshots stay small.
    let put = Op::Put { key: "probe".into(), body, labels, fields, indexes };

    let started = world.wire.now();
    match node.propose(Command { request, guards: Vec::new(), ops: vec![put] }).await {
        Ok(Outcome::Applied { .. }) => Ok(started),
        other => Err((started, format!("write of {bytes} bytes on {}: {other:?}", node.id()))),
    }
}

impl World {
    /// Imposes the condition.
    pub(crate) fn impose(&self, condition: Condition) {
        let odd = self.seed / 2 % self.plan.nodes + 1;
        for (from, machine) in &self.machines {
            if condition.has_slow_disk(*from, odd) {
                machine.slow_down(Duration::from_secs(1));
            }

            for to in self.machines.keys().filter(|to| *to != from) {
                let delay = Duration::from_millis(condition.delay(*from, *to, odd));
                self.wire.shape(*from, *to, delay, condition.has_low_bandwidth().then_some(LOW_BANDWIDTH));
            }
        }
    }

    /// Checks that the cluster makes progress under the condition.
    pub(crate) fn check_liveness(&self, sim: &mut Hosts<'_>, chaos: &mut Chaos<'_>, condition: Condition) {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let mut checked = Ok(());
        for round in 0..KILLS {
            let burst_from =
                (condition.has_low_bandwidth() && round == 0).then(|| rng.random_range(1..=self.plan.nodes));
            checked = checked
                .and_then(|()| self.steady_phase(sim, burst_from, STEADY.mul_f64(1.0 + rng.random::<f64>() / 10.0)))
                .and_then(|()| self.failover(sim, chaos, condition.failover_limit()));
        }

        if let Err(message) = checked {
            self.record_violation("liveness", format!("at {:?}: {message}", sim.elapsed()));
        }
    }

    fn leader(&self) -> Option<(u64, u64)> {
        let leads = |(number, node): (&u64, &Arc<Node>)| {
            let leadership = *node.leadership().borrow();
            leadership.own_first_entry_applied.then_some((leadership.term, *number))
        };
        self.nodes.lock().iter().filter_map(leads).max()
    }

    /// Steps until every node has had a write acknowledged that it started after this call.
    fn every_node_writes(&self, sim: &mut Hosts<'_>) -> Result<(), String> {
        let since = sim.elapsed();
        let wrote = |number| self.probes.0.lock().last_write.get(number).is_some_and(|at| *at > since);
        let done = self.step_until(sim, "a write through every node", || self.machines.keys().all(wrote));
        if done { Ok(()) } else { Err("a node cannot write".to_owned()) }
    }

    fn steady_phase(&self, sim: &mut Hosts<'_>, burst_from: Option<u64>, length: Duration) -> Result<(), String> {
        self.every_node_writes(sim)?;

        let start = sim.elapsed();
        let leader = self.leader();
        if burst_from.is_some() {
            let mut log = self.probes.0.lock();
            log.burst_from = burst_from;
            log.burst_left = BURST_WRITES;
        }

        while sim.elapsed() < start + length || self.probes.0.lock().burst_left > 0 {
            self.step(sim);
        }

        self.every_node_writes(sim)?;
        if let Some((at, error)) = self.probes.0.lock().failures.iter().find(|(at, _)| *at > start) {
            return Err(format!("a request started at {at:?} failed while all nodes were up: {error}"));
        }

        let current = self.leader();
        if current != leader {
            return Err(format!("term and leader changed from {leader:?} to {current:?}"));
        }
        Ok(())
    }

    fn failover(&self, sim: &mut Hosts<'_>, chaos: &mut Chaos<'_>, limit: Duration) -> Result<(), String> {
        let (_, leader) = self.leader().ok_or("there is no leader")?;

        let killed = sim.elapsed();
        chaos.inject(sim, &FaultAction::Kill(vec![leader], Duration::ZERO));

        let writes = || self.probes.0.lock().last_write.clone();
        // Replies that the old leader had sent may still arrive.
        let elected = self.step_until(sim, "an election", || self.leader().is_some());
        let before = writes();
        let resumed = elected && self.step_until(sim, "a write after the election", || writes() != before);

        let took = sim.elapsed() - killed;
        tracing::info!(?took, "failover");
        chaos.follow_up(sim, sim.elapsed());

        if !resumed || took > limit {
            return Err(format!("failover took {took:?}, more than {limit:?}"));
        }
        Ok(())
    }
}
