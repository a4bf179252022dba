//! The faults of the soak test. Each one breaks something, waits, and repairs it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use cluster::{Direction, Sandbox, SeededRng, eventually};
use serde_json::Value;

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
    pub(crate) run: fn(&Sandbox, &mut SeededRng, &mut NextWrite<'_>) -> Result<()>,
}

/// The only fault that loses the quorum, until it first waits for a write.
pub(crate) const ALL_OFF: &str = "all nodes power-cycled";

/// The fault that could move every relay at once. Nodes behind a NAT cannot find the cluster then.
const TWO_READDRESSED: &str = "two nodes change addresses";

/// The faults for any cluster. The first is used to measure failover.
pub(crate) const FAULTS: &[Fault] = &[
    Fault { name: "leader killed", is_failover: true, run: kill_leader },
    Fault {
        name: "leader powered off",
        is_failover: false,
        run: |sandbox, rng, next| power(sandbox, &leader(sandbox)?, rng, next),
    },
    Fault {
        name: "node powered off",
        is_failover: false,
        run: |sandbox, rng, next| power(sandbox, &any(sandbox, rng), rng, next),
    },
    Fault {
        name: "leader paused",
        is_failover: false,
        run: |sandbox, rng, next| pause(sandbox, &leader(sandbox)?, rng, next),
    },
    Fault {
        name: "node paused",
        is_failover: false,
        run: |sandbox, rng, next| pause(sandbox, &any(sandbox, rng), rng, next),
    },
    Fault {
        name: "leader partitioned",
        is_failover: false,
        run: |sandbox, rng, next| cut(sandbox, &leader(sandbox)?, Direction::Both, rng, next),
    },
    Fault {
        name: "leader cannot receive",
        is_failover: false,
        run: |sandbox, rng, next| cut(sandbox, &leader(sandbox)?, Direction::In, rng, next),
    },
    Fault {
        name: "leader cannot send",
        is_failover: false,
        run: |sandbox, rng, next| cut(sandbox, &leader(sandbox)?, Direction::Out, rng, next),
    },
    Fault {
        name: "node partitioned",
        is_failover: false,
        run: |sandbox, rng, next| cut(sandbox, &any(sandbox, rng), Direction::Both, rng, next),
    },
    Fault { name: "link between two nodes cut", is_failover: false, run: partial },
    Fault { name: "packet loss", is_failover: false, run: loss },
    Fault {
        name: "containerd killed",
        is_failover: false,
        run: |sandbox, rng, next| part(sandbox, "containerd", rng, next),
    },
    Fault {
        name: "data plane killed",
        is_failover: false,
        run: |sandbox, rng, next| part(sandbox, "dataplane", rng, next),
    },
    Fault { name: "clock skew", is_failover: false, run: clock_off },
    Fault {
        name: "leader 300 ms away",
        is_failover: false,
        run: |sandbox, rng, next| chaos(sandbox, &[format!("delay {} --by 150ms", leader(sandbox)?)], rng, next),
    },
    Fault {
        name: "all nodes 300 ms apart",
        is_failover: false,
        run: |sandbox, rng, next| {
            let commands: Vec<_> =
                sandbox.names().iter().map(|node| format!("delay {node} --by 150ms --one-way out")).collect();
            chaos(sandbox, &commands, rng, next)
        },
    },
    Fault {
        name: "leader on a 1 Mbit/s link",
        is_failover: false,
        run: |sandbox, rng, next| chaos(sandbox, &[format!("bandwidth {} --rate 1mbit", leader(sandbox)?)], rng, next),
    },
    Fault {
        name: "leader changes address",
        is_failover: false,
        run: |sandbox, rng, next| chaos(sandbox, &[format!("readdress {}", leader(sandbox)?)], rng, next),
    },
    Fault {
        name: TWO_READDRESSED,
        is_failover: false,
        run: |sandbox, rng, next| {
            let first = any(sandbox, rng);
            let second = rng.pick(&others(sandbox, &first)).clone();
            chaos(sandbox, &[first, second].map(|node| format!("readdress {node}")), rng, next)
        },
    },
    Fault { name: ALL_OFF, is_failover: false, run: all_off },
];

/// The additional faults for a cluster with sites.
pub(crate) const SITE_FAULTS: &[Fault] = &[
    Fault {
        name: "NAT reset",
        is_failover: false,
        run: |sandbox, rng, next| chaos(sandbox, &[format!("reset-nat {}", behind_nat(sandbox, rng)?)], rng, next),
    },
    Fault {
        name: "relay powered off",
        is_failover: false,
        run: |sandbox, rng, next| chaos(sandbox, &[format!("kill-relay {}", behind_nat(sandbox, rng)?)], rng, next),
    },
];

/// Returns the faults to choose from. With sites, about a quarter of them are [`SITE_FAULTS`].
pub(crate) fn mix(has_sites: bool) -> Vec<Fault> {
    if !has_sites {
        return FAULTS.to_vec();
    }
    FAULTS.iter().copied().filter(|fault| fault.name != TWO_READDRESSED).chain(SITE_FAULTS.repeat(3)).collect()
}

