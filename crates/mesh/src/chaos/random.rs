//! `mesh chaos run`: injects random faults and reports how the cluster behaved.
//!
//! Only one fault is active at a time, so a cluster with three or more voters must stay available during each fault and
//! recover after it.

use std::time::{Duration, Instant};

use actors::handles::unix_now;
use anyhow::{Result, bail, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::{Chaos, Direction, Fault, Health, Kind, TrafficSelector, same};
use crate::dev::Component;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::Output;

/// Returns a future that completes on SIGINT or SIGTERM.
pub(crate) fn interruption() -> Result<impl Future<Output = ()>> {
    let (mut interrupted, mut terminated) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupted.recv() => {}
            _ = terminated.recv() => {}
        }
    })
}

/// The range of fault durations in seconds: from a short glitch to well beyond every failure detection timeout.
const FAULT_SECONDS: std::ops::RangeInclusive<u64> = 3..=40;

/// The clock skew in milliseconds. It exceeds every allowed skew but stays within the backdating of certificates.
const CLOCK_SHIFT_MILLIS: i64 = 600_000;

/// How often the nodes' health is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a healed cluster may take to become healthy on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The faults of a run and their effects.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// The random seed, which reproduces the same faults.
    seed: u64,
    /// The faults in the order they were injected.
    faults: Vec<Episode>,
    /// Whether every node recovered after each fault.
    survived: bool,
}

/// One fault and its effects.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Episode {
    /// Seconds from the start of the run until the fault was injected.
    at: f32,
    /// The affected node.
    node: String,
    /// A description of the fault.
    fault: String,
    /// How long the fault lasted, in seconds.
    #[serde(rename = "lasted")]
    duration_seconds: f32,
    /// The highest number of other nodes that were unhealthy in one poll.
    #[serde(rename = "othersIll")]
    unhealthy_peers: usize,
    /// The most recent reason why another node was unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    /// How many times the other nodes were polled.
    #[serde(rename = "looks")]
    polls: u32,
    /// How many polls found all other nodes working.
    #[serde(rename = "wellLooks")]
    healthy_polls: u32,
    /// Seconds from healing until every node was healthy, or `None` if the cluster did not recover.
    #[serde(rename = "wellAfter")]
    recovery_seconds: Option<f32>,
}

/// Injects and heals faults until the time is up or the user interrupts. Heals all faults before returning.
pub(crate) async fn run(chaos: &Chaos, period: Duration, seed: u64, output: Output) -> Result<()> {
    let names: Vec<String> = chaos.target().nodes()?.into_iter().map(|node| node.name).collect();
    ensure!(names.len() > 1, "{} has only one node; a run needs at least two", chaos.target());
    ensure!(
        wait_until_healthy(chaos, &names, RECOVERY_TIMEOUT).await.is_some(),
        "{} is unhealthy before any fault was injected: run `mesh status` for details",
        chaos.target()
    );
    let mut report = Report { seed, faults: Vec::new(), survived: true };
    if output == Output::Table {
        println!("{} nodes, seed {seed}, {} min", names.len(), period.as_secs() / 60);
    }
    let done = tokio::select! {
        done = storm(chaos, &names, period, &mut report, output) => done,
        () = interruption()? => Ok(()),
    };
    chaos.heal(|_| true)?;
    done?;
    print_report(&report, output)
}

async fn storm(chaos: &Chaos, names: &[String], period: Duration, report: &mut Report, output: Output) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(report.seed);
    let started = Instant::now();
    while report.survived && started.elapsed() < period {
        let (mut node, mut kind, seconds) = random_fault(&mut rng, names, chaos.target().can_readdress());
        let behind_nat = chaos.target().behind_nat();
        if let Some(chosen) = behind_nat.choose(&mut rng).filter(|_| rng.random_bool(0.3)) {
            (node, kind) = match rng.random_bool(0.5) {
                true => (chosen.clone(), Kind::ResetNat),
                false => (chaos.target().relay_of(chosen, None).await?, Kind::Kill { only: None }),
            };
        }
        if matches!(kind, Kind::Kill { only: None }) && chaos.target().can_cut_power() {
            kind = Kind::PowerCut;
        }

        let fault = Fault { node, kind, since: unix_now(), until: None };
        let episode = run_episode(chaos, names, fault, Duration::from_secs(seconds), started).await?;
        report.survived = episode.recovery_seconds.is_some();
        if output == Output::Table {
            println!("{}", line(&episode));
        }
        report.faults.push(episode);
    }
    Ok(())
}

