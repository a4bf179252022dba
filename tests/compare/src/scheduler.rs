//! Runs the same seeded scenarios with Mesh's scheduler and with a kube-scheduler (the reference).
//!
//! Each scheduler has its own `mesh test` server with fake nodes, so that the changes for one cannot trigger a retry in
//! the other. After every step, both must have bound, nominated and preempted the same pods.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

mod manifests;
mod scenario;
mod side;

use scenario::Scenario;
use side::{PodState, PodStates, Side};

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Difference {
    /// Mesh kept a pod out of a nominee's way, and the reference did not (ADR 125).
    Deliberate,
    Unexpected,
}

/// Runs the scenarios, or those whose number is in `only`, and returns whether all differences were deliberate.
pub(crate) fn run(program: &Path, seed: u64, scenarios: usize, only: &[String]) -> Result<bool> {
    let numbers: Vec<usize> =
        (0..scenarios).filter(|number| only.is_empty() || only.contains(&number.to_string())).collect();
    anyhow::ensure!(!numbers.is_empty(), "no scenario is selected; --only takes a number below --scenarios");

    let mut outcomes = Vec::new();
    std::thread::scope(|scope| -> Result<()> {
        let shares = numbers.chunks(numbers.len().div_ceil(WORKERS));
        let workers: Vec<_> = shares.map(|share| scope.spawn(move || run_share(program, seed, share))).collect();
        for worker in workers {
            outcomes.extend(worker.join().map_err(|_| anyhow!("a scenario panicked"))??);
        }
        Ok(())
    })?;

    let total = |count: fn(&Outcome) -> usize| outcomes.iter().map(count).sum::<usize>();
    let differing = |kind| outcomes.iter().filter(|outcome| outcome.difference == Some(kind)).count();
    println!("Scenarios (seed {seed}): {}", outcomes.len());
    println!("Steps: {}", total(|outcome| outcome.steps));
    println!("Preempted pods: {}", total(|outcome| outcome.victims));
    println!("Steps at which Mesh retried a pod sooner: {}", total(|outcome| outcome.late_retries));
    println!("Deliberate differences: {}", differing(Difference::Deliberate));
    println!("Unexpected differences: {}", differing(Difference::Unexpected));
    Ok(differing(Difference::Unexpected) == 0)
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

/// Runs a scenario up to its first difference, which it prints.
fn run_scenario(mut scenario: Scenario, mesh: &mut Side, reference: &mut Side) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    let mut history = String::new();
    let mut before = PodStates::new();

    for index in 0..=STEPS {
        let steps = if index == 0 { scenario.set_up() } else { vec![scenario.next_step(&before)] };
        for step in steps {
            history += &format!("  {}\n", step.description);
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
            let is_deliberate = changed(&expected, &actual).any(|(name, _)| scenario.may_block_nominee(name, &actual));
            let difference = if is_deliberate { Difference::Deliberate } else { Difference::Unexpected };
            for (name, state) in changed(&expected, &actual) {
                history += &format!("    {name}: Mesh {state:?}, reference {:?}\n", expected.get(name));
            }

            println!("{difference:?} difference in scenario {}:\n{history}", scenario.number);
            return Ok(Outcome { difference: Some(difference), ..outcome });
        }

        for (name, state) in changed(&before, &actual).filter(|_| index > 0) {
            history += &format!("    {name}: {state:?}\n");
            outcome.victims += usize::from(matches!(state, PodState::Preempted(_)));
        }
        before = actual;
    }
    Ok(outcome)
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
