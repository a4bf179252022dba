//! Makes the same edits in Mesh and in a kube-apiserver with a kube-controller-manager (the reference), and compares
//! the objects once the controllers have settled.
//!
//! Run it with `cargo xtask compare --controllers`. Each case has a namespace of its own, so that many run at once.
//! Afterwards, the objects of all cases are restored into two new clusters, which are compared in the same way.

mod kinds;
mod kubelet;
mod restore;
mod scenario;
mod side;
mod snapshot;
mod trial;

use std::path::PathBuf;
use std::thread;

use anyhow::{Result, ensure};
use parking_lot::Mutex;

use self::scenario::{CASES_MAX, Case};
use self::side::Side;
use self::trial::Outcome;
use crate::deliberate::Deliberate;
use crate::files::Workspace;
use crate::launch;
use crate::report::Report;

const SUITE: &str = "controllers";

/// Makes the same edits in Mesh and in a cluster with kube-controller-manager, and prints every difference between the
/// settled objects. Exits with 1 if there are any. Needs root, and etcd, kube-apiserver and kube-controller-manager on
/// the PATH
#[derive(Debug, clap::Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
    /// Select this suite
    #[arg(long, required = true)]
    controllers: bool,
    /// Random seed. The same seed produces the same edits
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of cases for each scenario
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=CASES_MAX))]
    cases: u64,
    /// Run only the cases whose name contains one of these texts
    #[arg(long, value_name = "TEXT", value_delimiter = ',', default_value = "")]
    only: Vec<String>,
    /// Number of cases that run at once
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    parallel: u16,
    /// Directory for the differences and the logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-controllers")]
    out: PathBuf,
    #[command(flatten)]
    workspace: Workspace,
}

/// Returns whether every difference is deliberate.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let mut report = Report::new(options.seed, Deliberate::load(&options.workspace, SUITE)?);
    let mut cases = scenario::generate(&options.workspace.data(SUITE), options.seed, options.cases)?;
    cases.retain(|case| options.only.iter().any(|text| case.name.contains(text)));
    ensure!(!cases.is_empty(), "no case is selected: check --only");

    launch::isolate(&options.workspace, SUITE, &options.out)?;
    let restores = run_in_new_clusters(options, "edit", &cases, &mut report)?;
    run_in_new_clusters(options, "restore", &restores, &mut report)?;

    report.write_details(&options.out)?;
    print!("{report}");
    Ok(report.is_clean())
}

/// Runs the cases. Returns, for each that showed no difference, a case that restores its final objects.
fn run_in_new_clusters(options: &Options, phase: &str, cases: &[Case], report: &mut Report) -> Result<Vec<Case>> {
    eprintln!("{phase}: {} cases", cases.len());
    let data = options.workspace.data(SUITE);
    let logs = options.out.join(phase);
    std::fs::create_dir_all(&logs)?;
    let sides = [Side::reference(&data, &logs)?, Side::mesh(&data, &logs)?];

    let queue = Mutex::new(cases.iter());
    let outcomes = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..options.parallel {
            scope.spawn(|| {
                let next = || queue.lock().next();
                while let Some(case) = next() {
                    let outcome = trial::run(case, &sides);
                    outcomes.lock().push((case, outcome));
                }
            });
        }
    });

    let mut restores = Vec::new();
    for (case, outcome) in outcomes.into_inner() {
        report.count(&format!("cases to {phase}"), 1);
        match outcome {
            Ok(Outcome { steps, differences, objects }) => {
                report.count("settled states compared", steps);
                if differences.is_empty() {
                    restores.push(restore::case(case, &objects, options.seed));
                }
                differences.into_iter().for_each(|difference| report.add(difference));
            }
            Err(error) => report.add_unobserved(&case.label, format!("{error:#}")),
        }
    }
    Ok(restores)
}