/// Picks a random fault. The same seed yields the same sequence of faults.
fn random_fault(rng: &mut StdRng, names: &[String], can_readdress: bool) -> (String, Kind, u64) {
    let node = names.choose(rng).cloned().unwrap_or_default();
    let other = names.iter().filter(|name| **name != node).collect::<Vec<_>>().choose(rng).map(|name| (*name).clone());
    let seconds = rng.random_range(FAULT_SECONDS);
    let direction = *[Direction::Both, Direction::In, Direction::Out].choose(rng).unwrap_or(&Direction::Both);
    let from = Vec::from_iter(other.filter(|_| rng.random_bool(0.3)));
    let only = Component::ALL.choose(rng).copied();
    let whole = rng.random_bool(0.5);
    let kind = match rng.random_range(0..9) {
        0 => Kind::Kill { only: only.filter(|_| !whole) },
        1 => Kind::Pause { only: (!whole).then_some(Component::Mesh) },
        2 => Kind::Partition(TrafficSelector { from, direction }),
        3 => Kind::Loss { cut: TrafficSelector { from, direction }, per_mille: 50 },
        4 => Kind::SlowDisk { delay_millis: 500 },
        5 => Kind::Delay { cut: TrafficSelector { from, direction }, delay_millis: 150 },
        6 => Kind::Bandwidth { cut: TrafficSelector { from, direction }, bits_per_second: 1_000_000 },
        7 if can_readdress => Kind::Readdress,
        _ => Kind::Clock { ahead_millis: if whole { CLOCK_SHIFT_MILLIS } else { -CLOCK_SHIFT_MILLIS } },
    };
    (node, kind, seconds)
}

async fn run_episode(chaos: &Chaos, names: &[String], fault: Fault, lasts: Duration, run: Instant) -> Result<Episode> {
    let at = run.elapsed().as_secs_f32();
    let others: Vec<String> = names.iter().filter(|name| **name != fault.node).cloned().collect();
    let began = Instant::now();
    chaos.begin(&fault)?;
    let (mut polls, mut healthy_polls, mut unhealthy_peers, mut why) = (0, 0, 0, None);
    while began.elapsed() < lasts {
        let unhealthy = unhealthy(chaos, &others).await;
        (polls, healthy_polls) = (polls + 1, healthy_polls + u32::from(unhealthy.is_empty()));
        unhealthy_peers = unhealthy_peers.max(unhealthy.len());
        why = unhealthy.into_iter().last().or(why);
        sleep(POLL_INTERVAL).await;
    }
    chaos.heal(|one| same(one, &fault))?;
    let (duration_seconds, description) = (began.elapsed().as_secs_f32(), fault.kind.to_string());
    let recovery_seconds = wait_until_healthy(chaos, names, RECOVERY_TIMEOUT).await.map(|took| took.as_secs_f32());
    Ok(Episode {
        at,
        node: fault.node,
        fault: description,
        duration_seconds,
        unhealthy_peers,
        why,
        polls,
        healthy_polls,
        recovery_seconds,
    })
}

/// Returns each unhealthy node with the reason.
async fn unhealthy(chaos: &Chaos, names: &[String]) -> Vec<String> {
    let mut unhealthy = Vec::new();
    for name in names {
        if let Health::Unhealthy(why) = chaos.target().health(name).await {
            unhealthy.push(format!("{name}: {why}"));
        }
    }
    unhealthy
}

/// Waits until every node is healthy and returns how long that took.
async fn wait_until_healthy(chaos: &Chaos, names: &[String], limit: Duration) -> Option<Duration> {
    let began = Instant::now();
    let all_healthy = async {
        loop {
            let mut all = true;
            for name in names {
                all &= chaos.target().health(name).await == Health::Healthy;
            }
            if all {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(limit, all_healthy).await.ok().map(|()| began.elapsed())
}

fn line(episode: &Episode) -> String {
    let Episode { at, node, fault, duration_seconds, polls, healthy_polls, why, .. } = episode;
    let after =
        episode.recovery_seconds.map_or("DID NOT RECOVER".into(), |seconds| format!("recovered after {seconds:.1} s"));
    let others = match why {
        None => "other nodes stayed available".into(),
        Some(why) => format!("other nodes were available in {healthy_polls} of {polls} polls ({why})"),
    };
    format!("{at:7.1} s  {node}: {fault} for {duration_seconds:.1} s; {others}; {after}")
}

fn print_report(report: &Report, output: Output) -> Result<()> {
    if output == Output::Json {
        println!("{}", serde_json::to_string_pretty(&with_both_names(report, fields::CHAOS_RUN)?)?);
    }
    if !report.survived {
        bail!(
            "the cluster did not recover within {RECOVERY_TIMEOUT:?} of the last fault; reproduce with --seed {}",
            report.seed
        );
    }
    if output == Output::Table {
        println!(
            "survived {} faults with seed {}: every node recovered after each fault",
            report.faults.len(),
            report.seed
        );
    }
    Ok(())
}
