//! Injects faults into a five-node cluster for hours while clients use it, and checks what they saw: `cargo xtask soak`.
//! The same seed gives the same faults, but their effects vary.
//!
//! The run first measures failover and endpoint removal. It then injects one fault after another. The checks are listed
//! in `docs/internals/testing.md`.

mod checker;
mod faults;
mod machines;
mod options;
mod outside;
mod schedule;
mod trial;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use cluster::{Load, Sandbox, SeededRng, Workload, mesh, percentile};

use self::faults::Fault;
use self::options::Options;
use self::outside::UpstreamDns;
use self::trial::{Trial, WRITE_LIMIT};

/// The pause between the requests of each API client. It limits the CPU load and the resolution of failover times.
const CLIENT_PAUSE: Duration = Duration::from_millis(100);

fn main() -> Result<()> {
    let options = Options::parse();
    let chosen = options.faults.iter().flatten().map(|name| faults::named(name).context(format!("--faults {name}")));
    let chosen = chosen.collect::<Result<Vec<_>>>()?;

    // Building the binary may need the network.
    let binary = mesh();
    outside::isolate()?;

    let logs = tempfile::Builder::new().prefix("mesh-soak-").tempdir()?;
    let sandbox = Sandbox::start_as(binary, &format!("soak{}", options.seed % 1000), &options.cluster_flags())?;
    let sandbox = Arc::new(sandbox);

    soak(&sandbox, &options, &chosen, logs.path()).with_context(|| {
        save_logs(&sandbox, logs.path());
        format!("seed {} failed; the timeline and the nodes' logs are in {}", options.seed, logs.keep().display())
    })
}

fn soak(sandbox: &Arc<Sandbox>, options: &Options, chosen: &[Fault], logs: &Path) -> Result<()> {
    let workload = sandbox.start_workload(Load { pause: CLIENT_PAUSE, seed: options.seed, ..Load::default() })?;
    machines::wait_until_ready(sandbox, &workload)?;
    if options.faults.is_none() && !options.no_faults {
        measure(sandbox, &workload, options)?;
    }

    let upstream = UpstreamDns::start()?;
    let checker = checker::start(sandbox, &mut workload.api(0), options.sites.is_some(), &logs.join("timeline.log"))?;
    let mut trial = Trial {
        sandbox,
        workload: &workload,
        checker: &checker,
        upstream: &upstream,
        rng: SeededRng::new(options.seed),
        without_quorum: Vec::new(),
        incident: trial::no_fault(checker.now()),
        long_outages: BTreeMap::new(),
        violations: Vec::new(),
    };

    schedule::run(&mut trial, options, chosen);

    let Trial { without_quorum, mut violations, .. } = trial;
    for stall in workload.stalls(WRITE_LIMIT, &without_quorum) {
        violations.push(format!("no write was acknowledged during {stall:.0?} of the run"));
    }

    let report = workload.report(&without_quorum)?;
    println!("{report}");
    violations.extend(report.violations);

    ensure!(violations.is_empty(), "{} violations:\n- {}", violations.len(), violations.join("\n- "));
    Ok(())
}

fn measure(sandbox: &Sandbox, workload: &Workload, options: &Options) -> Result<()> {
    if options.kills > 0 {
        let failovers = (0..options.kills).map(|_| machines::failover(sandbox, workload));
        print_percentiles("from leader kill to next write", &failovers.collect::<Result<Vec<_>>>()?);
    }

    if options.machines > 0 {
        print_percentiles("from power loss to last failed call", &machines::withdrawals(sandbox, options.machines)?);
    }
    machines::wait_until_ready(sandbox, workload)
}

fn print_percentiles(what: &str, times: &[Duration]) {
    let [p50, p90, p99, longest] = [50, 90, 99, 100].map(|share| percentile(times, share));
    println!("{what}, {} times: p50 {p50:.2?}, p90 {p90:.2?}, p99 {p99:.2?}, longest {longest:.2?}", times.len());
}

fn save_logs(sandbox: &Sandbox, to: &Path) {
    for node in sandbox.names() {
        for (path, process) in [("mesh.log", "mesh"), ("data/dataplane.log", "dataplane")] {
            let copied = std::fs::copy(sandbox.node_dir(&node).join(path), to.join(format!("{node}-{process}.log")));
            if let Err(error) = copied {
                eprintln!("cannot save {path} of {node}: {error}");
            }
        }
    }
}
