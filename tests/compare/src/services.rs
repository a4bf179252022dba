//! Gives a two-node Mesh and a two-node cluster with kube-proxy and flannel's network (the reference) the same pods and
//! Services, and compares what each kind of client gets from each frontend (ADR 162).
//!
//! Run it with `cargo xtask compare --services`. This process starts a copy of itself beside each cluster, which writes
//! its observations to a file.

mod flow;
mod lab;
mod launch;
mod plan;
mod probe;
mod routes;
mod stages;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use serde::{Deserialize, Serialize};

use crate::deliberate::Deliberate;
use crate::difference::{ABSENT, Difference};
use crate::files::{Workspace, read_text};
use crate::report::Report;

const SUITE: &str = "services";

/// Compares Services on Mesh and with kube-proxy, and prints every difference. Exits with 1 if there are any. Needs
/// root, and etcd and the Kubernetes server programs on the PATH
#[derive(Debug, Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
    /// Compare Services
    #[arg(long)]
    services: bool,
    /// Random seed. The same seed produces the same Services
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for the observations and the nodes' logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-services")]
    out: PathBuf,
    /// Keep this cluster's observations from the last run with the same seed. May be repeated
    #[arg(long, value_name = "CLUSTER", value_parser = ["reference", "mesh"])]
    reuse: Vec<String>,
    /// Observe the surrounding cluster, and write the results to this file
    #[arg(long, hide = true)]
    observe: Option<PathBuf>,
    #[command(flatten)]
    workspace: Workspace,
}

/// Identifies an observation on both clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Subject {
    stage: String,
    /// The Service's settings, or the name of another check.
    case: String,
    client: String,
    frontend: String,
    protocol: String,
}

type Observations = Vec<(Subject, String)>;

/// Returns whether every difference is deliberate.
pub(crate) fn run(options: &Options) -> Result<bool> {
    if let Some(file) = &options.observe {
        let observations = stages::observe(&options.workspace.data(SUITE), options.seed)?;
        fs::write(file, serde_json::to_vec(&observations)?)?;
        return Ok(true);
    }

    let mut report = Report::new(options.seed, Deliberate::load(&options.workspace, SUITE)?);
    let reference = observations(options, "reference")?;
    let mesh = observations(options, "mesh")?;

    for subject in reference.keys().chain(mesh.keys()).collect::<BTreeSet<_>>() {
        let [reference, mesh] = [&reference, &mesh].map(|side| side.get(subject).map_or(ABSENT, String::as_str));

        report.count("observations", 1);
        if reference != mesh {
            report.add(difference(subject.clone(), reference, mesh));
        }
    }

    report.write_details(&options.out)?;
    print!("{report}");
    Ok(report.is_clean())
}

fn observations(options: &Options, side: &str) -> Result<BTreeMap<Subject, String>> {
    let logs = std::path::absolute(options.out.join(side))?;
    let file = logs.join(format!("seed-{}.json", options.seed));
    if !options.reuse.iter().any(|reused| reused == side) {
        launch::observe(options, side, &logs, &file)?;
    }

    Ok(serde_json::from_str::<Observations>(&read_text(&file)?)?.into_iter().collect())
}

fn difference(subject: Subject, reference: &str, mesh: &str) -> Difference {
    let Subject { stage, case, client, frontend, protocol } = subject;

    Difference {
        cause: format!("{mesh}, instead of {reference}"),
        traits: case.split(' ').chain([&*stage, &*client, &*frontend, &*protocol]).map(str::to_owned).collect(),
        case,
        inputs: vec![("stage", stage), ("client", client), ("frontend", frontend), ("protocol", protocol)],
        reference: reference.to_owned(),
        mesh: mesh.to_owned(),
        ..Difference::default()
    }
}
