//! Injects faults in turn, and checks the cluster after each.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use chaos_checker::{Backend, Impact, RECOVERY_LIMIT, Target};
use cluster::SeededRng;

use crate::faults::{self, Fault};
use crate::machines::wait_until_ready;
use crate::options::Options;
use crate::trial::{Trial, no_fault};

/// A run of this length must inject every fault and exercise every check.
const FULL_RUN: Duration = Duration::from_secs(3600);

/// Injects the `chosen` faults or, if there are none, all faults in rounds.
pub(crate) fn run(trial: &mut Trial<'_>, options: &Options, chosen: &[Fault]) {
    trial.expect_healthy(RECOVERY_LIMIT);
    if !trial.violations.is_empty() {
        return;
    }

    let mut rng = SeededRng::new(options.seed);
    if !chosen.is_empty() {
        for fault in chosen {
            run_fault(trial, fault, &mut rng);
        }
        return summarize_outages(trial, false);
    }

    let duration = Duration::from_secs_f64(options.hours * 3600.0);
    if options.no_faults {
        return run_trial(trial, |trial| wait_without_faults(trial, duration, options.loss));
    }

    let is_full_run = duration >= FULL_RUN;
    let started = Instant::now();

    // Each round injects every fault once. A full run finishes its first round even on a slow machine.
    for round in 0.. {
        for fault in faults::shuffled(faults::all(options.sites.is_some()), &mut rng) {
            if started.elapsed() >= duration && (round > 0 || !is_full_run) {
                return summarize_outages(trial, is_full_run);
            }
            run_fault(trial, &fault, &mut rng);
        }
    }
}

fn run_fault(trial: &mut Trial<'_>, fault: &Fault, rng: &mut SeededRng) {
    // A generator of its own keeps a fault that ends early from changing the later ones.
    trial.rng = SeededRng::new(rng.below(u64::MAX));
    run_trial(trial, |trial| inject(trial, fault));
}

/// Runs `inject`, repairs the cluster, and checks what the clients saw.
fn run_trial(trial: &mut Trial<'_>, inject: impl FnOnce(&mut Trial<'_>) -> Result<()>) {
    trial.incident = no_fault(trial.checker.now());

    let injected = inject(trial);
    trial.record(injected);
    trial.record(trial.sandbox.heal());
    trial.record(trial.chaos("heal"));

    // A function that has timed its own repair has set the end.
    if trial.incident.ended <= trial.incident.began {
        trial.incident.ended = trial.checker.now();
    }

    let healed = Instant::now();
    trial.expect_write();
    let assessed = trial.assess();
    trial.record(assessed);
    trial.record(wait_until_ready(trial.sandbox, trial.workload));

    println!("     checked {:.0?} after the repair", healed.elapsed());
}

fn inject(trial: &mut Trial<'_>, fault: &Fault) -> Result<()> {
    let node = fault.victim.choose(trial)?;
    println!("{:.0?} {} ({node})", trial.checker.now(), fault.name);
    trial.checker.log(format_args!("== {} ({node})", fault.name));

    trial.checker.prepare(&Impact::Other, &node)?;
    trial.incident.node.clone_from(&node);
    trial.incident.scope = fault.scope;
    trial.set_victims(vec![node.clone()]);

    (fault.inject)(trial, &node)
}

/// Lets the clients work, with or without the same packet loss on every link.
fn wait_without_faults(trial: &mut Trial<'_>, duration: Duration, loss_percent: Option<u8>) -> Result<()> {
    println!("{:.0?} no faults for {duration:.0?}, {} % loss", trial.checker.now(), loss_percent.unwrap_or(0));
    if let Some(percent) = loss_percent {
        faults::lose_packets(trial, percent)?;
    }

    // awaited: the duration of the run
    trial.while_active(|_| std::thread::sleep(duration));
    Ok(())
}

/// Prints how many outages of each kind were compared with `mesh status`. With none, that check proved nothing.
fn summarize_outages(trial: &mut Trial<'_>, is_full_run: bool) {
    let counts = trial.long_outages.clone();
    println!("outages that needed a report: {counts:?}");

    let targets = [
        Target::Api,
        Target::ClusterDns,
        Target::UpstreamDns,
        Target::Service(Backend::Everywhere),
        Target::Ingress(Backend::Everywhere),
    ];
    for kind in targets.iter().map(Target::kind) {
        if is_full_run && counts.get(kind).is_none_or(|count| *count == 0) {
            trial.record(Err(anyhow!("no {kind} client failed for long enough to check that it is reported")));
        }
    }
}
