//! Sends the same requests as restricted identities to Mesh and to a kube-apiserver (the reference), and compares who
//! may do what.
//!
//! Run it with `cargo xtask compare --guards`. Every case gets new objects and is a real write, after which an
//! administrator reads what was stored. No controller changes the objects meanwhile.

mod case;
mod discovery;
mod identity;
mod outcome;
mod placeholders;
mod plan;
mod request;
mod sample;
mod scenario;
mod side;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Result, anyhow, ensure};

use self::case::Case;
use self::outcome::Outcome;
use self::plan::Plan;
use self::sample::Recorded;
use self::scenario::Scenarios;
use self::side::Side;
use crate::deliberate::Deliberate;
use crate::files::Workspace;
use crate::launch;
use crate::report::Report;
use crate::server::Server;
use crate::test_server::TestServer;

const SUITE: &str = "guards";

/// The only controller that Mesh runs. Upstream's is a part of kube-apiserver.
const CONTROLLERS: &str = "custom-resource-definition";

/// Sends the same requests as restricted identities to Mesh and to a kube-apiserver, and prints every difference in the
/// verdict or the stored effect. Exits with 1 if there are any. Needs root, and etcd and kube-apiserver on the PATH
#[derive(Debug, clap::Parser)]
#[command(name = "cargo xtask compare")]
pub(crate) struct Options {
    /// Select this suite
    #[arg(long, required = true)]
    guards: bool,
    /// Random seed. The same seed produces the same requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only the cases whose name contains this text
    #[arg(long, value_name = "TEXT", default_value = "")]
    only: String,
    /// Replace the recorded sample with the kube-apiserver's outcomes in this run
    #[arg(long, conflicts_with_all = ["only", "replay"])]
    record: bool,
    /// Compare Mesh with the recorded sample. Needs neither root nor a kube-apiserver
    #[arg(long, conflicts_with = "seed")]
    replay: bool,
    /// Directory for the differences and the logs
    #[arg(long, value_name = "DIR", default_value = "target/compare-guards")]
    out: PathBuf,
    #[command(flatten)]
    workspace: Workspace,
}

/// Returns whether every difference is deliberate.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let data = options.workspace.data(SUITE);
    let scenarios = Scenarios::load(&data)?;
    let seed = (!options.replay).then_some(options.seed);
    let mut report = Report::new(seed, Deliberate::load(&options.workspace, SUITE)?);

    if !options.replay {
        launch::isolate(&options.workspace, SUITE, &options.out)?;
    }
    fs::create_dir_all(&options.out)?;
    let server = TestServer::start(CONTROLLERS, File::create(options.out.join("mesh.log"))?.into())?;
    let mut mesh = Side::new(server.connect()?, &scenarios)?;

    let results = if options.replay {
        replay(options, &data, &mut mesh)?
    } else {
        let reference = Side::new(Server::connect(Path::new("/run/reference/kubeconfig"))?, &scenarios)?;
        run_both(options, &data, &scenarios, reference, &mut mesh)?
    };

    for (recorded, found) in results.reference.iter().zip(&results.mesh) {
        report.count("requests", 1);
        report.count("of them denied by the reference", usize::from(!recorded.outcome.is_allowed()));

        for difference in outcome::differences(&recorded.case, &recorded.outcome, found) {
            report.add(difference);
        }
    }

    report.write_details(&options.out)?;
    print!("{report}");
    Ok(report.is_clean())
}

/// The outcomes of the same cases, in the same order.
struct Results {
    reference: Vec<Recorded>,
    mesh: Vec<Outcome>,
}

fn replay(options: &Options, data: &Path, mesh: &mut Side<'_>) -> Result<Results> {
    let mut reference = sample::read(data)?;
    reference.retain(|recorded| recorded.case.name().contains(&options.only));

    let cases: Vec<Case> = reference.iter().map(|recorded| recorded.case.clone()).collect();
    ensure!(!cases.is_empty(), "no case is selected: check --only");
    Ok(Results { reference, mesh: mesh.run(&cases)? })
}

fn run_both(
    options: &Options,
    data: &Path,
    scenarios: &Scenarios,
    mut reference: Side<'_>,
    mesh: &mut Side<'_>,
) -> Result<Results> {
    let Plan { mut cases, left_out } = plan::generate(scenarios, &mut reference, options.seed)?;
    left_out.iter().for_each(|scenario| println!("left out: {scenario}"));
    ensure!(!options.record || left_out.is_empty(), "--record needs a kube-apiserver that accepts every scenario");

    cases.retain(|case| case.name().contains(&options.only));
    ensure!(!cases.is_empty(), "no case is selected: check --only");
    eprintln!("{} cases", cases.len());

    let (expected, found) = thread::scope(|scope| {
        let expected = scope.spawn(|| reference.run(&cases));
        let found = mesh.run(&cases);
        (expected.join(), found)
    });
    let expected = expected.map_err(|_| anyhow!("the reference's thread panicked"))??;

    let reference: Vec<Recorded> =
        cases.into_iter().zip(expected).map(|(case, outcome)| Recorded { case, outcome }).collect();
    if options.record {
        sample::write(data, &reference)?;
    }
    Ok(Results { reference, mesh: found? })
}
