//! Runs the same seeded scenarios with Mesh's scheduler and with a kube-scheduler (the reference).
//!
//! Each scheduler has its own `mesh test` server with fake nodes, so that the changes for one cannot trigger a retry in
//! the other. After every step, both must have bound, nominated and preempted the same pods.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

mod manifests;
mod scenario;
mod side;

use scenario::Scenario;
use side::{PodState, PodStates, Side};

use crate::deliberate::Deliberate;
use crate::difference::{Difference, Fields};
use crate::files::Workspace;
use crate::report::Report;

/// Scenarios that run at the same time. They mostly wait.
const WORKERS: usize = 6;

/// Steps in a scenario, after its nodes and first pods are created.
const STEPS: usize = 16;

const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// How long both schedulers must agree without a change. It exceeds the reference's backoff, so that the next step
/// retries pods strictly by priority.
const QUIET_PERIOD: Duration = Duration::from_millis(1500);

/// How long the schedulers may disagree without a change. It exceeds Mesh's longest backoff.
const DISAGREEMENT_TIMEOUT: Duration = Duration::from_secs(12);

/// The result of one scenario.
#[derive(Default)]
struct Outcome {
    steps: usize,
    victims: usize,
    /// The steps after which the reference agreed only once it had retried all its pods.
    late_retries: usize,
    difference: Option<Difference>,
}

/// Runs the same scenarios with Mesh's scheduler and a kube-scheduler. Exits with 1 if they differ
#[derive(Debug, clap::Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
    /// The kube-scheduler binary
    #[arg(long, value_name = "PROGRAM")]
    scheduler: PathBuf,
    /// Random seed. The same seed produces the same scenarios
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of scenarios
    #[arg(long, default_value_t = 60)]
    scenarios: usize,
    /// Run only this scenario. May be repeated
    #[arg(long, value_name = "NUMBER")]
    only: Vec<usize>,
    #[command(flatten)]
    workspace: Workspace,
}

/// Returns whether every difference is deliberate.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let Options { scheduler, seed, scenarios, only, workspace } = options;
    let mut report = Report::new(*seed, Deliberate::load(workspace, "scheduler")?);

    let numbers: Vec<usize> = (0..*scenarios).filter(|number| only.is_empty() || only.contains(number)).collect();
    anyhow::ensure!(!numbers.is_empty(), "no scenario is selected; --only takes a number below --scenarios");

    let mut outcomes = Vec::new();
    std::thread::scope(|scope| -> Result<()> {
        let shares = numbers.chunks(numbers.len().div_ceil(WORKERS));
        let workers: Vec<_> = shares.map(|share| scope.spawn(move || run_share(scheduler, *seed, share))).collect();
        for worker in workers {
            outcomes.extend(worker.join().map_err(|_| anyhow!("a scenario panicked"))??);
        }
        Ok(())
    })?;

    for outcome in outcomes {
        report.count("scenarios", 1);
        report.count("steps", outcome.steps);
        report.count("preempted pods", outcome.victims);
        report.count("steps at which Mesh retried a pod sooner", outcome.late_retries);

        if let Some(difference) = outcome.difference {
            report.add(difference);
        }
    }

    print!("{report}");
    Ok(report.is_clean())
}

fn run_share(program: &Path, seed: u64, numbers: &[usize]) -> Result<Vec<Outcome>> {
    let mut mesh = Side::start(None)?;
    let mut reference = Side::start(Some(program))?;

    let mut outcomes = Vec::new();
    for number in numbers {
        let outcome = run_scenario(Scenario::new(seed, *number), &mut mesh, &mut reference);
        outcomes.push(outcome.with_context(|| format!("scenario {number}"))?);
        mesh.clear()?;
        reference.clear()?;
    }
    Ok(outcomes)
}

/// Runs a scenario up to its first difference.
fn run_scenario(mut scenario: Scenario, mesh: &mut Side, reference: &mut Side) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    let mut history = Fields::new();
    let mut before = PodStates::new();

    for index in 0..=STEPS {
        let steps = if index == 0 { scenario.set_up() } else { vec![scenario.next_step(&before)] };
        for step in steps {
            history.push(("step", step.description));
            mesh.apply(&step.writes)?;
            reference.apply(&step.writes)?;
        }

        let [mut actual, mut expected] = settle(mesh, reference)?;
        if actual != expected {
            // The reference overlooks some changes until its retry of all pods, five minutes later.
            reference.restart_scheduler()?;
            [actual, expected] = settle(mesh, reference)?;
            outcome.late_retries += usize::from(actual == expected);
        }

        outcome.steps = index;
        if actual != expected {
            let difference = describe(&scenario, history, &expected, &actual);
            return Ok(Outcome { difference: Some(difference), ..outcome });
        }

        for (name, state) in changed(&before, &actual).filter(|_| index > 0) {
            history.push(("result", format!("{name}: {state:?}")));
            outcome.victims += usize::from(matches!(state, PodState::Preempted(_)));
        }
        before = actual;
    }
    Ok(outcome)
}

fn describe(scenario: &Scenario, history: Fields, expected: &PodStates, actual: &PodStates) -> Difference {
    let blocks_nominee = changed(expected, actual).any(|(name, _)| scenario.may_block_nominee(name, actual));

    Difference {
        cause: format!("the pods of scenario {}", scenario.number),
        case: scenario.number.to_string(),
        traits: blocks_nominee.then(|| "may-block-nominee".to_owned()).into_iter().collect(),
        inputs: history,
        reference: format!("{:?}", Vec::from_iter(changed(actual, expected))),
        mesh: format!("{:?}", Vec::from_iter(changed(expected, actual))),
        ..Difference::default()
    }
}

fn changed<'a>(old: &'a PodStates, new: &'a PodStates) -> impl Iterator<Item = (&'a String, &'a PodState)> {
    new.iter().filter(|(name, state)| old.get(*name) != Some(state))
}

/// Waits until neither scheduler changes anything, and returns the pods of Mesh and of the reference. This ends,
/// because nothing replaces a victim.
fn settle(mesh: &mut Side, reference: &mut Side) -> Result<[PodStates; 2]> {
    let mut states = [mesh.pods()?, reference.pods()?];
    let mut changed_at = Instant::now();
    loop {
        // awaited: the absence of further decisions, for which there is no event
        std::thread::sleep(POLL_INTERVAL);
        let latest = [mesh.pods()?, reference.pods()?];
        if latest != states {
            states = latest;
            changed_at = Instant::now();
        }

        let has_new_pod = states[0].values().any(|state| *state == PodState::New);
        let limit = if states[0] == states[1] && !has_new_pod { QUIET_PERIOD } else { DISAGREEMENT_TIMEOUT };
        if changed_at.elapsed() >= limit {
            return Ok(states);
        }
    }
}
