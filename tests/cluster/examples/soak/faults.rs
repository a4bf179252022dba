//! The faults of the soak test. Each one breaks something, waits, and repairs it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use cluster::{Dice, Direction, Sandbox, eventually};

/// How long the nodes may take to elect a leader.
const LEADER_LIMIT: Duration = Duration::from_secs(60);

/// A callback that waits for the next acknowledged write after a fault.
pub(crate) type NextWrite<'a> = dyn FnMut(Instant) -> Result<()> + 'a;

/// A kind of fault.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    /// Whether the time to the next write is recorded as a failover time.
    pub(crate) is_failover: bool,
    pub(crate) run: fn(&Sandbox, &mut Dice, &mut NextWrite<'_>) -> Result<()>,
}

/// The only fault that loses the quorum, until it first waits for a write.
pub(crate) const ALL_OFF: &str = "all nodes power-cycled";

/// All faults. The first is used to measure failover.
pub(crate) const FAULTS: &[Fault] = &[
    Fault { name: "leader killed", is_failover: true, run: kill_leader },
    Fault {
        name: "leader powered off",
        is_failover: false,
        run: |sandbox, dice, next| power(sandbox, &leader(sandbox)?, dice, next),
    },
    Fault {
        name: "node powered off",
        is_failover: false,
        run: |sandbox, dice, next| power(sandbox, &any(sandbox, dice), dice, next),
    },
    Fault {
        name: "leader paused",
        is_failover: false,
        run: |sandbox, dice, next| pause(sandbox, &leader(sandbox)?, dice, next),
    },
    Fault {
        name: "node paused",
        is_failover: false,
        run: |sandbox, dice, next| pause(sandbox, &any(sandbox, dice), dice, next),
    },
    Fault {
        name: "leader partitioned",
        is_failover: false,
        run: |sandbox, dice, next| cut(sandbox, &leader(sandbox)?, Direction::Both, dice, next),
    },
    Fault {
        name: "leader cannot receive",
        is_failover: false,
        run: |sandbox, dice, next| cut(sandbox, &leader(sandbox)?, Direction::In, dice, next),
    },
    Fault {
        name: "leader cannot send",
        is_failover: false,
        run: |sandbox, dice, next| cut(sandbox, &leader(sandbox)?, Direction::Out, dice, next),
    },
    Fault {
        name: "node partitioned",
        is_failover: false,
        run: |sandbox, dice, next| cut(sandbox, &any(sandbox, dice), Direction::Both, dice, next),
    },
    Fault { name: "link between two nodes cut", is_failover: false, run: partial },
    Fault { name: "packet loss", is_failover: false, run: loss },
    Fault {
        name: "containerd killed",
        is_failover: false,
        run: |sandbox, dice, next| part(sandbox, "containerd", dice, next),
    },
    Fault {
        name: "data plane killed",
        is_failover: false,
        run: |sandbox, dice, next| part(sandbox, "dataplane", dice, next),
    },
    Fault { name: "clock skew", is_failover: false, run: clock_off },
    Fault {
        name: "leader 300 ms away",
        is_failover: false,
        run: |sandbox, dice, next| chaos(sandbox, &[format!("delay {} --by 150ms", leader(sandbox)?)], dice, next),
    },
    Fault {
        name: "all nodes 300 ms apart",
        is_failover: false,
        run: |sandbox, dice, next| {
            let commands: Vec<_> =
                sandbox.names().iter().map(|node| format!("delay {node} --by 150ms --one-way out")).collect();
            chaos(sandbox, &commands, dice, next)
        },
    },
    Fault {
        name: "leader on a 1 Mbit/s link",
        is_failover: false,
        run: |sandbox, dice, next| {
            chaos(sandbox, &[format!("bandwidth {} --rate 1mbit", leader(sandbox)?)], dice, next)
        },
    },
    Fault {
        name: "leader changes address",
        is_failover: false,
        run: |sandbox, dice, next| chaos(sandbox, &[format!("readdress {}", leader(sandbox)?)], dice, next),
    },
    Fault {
        name: "two nodes change addresses",
        is_failover: false,
        run: |sandbox, dice, next| {
            let first = any(sandbox, dice);
            let second = dice.one(&others(sandbox, &first)).clone();
            chaos(sandbox, &[first, second].map(|node| format!("readdress {node}")), dice, next)
        },
    },
    Fault { name: ALL_OFF, is_failover: false, run: all_off },
];

