//! Sends the same requests to Mesh's ingress and to nginx or Traefik (the references), and prints every difference.
//!
//! Run it with `cargo xtask compare --ingress`. It restarts itself on a node that has no route out (ADR 128).

mod api;
mod backend;
mod case;
mod certificates;
mod client;
mod deliberate;
mod difference;
mod files;
mod fixtures;
mod head;
mod inputs;
mod lab;
mod launch;
mod nginx;
mod process;
mod report;
mod shrink;
mod traefik;
mod uri;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::case::{Case, Class};
use crate::deliberate::Deliberate;
use crate::inputs::{Round, Vocabulary};
use crate::lab::Lab;
use crate::report::Report;

/// The configuration files, the vocabulary and the deliberate differences, relative to the workspace root.
const DATA: &str = "tests/compare-ingress/data";

/// Sends the same requests to Mesh and to nginx or Traefik, and prints every difference. Exits with 1 if there are any.
/// Needs root
#[derive(Debug, Parser)]
#[command(name = "cargo xtask compare")]
struct Options {
    /// Compare the ingress
    #[arg(long, required = true)]
    ingress: bool,
    /// Random seed. The same seed produces the same Ingresses and requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Minimum number of requests, divided between the classes
    #[arg(long, default_value_t = 20_000)]
    requests: usize,
    /// The classes to compare
    #[arg(long, value_enum, value_delimiter = ',', default_value = "nginx,traefik")]
    class: Vec<Class>,
    /// Give the Ingresses the class `mesh`, as if they had none. Only bypasses then fail
    #[arg(long)]
    default_class: bool,
    /// Number of minimal cases to print for each kind of difference
    #[arg(long, default_value_t = 1)]
    examples: usize,
    /// Repeat the cases in these files, instead of generating any
    #[arg(long, value_name = "FILE", num_args = 1..)]
    case: Vec<PathBuf>,
    /// Directory for the differences, the minimal cases and the logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-ingress")]
    out: PathBuf,
    /// The workspace root
    #[arg(long, env = "COMPARE_WORKSPACE", default_value = ".", hide = true)]
    workspace: PathBuf,
}

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every difference is deliberate.
fn run(options: &Options) -> Result<bool> {
    let data = options.workspace.join(DATA);
    let deliberate = Deliberate::load(&options.workspace, options.default_class)?;
    let vocabulary: Vocabulary = files::read_yaml(&data.join("vocabulary.yaml"))?;

    launch::isolate(&options.workspace, &options.out)?;
    let mut lab = Lab::start(&data, &options.out, &vocabulary, options.default_class)?;
    let mut report = Report::new(&deliberate);

    if !options.case.is_empty() {
        for file in &options.case {
            repeat_case(file, &mut lab, &mut report)?;
        }
        print!("{report}");
        return Ok(report.is_clean());
    }

    let rounds = options.requests.div_ceil(inputs::REQUESTS_PER_ROUND * options.class.len());
    for &class in &options.class {
        for round in inputs::rounds(&vocabulary, class, options.seed).take(rounds) {
            compare_round(class, &round, &mut lab, &mut report)?;
        }
    }
    fs::write(options.out.join("differences.txt"), report.details())?;
    fs::write(options.out.join("deliberate.txt"), report.deliberate_details())?;

    for (number, example) in report.examples(options.examples).enumerate() {
        let minimal = shrink::minimize(example, &mut lab, &deliberate)?;
        let file = options.out.join(format!("case-{number}.json"));
        fs::write(&file, serde_json::to_vec_pretty(&minimal.case)?)?;
        println!("{minimal}  To repeat it, pass --case {}\n", file.display());
    }

    print!("{report}");
    report.check_coverage()?;
    Ok(report.is_clean())
}

fn compare_round(class: Class, round: &Round, lab: &mut Lab, report: &mut Report) -> Result<()> {
    lab.deploy(class, &round.ingresses)?;

    for comparison in lab.compare_all(&round.cases)? {
        report.add(comparison);
    }
    Ok(())
}

fn repeat_case(file: &Path, lab: &mut Lab, report: &mut Report) -> Result<()> {
    let case: Case = files::read_yaml(file)?;
    let comparison = lab.compare_alone(&case)?;

    println!("{comparison}");
    report.add(comparison);
    Ok(())
}
