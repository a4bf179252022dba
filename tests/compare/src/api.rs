//! Sends the same requests to Mesh and to a kube-apiserver (the reference), and prints every difference.
//!
//! Run it with `cargo xtask compare`. Lists, watches and controllers are not compared.

mod admission;
mod builtin;
mod diff;
pub(crate) mod fixtures;
mod manifests;
pub(crate) mod mutate;
mod normalize;
mod reads;
pub(crate) mod schema;
pub(crate) mod session;
mod webhook;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use cluster::Cluster;

use crate::api::session::Session;
use crate::deliberate::Deliberate;
use crate::report::Report;
use crate::server::Server;

const OTHER_SUITES: &str =
    "For another suite, pass --help and then --dns, --guards, --ingress, --kubelet, --scheduler or --services.";

/// Sends the same requests to Mesh and to a kube-apiserver, and prints every difference. Exits with 1 if there are any
#[derive(Debug, Parser)]
#[command(name = "cargo xtask compare", after_help = OTHER_SUITES)]
pub(crate) struct Options {
    /// Admin kubeconfig of the kube-apiserver. Use a disposable server: this command writes to it
    #[arg(long, value_name = "KUBECONFIG")]
    reference: PathBuf,
    /// Admin kubeconfig of a disposable Mesh cluster [default: start a node]
    #[arg(long, value_name = "KUBECONFIG")]
    mesh: Option<PathBuf>,
    /// Directory of YAML or JSON manifests to send, including its subdirectories
    #[arg(long, value_name = "DIR")]
    manifests: Option<PathBuf>,
    /// Leave out one of the generated inputs. May be repeated
    #[arg(long, value_enum)]
    skip: Vec<Input>,
    /// Random seed. The same seed produces the same requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of mutations of each field
    #[arg(long, default_value_t = 3)]
    rounds: u64,
    /// Run only the built-in cases whose name contains this text. May be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Also write every difference to this file, as one JSON object per line
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Input {
    /// Mutations of every built-in kind
    Builtin,
    /// The requests that webhooks and admission policies receive
    Admission,
}

/// Returns whether the servers behaved the same.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let reference = Server::connect(&options.reference).context("cannot connect to the kube-apiserver")?;
    let (kubeconfig, _cluster) = match &options.mesh {
        Some(path) => (path.clone(), None),
        None => {
            let cluster = Cluster::start(1)?;
            (cluster.kubeconfig(&cluster.nodes[0]), Some(cluster))
        }
    };
    let mesh = Server::connect(&kubeconfig).context("cannot connect to Mesh")?;
    let log = options.log.as_ref().map(std::fs::File::create).transpose().context("cannot create the log file")?;
    let mut session = Session::new([reference, mesh], Report::new(options.seed, Deliberate::default()), log);
    let outcome = send_inputs(&mut session, options);
    let cleanup = session.delete_created(0);
    print!("{}", session.report);
    outcome.and(cleanup).map(|()| session.report.is_clean())
}

fn send_inputs(session: &mut Session, options: &Options) -> Result<()> {
    session.create_namespace()?;
    if !options.skip.contains(&Input::Builtin) {
        builtin::run(session, options.seed, options.rounds, &options.only)?;
    }
    if !options.skip.contains(&Input::Admission) {
        admission::run(session)?;
    }
    options.manifests.as_ref().map_or(Ok(()), |dir| manifests::run(session, dir, options.seed, options.rounds))
}
