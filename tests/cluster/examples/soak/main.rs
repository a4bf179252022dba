//! Injects faults into a five-node cluster for hours while clients write, read and watch, then checks the results:
//! `cargo xtask soak`. The same seed gives the same faults, but their effects vary.
//!
//! The run first kills the leader repeatedly to measure failover. It then powers machines off in turn to measure
//! endpoint removal. After that it injects about one fault per minute.

mod faults;
mod machines;

use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cluster::{Api, Load, Sandbox, SeededRng, Workload, eventually, percentile};
use faults::{ALL_OFF, FAULTS, Fault, SITE_FAULTS};

/// The interval between faults.
const PERIOD: Duration = Duration::from_secs(60);

/// How long the cluster may take to recover from a fault on a busy machine.
const RECOVERY_LIMIT: Duration = Duration::from_secs(120);

/// The longest time without an acknowledged write while a quorum is connected.
const WRITE_LIMIT: Duration = Duration::from_secs(30);

/// The command-line options.
struct Options {
    nodes: usize,
    hours: f64,
    seed: u64,
    kills: usize,
    machines: usize,
    sites: Option<String>,
}

/// The run's results, apart from the consistency check.
#[derive(Default)]
struct Results {
    faults: Vec<&'static str>,
    failovers: Vec<Duration>,
    withdrawals: Vec<Duration>,
    without_quorum: Vec<Range<Instant>>,
    failed: Vec<String>,
}

fn main() -> ExitCode {
    match options().and_then(|options| soak(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn options() -> Result<Options> {
    let mut options = Options { nodes: 5, hours: 1.0, seed: 1, kills: 32, machines: 20, sites: None };
    let mut args = std::env::args().skip(1);
    while let Some(name) = args.next() {
        let value = args.next().with_context(|| format!("{name}: missing value"))?;
        let wrong = || format!("{name} {value:?}: expected a number");
        match name.as_str() {
            "--nodes" => options.nodes = value.parse().with_context(wrong)?,
            "--hours" => options.hours = value.parse().with_context(wrong)?,
            "--seed" => options.seed = value.parse().with_context(wrong)?,
            "--kills" => options.kills = value.parse().with_context(wrong)?,
            "--machines" => options.machines = value.parse().with_context(wrong)?,
            "--sites" => options.sites = Some(value),
            _ => bail!("{name}: unknown option; use --nodes, --sites, --hours, --seed, --kills or --machines"),
        }
    }
    ensure!(options.nodes >= 3, "--nodes {}: at least 3 nodes are needed to survive a failure", options.nodes);
    Ok(options)
}

fn soak(options: &Options) -> Result<()> {
    let sandbox = match &options.sites {
        Some(sites) => Sandbox::with_sites("soak", sites)?,
        None => Sandbox::start("soak", options.nodes)?,
    };
    let (nodes, faults) = (sandbox.names().len(), faults::mix(options.sites.is_some()));
    let load = Load { pause: Duration::from_millis(40), seed: options.seed, ..Load::default() };
    let workload = sandbox.start_workload(load)?;
    let mut results = Results::default();
    let mut api = workload.api(0);
    wait_until_ready(&mut api, nodes)?;
    let started = Instant::now();
    for _ in 0..options.kills {
        one(&sandbox, &workload, &mut api, &mut SeededRng::new(0), &FAULTS[0], &mut results);
    }
    results.withdrawals = machines::withdrawals(&sandbox, options.machines)?;
    wait_until_ready(&mut api, nodes)?;
    let mut rng = SeededRng::new(options.seed);
    let until = Instant::now() + Duration::from_secs_f64(options.hours * 3600.0);
    while Instant::now() < until {
        let next = Instant::now() + PERIOD;
        let fault = *rng.pick(&faults);
        one(&sandbox, &workload, &mut api, &mut rng, &fault, &mut results);
        // awaited: the next minute
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    println!("{} faults in {:.0?}; checking the history", results.faults.len(), started.elapsed());
    let stalls = workload.stalls(WRITE_LIMIT, &results.without_quorum);
    results
        .failed
        .extend(stalls.iter().map(|stall| format!("no write was acknowledged during {stall:.0?} of the run")));
    let report = workload.report()?;
    print_summary(&results);
    println!("{report}");
    results.failed.extend(report.violations);
    ensure!(results.failed.is_empty(), "{} violations:\n- {}", results.failed.len(), results.failed.join("\n- "));
    Ok(())
}

/// Injects one fault and waits for the cluster to recover.
fn one(
    sandbox: &Sandbox,
    workload: &Workload,
    api: &mut Api,
    rng: &mut SeededRng,
    fault: &Fault,
    results: &mut Results,
) {
    let began = Instant::now();
    let broken = (fault.run)(sandbox, rng, &mut |since| {
        if fault.name == ALL_OFF {
            results.without_quorum.push(began..since);
        }
        let gap = workload.next_write(since, WRITE_LIMIT)?;
        if fault.is_failover {
            results.failovers.push(gap);
        }
        Ok(())
    });
    let healed = broken.and_then(|()| wait_until_ready(api, sandbox.names().len()));
    results.faults.push(fault.name);
    let outcome = match &healed {
        Ok(()) => "recovered".to_owned(),
        Err(error) => format!("FAILED: {error:#}"),
    };
    let last =
        results.failovers.last().filter(|_| fault.is_failover).map(|gap| format!(", next write after {gap:.2?}"));
    println!(
        "{:>4} {} {:.1?}: {outcome}{}",
        results.faults.len(),
        fault.name,
        began.elapsed(),
        last.unwrap_or_default()
    );
    results.failed.extend(healed.err().map(|error| format!("after {}: {error:#}", fault.name)));
}

/// Waits until every node is Ready.
fn wait_until_ready(api: &mut Api, nodes: usize) -> Result<()> {
    eventually("every node is ready", RECOVERY_LIMIT, || {
        let response = api.request("GET", "/api/v1/nodes", "application/json", "")?;
        let list = response.json();
        let items = list["items"].as_array().with_context(|| format!("not a list: {list}"))?;
        let ready = items.iter().filter(|node| is_ready(node)).count();
        ensure!(ready == nodes, "{ready} of {nodes} nodes are ready");
        Ok(())
    })
}

fn is_ready(node: &serde_json::Value) -> bool {
    let conditions = node["status"]["conditions"].as_array().map(Vec::as_slice).unwrap_or_default();
    conditions.iter().any(|one| one["type"] == "Ready" && one["status"] == "True")
}

fn print_summary(results: &Results) {
    for fault in FAULTS.iter().chain(SITE_FAULTS) {
        let count = results.faults.iter().filter(|name| **name == fault.name).count();
        println!("  {count:>4} x {}", fault.name);
    }
    print_percentiles("from leader kill to next write", &results.failovers);
    print_percentiles("from power loss to last failed call", &results.withdrawals);
}

fn print_percentiles(what: &str, times: &[Duration]) {
    let [middle, most, nearly, all] = [50, 90, 99, 100].map(|share| percentile(times, share));
    println!("{what}, {} times: p50 {middle:.2?}, p90 {most:.2?}, p99 {nearly:.2?}, longest {all:.2?}", times.len());
}
