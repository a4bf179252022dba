//! Runs the same pods on a Mesh node and on upstream's kubelet (the reference), and prints every difference.
//!
//! Run it with `cargo xtask compare --kubelet PROGRAM`. This process writes the cases to a directory, and starts a copy
//! of itself on each node. The copies write their observations beside the cases (ADR 099).

mod case;
mod diff;
mod inputs;
mod launch;
pub(crate) mod node;
mod results;
mod scenario;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Parser;

use crate::deliberate::Deliberate;
use crate::files::Workspace;
use crate::kubelet::case::Case;
use crate::kubelet::results::{Results, Side};
use crate::report::Report;

const SUITE: &str = "kubelet";

/// Runs the same pods on Mesh and on a kubelet, and prints every difference. Exits with 1 if there are any. Needs root
#[derive(Debug, Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
    /// Upstream's kubelet, 1.34 or later
    #[arg(long, value_name = "PROGRAM")]
    kubelet: PathBuf,
    /// Random seed. The same seed produces the same pods
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of generated pods
    #[arg(long, default_value_t = 500)]
    pods: u16,
    /// Also run the pod templates in this directory of YAML or JSON manifests
    #[arg(long, value_name = "DIR")]
    manifests: Option<PathBuf>,
    /// Run only the cases whose name or traits contain this text. May be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Number of pods that run at once on each node
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u8).range(1..=100))]
    parallel: u8,
    /// How often a case runs at most while it shows a difference
    #[arg(long, default_value_t = 2)]
    attempts: usize,
    /// Directory for the cases, the observations and the nodes' logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-kubelet")]
    out: PathBuf,
    /// Keep this node's observations of unchanged cases from the last run. May be repeated
    #[arg(long, value_enum, value_name = "NODE")]
    reuse: Vec<Side>,
    #[command(flatten)]
    workspace: Workspace,
}

/// Returns whether every case was observed, and showed only deliberate differences.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let deliberate = Deliberate::load(&options.workspace, SUITE)?;
    let cases = select_cases(options)?;

    let results = Results::create(&options.out)?;
    for case in &cases {
        results.add_case(case, &options.reuse)?;
    }

    let mut pending: Vec<&Case> = cases.iter().collect();
    for attempt in 0..options.attempts {
        if attempt > 0 {
            let mut report = Report::new(options.seed, deliberate.clone());
            diff::compare(&pending, &results, &mut report)?;
            pending.retain(|case| report.has_failed(&case.name));
        }
        launch::observe(options, &results, &pending, attempt)?;
    }

    let mut report = Report::new(options.seed, deliberate);
    diff::compare(&Vec::from_iter(&cases), &results, &mut report)?;
    report.write_details(&options.out)?;

    print!("{report}");
    if !report.is_clean() {
        let out = options.out.display();
        println!("To repeat a case, pass --seed {} --only CASE. Its pod is in {out}/cases.", options.seed);
    }

    Ok(report.is_clean())
}

fn select_cases(options: &Options) -> Result<Vec<Case>> {
    let mut cases = inputs::generated::cases(&options.workspace.data(SUITE), options.seed, options.pods)?;
    cases.extend(scenario::cases(&options.workspace.data(SUITE), options.seed)?);
    if let Some(dir) = &options.manifests {
        cases.extend(inputs::templates::cases(dir)?);
    }

    if !options.only.is_empty() {
        let is_selected = |name: &String| options.only.iter().any(|text| name.contains(text));
        cases.retain(|case| is_selected(&case.name) || case.traits.iter().any(is_selected));
    }

    ensure!(!cases.is_empty(), "no case is selected: check --pods, --manifests and --only");
    Ok(cases)
}