/// Picks a node that shares its router's public address.
fn behind_nat(sandbox: &Sandbox, rng: &mut SeededRng) -> Result<String> {
    let status: Value = serde_json::from_str(&sandbox.dev("status -o json")?)?;
    let is_behind_nat = |node: &&Value| {
        node["site"].as_str().is_some_and(|site| !site.starts_with("public") && !site.starts_with("mapped"))
    };
    let nodes = status["nodes"].as_array().into_iter().flatten().filter(is_behind_nat);
    let names: Vec<_> = nodes.filter_map(|node| node["name"].as_str()).collect();
    ensure!(!names.is_empty(), "--sites has no site behind a NAT");
    Ok((*rng.pick(&names)).to_owned())
}

fn any(sandbox: &Sandbox, rng: &mut SeededRng) -> String {
    rng.pick(&sandbox.names()).clone()
}

fn leader(sandbox: &Sandbox) -> Result<String> {
    eventually("a leader", LEADER_LIMIT, || {
        sandbox.names().iter().find_map(|node| sandbox.leader(node).ok()).context("no node knows a leader")
    })
}

fn others(sandbox: &Sandbox, node: &str) -> Vec<String> {
    sandbox.names().into_iter().filter(|name| name != node).collect()
}

/// Keeps a fault active for 5 to 20 s.
fn hold(rng: &mut SeededRng) {
    // awaited: the duration of the fault
    std::thread::sleep(Duration::from_secs(5 + rng.below(16)));
}

fn kill_leader(sandbox: &Sandbox, _: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    let node = leader(sandbox)?;
    let since = Instant::now();
    sandbox.control_kill(&node)?;
    next(since)?;
    sandbox.dev(&format!("start {node}")).map(drop)
}

fn power(sandbox: &Sandbox, node: &str, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    sandbox.dev(&format!("kill {node}"))?;
    next(Instant::now())?;
    hold(rng);
    sandbox.dev(&format!("start {node}"))?;
    next(Instant::now())
}

fn pause(sandbox: &Sandbox, node: &str, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    sandbox.pause(node)?;
    let served = next(Instant::now());
    hold(rng);
    sandbox.resume(node)?;
    served.and_then(|()| next(Instant::now()))
}

fn cut(
    sandbox: &Sandbox,
    node: &str,
    direction: Direction,
    rng: &mut SeededRng,
    next: &mut NextWrite<'_>,
) -> Result<()> {
    let one_way = match direction {
        Direction::Both => "",
        Direction::In => "--one-way in",
        Direction::Out => "--one-way out",
    };
    sandbox.chaos(&format!("partition {node} {one_way}"))?;
    let served = next(Instant::now());
    hold(rng);
    sandbox.chaos("heal")?;
    served.and_then(|()| next(Instant::now()))
}

/// Cuts the link between two nodes. All other nodes can reach both.
fn partial(sandbox: &Sandbox, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    let node = leader(sandbox)?;
    let other = rng.pick(&others(sandbox, &node)).clone();
    sandbox.chaos(&format!("partition {node} --from {other}"))?;
    let served = next(Instant::now());
    hold(rng);
    sandbox.chaos("heal")?;
    served.and_then(|()| next(Instant::now()))
}

fn loss(sandbox: &Sandbox, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    let names = sandbox.names();
    names.iter().try_for_each(|node| sandbox.lose(node, 5))?;
    hold(rng);
    let served = next(Instant::now());
    sandbox.heal()?;
    served
}

fn part(sandbox: &Sandbox, part: &str, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    let node = any(sandbox, rng);
    sandbox.dev(&format!("kill {node} --only {part}"))?;
    next(Instant::now())?;
    hold(rng);
    sandbox.dev(&format!("start {node}")).map(drop)
}

/// Sets a random node's clock ten minutes ahead or behind.
fn clock_off(sandbox: &Sandbox, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    let node = any(sandbox, rng);
    sandbox.chaos(&format!("clock {node} --by {}", rng.pick(&["10m", "-10m"])))?;
    hold(rng);
    let served = next(Instant::now());
    sandbox.chaos("heal")?;
    served
}

/// Injects faults with these `mesh chaos` commands. Requires a successful write while they are active, and another
/// after they are healed.
fn chaos(sandbox: &Sandbox, commands: &[String], rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    let served = commands.iter().try_for_each(|command| sandbox.chaos(command).map(drop)).and_then(|()| {
        hold(rng);
        next(Instant::now())
    });
    sandbox.chaos("heal")?;
    served.and_then(|()| next(Instant::now()))
}

fn all_off(sandbox: &Sandbox, rng: &mut SeededRng, next: &mut NextWrite<'_>) -> Result<()> {
    for node in sandbox.names() {
        sandbox.dev(&format!("kill {node}"))?;
    }
    // Start in a random order.
    let mut names = sandbox.names();
    for index in (1..names.len()).rev() {
        let other = rng.below(u64::try_from(index + 1)?);
        names.swap(index, usize::try_from(other)?);
    }
    // Start concurrently, because no node is ready until a majority runs.
    std::thread::scope(|scope| {
        let start = |node: String| scope.spawn(move || sandbox.dev(&format!("start {node}")));
        let starts: Vec<_> = names.into_iter().map(start).collect();
        starts
            .into_iter()
            .try_for_each(|start| start.join().map_err(|_| anyhow!("a thread that starts a node panicked"))?.map(drop))
    })?;
    next(Instant::now())
}