fn any(sandbox: &Sandbox, dice: &mut Dice) -> String {
    dice.one(&sandbox.names()).clone()
}

fn leader(sandbox: &Sandbox) -> Result<String> {
    eventually("a leader", LEADER_LIMIT, || {
        sandbox.names().iter().find_map(|node| sandbox.leader(node).ok()).context("no node knows a leader")
    })
}

fn others(sandbox: &Sandbox, node: &str) -> Vec<String> {
    sandbox.names().into_iter().filter(|name| name != node).collect()
}

/// Lets a fault last from 5 to 20 s.
fn hold(dice: &mut Dice) {
    // awaited: the duration of the fault
    std::thread::sleep(Duration::from_secs(5 + dice.below(16)));
}

fn kill_leader(sandbox: &Sandbox, _: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    let node = leader(sandbox)?;
    let since = Instant::now();
    sandbox.control_kill(&node)?;
    next(since)?;
    sandbox.dev(&format!("start {node}")).map(drop)
}

fn power(sandbox: &Sandbox, node: &str, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    sandbox.dev(&format!("kill {node}"))?;
    next(Instant::now())?;
    hold(dice);
    sandbox.dev(&format!("start {node}"))?;
    next(Instant::now())
}

fn pause(sandbox: &Sandbox, node: &str, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    sandbox.pause(node)?;
    let served = next(Instant::now());
    hold(dice);
    sandbox.resume(node)?;
    served.and_then(|()| next(Instant::now()))
}

fn cut(sandbox: &Sandbox, node: &str, direction: Direction, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    sandbox.cut(node, &others(sandbox, node), direction)?;
    let served = next(Instant::now());
    hold(dice);
    sandbox.mend()?;
    served.and_then(|()| next(Instant::now()))
}

/// Cuts the link between two nodes. All other nodes can reach both.
fn partial(sandbox: &Sandbox, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    let node = leader(sandbox)?;
    let other = dice.one(&others(sandbox, &node)).clone();
    sandbox.cut(&node, &[other], Direction::Both)?;
    let served = next(Instant::now());
    hold(dice);
    sandbox.mend()?;
    served.and_then(|()| next(Instant::now()))
}

fn loss(sandbox: &Sandbox, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    let names = sandbox.names();
    names.iter().try_for_each(|node| sandbox.lose(node, 5))?;
    hold(dice);
    let served = next(Instant::now());
    sandbox.mend()?;
    served
}

fn part(sandbox: &Sandbox, part: &str, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    let node = any(sandbox, dice);
    sandbox.dev(&format!("kill {node} --only {part}"))?;
    next(Instant::now())?;
    hold(dice);
    sandbox.dev(&format!("start {node}")).map(drop)
}

/// Sets a random node's clock ten minutes ahead or behind.
fn clock_off(sandbox: &Sandbox, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    let node = any(sandbox, dice);
    sandbox.chaos(&format!("clock {node} --by {}", dice.one(&["10m", "-10m"])))?;
    hold(dice);
    let served = next(Instant::now());
    sandbox.chaos("heal")?;
    served
}

/// Runs these commands of `mesh chaos`, requires a write while the faults last, and another one after healing them.
fn chaos(sandbox: &Sandbox, commands: &[String], dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    let served = commands.iter().try_for_each(|command| sandbox.chaos(command).map(drop)).and_then(|()| {
        hold(dice);
        next(Instant::now())
    });
    sandbox.chaos("heal")?;
    served.and_then(|()| next(Instant::now()))
}

fn all_off(sandbox: &Sandbox, dice: &mut Dice, next: &mut NextWrite<'_>) -> Result<()> {
    for node in sandbox.names() {
        sandbox.dev(&format!("kill {node}"))?;
    }
    // Start in a random order.
    let mut names = sandbox.names();
    for place in (1..names.len()).rev() {
        let other = dice.below(u64::try_from(place + 1)?);
        names.swap(place, usize::try_from(other)?);
    }
    // Start concurrently, because no node is ready until a majority runs.
    std::thread::scope(|scope| {
        let start = |node: String| scope.spawn(move || sandbox.dev(&format!("start {node}")));
        let starts: Vec<_> = names.into_iter().map(start).collect();
        starts.into_iter().try_for_each(|start| start.join().map_err(|_| anyhow!("a start panicked"))?.map(drop))
    })?;
    next(Instant::now())
}
