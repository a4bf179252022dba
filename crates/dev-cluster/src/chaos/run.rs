//! `mesh chaos run`: injects one fault at a time, while the `chaos-checker` crate uses the cluster as its clients would.

mod access;
mod episode;
pub(super) mod repertoire;
mod report;

use std::fs::{self, File};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chaos_checker::{Checker, RECOVERY_LIMIT};
use cli_common::signal::interruption;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::runtime::Handle;

use self::access::Access;
use self::repertoire::Scenario;
use self::report::Report;
use super::flags::RunArgs;
use super::{Chaos, Health};

/// The length of a run without `--minutes` and `--faults`.
const DEFAULT_MINUTES: u64 = 5;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Injects and heals faults until the time is up or the user interrupts. Heals and cleans up before returning.
pub(crate) async fn run(chaos: Chaos, args: RunArgs) -> Result<()> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let access = Arc::new(Access::new(chaos, Handle::current(), interrupted.clone())?);

    let signal = interruption()?;
    tokio::spawn(async move {
        signal.await;
        interrupted.store(true, Ordering::Relaxed);
        eprintln!("interrupted: healing and cleaning up");
    });

    tokio::task::spawn_blocking(move || run_blocking(&access, &args)).await?
}

fn run_blocking(access: &Arc<Access>, args: &RunArgs) -> Result<()> {
    let target = access.chaos.target();
    fs::create_dir_all(target.dir())?;
    let lock = File::create(target.dir().join("run.lock"))?;
    ensure!(lock.try_lock().is_ok(), "another `mesh chaos run` is using {target}");

    if let Some(path) = &args.timeline {
        // Fail on a bad path now, before the test pods are started.
        File::create(path).with_context(|| format!("cannot create the --timeline file {}", path.display()))?;
    }
    wait_until_healthy(access)?;

    let mut report = Report::new(args.seed.unwrap_or_else(rand::random), args.cluster.output);
    report.print_line(format_args!(
        "{} nodes, seed {}; starting the test pods, which can take two minutes",
        access.nodes.len(),
        report.seed
    ));

    let checker = Checker::start(access.settings(args.timeline.clone())?)?;
    checker.not_checked().iter().for_each(|clients| report.skip(clients.clone()));
    let injected = inject_all(access, &checker, args, &mut report);

    let advice = || format!("a fault may still be active; run {}", access.chaos.target().command("heal"));
    let healed = access.chaos.heal(|_| true).with_context(advice);
    let cleaned = checker.finish();
    if let Err(error) = &cleaned {
        eprintln!("failed to remove the test applications, which the next run tries again: {error}");
    }

    // Ctrl-C also reaches the commands that inject faults, so it can cause any error.
    let injected = if access.is_interrupted() { Ok(()) } else { injected };
    let verdict = report.finish(injected.is_ok());
    injected.and(healed).and(verdict).and(cleaned.map_err(Into::into))
}

fn wait_until_healthy(access: &Access) -> Result<()> {
    let started = Instant::now();
    while access.nodes.iter().any(|node| access.health(node) != Health::Healthy) {
        ensure!(!access.is_interrupted(), "interrupted");
        ensure!(
            started.elapsed() < RECOVERY_LIMIT,
            "{} is unhealthy before any fault was injected: see `mesh status` and {}",
            access.chaos.target(),
            access.chaos.target().command("status")
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Runs the chosen scenarios: each once or, with a time limit, in shuffled rounds until it has passed. Stops early if
/// the cluster does not recover from a fault.
fn inject_all(access: &Access, checker: &Checker, args: &RunArgs, report: &mut Report) -> Result<()> {
    let minutes = args.minutes.or(args.faults.is_empty().then_some(DEFAULT_MINUTES));
    let period = minutes.map(|minutes| Duration::from_secs(minutes.saturating_mul(60)));

    let mut scenarios: Vec<&Scenario> = repertoire::select(&args.faults);
    let mut rng = StdRng::seed_from_u64(report.seed);
    let started = Instant::now();

    loop {
        if period.is_some() {
            repertoire::shuffle(&mut scenarios, &mut rng);
        }

        let mut has_injected = false;
        for scenario in &scenarios {
            if !report.survived || period.is_some_and(|period| started.elapsed() >= period) {
                return Ok(());
            }

            // Each plan gets its own random generator, so that a skipped fault does not change the later ones.
            match scenario.plan(&access.topology(checker)?, StdRng::seed_from_u64(rng.random())) {
                Ok(plan) => {
                    report.add(episode::run(access, checker, scenario.name, plan, started)?);
                    has_injected = true;
                }
                Err(needs) => report.skip(format!("{}: it needs {}", scenario.name, needs.0)),
            }
        }

        ensure!(has_injected, "none of the chosen faults suits {}", access.chaos.target());
        if period.is_none() {
            return Ok(());
        }
    }
}
