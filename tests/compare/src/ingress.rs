//! Sends the same requests to Mesh's ingress and to nginx or Traefik (the references), and prints every difference.
//!
//! Run it with `cargo xtask compare --ingress`. It restarts itself on a node that has no route out (ADR 099).

mod api;
mod backend;
mod case;
mod certificates;
mod client;
mod describe;
mod difference;
mod fixtures;
mod head;
mod inputs;
mod lab;
mod nginx;
mod shrink;
mod tally;
mod traefik;
mod transfers;
mod uri;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Parser;

use crate::deliberate::Deliberate;
use crate::files::{self, Workspace};
use crate::ingress::case::{Case, Class};
use crate::ingress::inputs::{Round, Vocabulary};
use crate::ingress::lab::Lab;
use crate::ingress::tally::Tally;
use crate::launch;
use crate::report::Report;

const SUITE: &str = "ingress";

/// Sends the same requests to Mesh and to nginx or Traefik, and prints every difference. Exits with 1 if there are any.
/// Needs root
#[derive(Debug, Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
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
    /// Skip the uploads, downloads and long streams, which take over three minutes
    #[arg(long)]
    no_transfers: bool,
    /// Number of minimal cases to print for each kind of difference
    #[arg(long, default_value_t = 1)]
    examples: usize,
    /// Repeat the cases in these files, instead of generating any
    #[arg(long, value_name = "FILE", num_args = 1..)]
    case: Vec<PathBuf>,
    /// Directory for the differences, the minimal cases and the logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-ingress")]
    out: PathBuf,
    #[command(flatten)]
    workspace: Workspace,
}

/// Returns whether every difference is deliberate.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let data = options.workspace.data(SUITE);
    let deliberate = Deliberate::load(&options.workspace, SUITE)?;
    let vocabulary: Vocabulary = files::read_yaml(&data.join("vocabulary.yaml"))?;

    launch::isolate(&options.workspace, SUITE, &options.out)?;
    let mut lab = Lab::start(&data, &options.out, &vocabulary, options.default_class)?;
    let mut tally = Tally::new(Report::new(options.seed, deliberate), options.default_class);

    if !options.case.is_empty() {
        for file in &options.case {
            repeat_case(file, &mut lab, &mut tally)?;
        }
        print!("{}", tally.report);
        return Ok(tally.report.is_clean());
    }

    let rounds = options.requests.div_ceil(inputs::REQUESTS_PER_ROUND * options.class.len());
    for &class in &options.class {
        for round in inputs::rounds(&vocabulary, class, options.seed).take(rounds) {
            compare_round(class, &round, &mut lab, &mut tally)?;
        }
    }

    if !options.no_transfers && !options.default_class {
        let observations = transfers::compare(&data, &options.class, options.seed, &mut lab, &mut tally.report)?;
        fs::write(options.out.join("transfers.txt"), observations)?;
    }
    tally.report.write_details(&options.out)?;

    for (number, example) in tally.examples(options.examples).enumerate() {
        let minimal = shrink::minimize(example, &mut lab, &tally)?;
        let file = options.out.join(format!("case-{number}.json"));
        fs::write(&file, serde_json::to_vec_pretty(&minimal.case)?)?;
        println!("{minimal}  To repeat it, pass --case {}\n", file.display());
    }

    print!("{}", tally.report);
    tally.check_coverage(&options.class)?;
    Ok(tally.report.is_clean())
}

fn compare_round(class: Class, round: &Round, lab: &mut Lab, tally: &mut Tally) -> Result<()> {
    lab.deploy(class, &round.ingresses)?;

    for comparison in lab.compare_all(&round.cases)? {
        tally.add(comparison);
    }
    Ok(())
}

fn repeat_case(file: &Path, lab: &mut Lab, tally: &mut Tally) -> Result<()> {
    let case: Case = files::read_yaml(file)?;
    let comparison = lab.compare_alone(&case)?;

    println!("{comparison}");
    tally.add(comparison);
    Ok(())
}
