//! Measures what replication costs a busy and an idle database.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use testkit::ledger::{longest_gap, uptime};

use super::database::{Database, LIMIT, POLL_INTERVAL, poll, unix_time};
use crate::lab::Lab;
use crate::row::Measurement;
use crate::sandbox::{SandboxExt, node_name};
use crate::volumes::{locate, seconds};
use crate::{join, output_of, process};

/// pgbench is slower at first, while PostgreSQL logs whole pages and creates its log files.
const WARM_UP: Duration = Duration::from_secs(10);

/// The shortest measurement. It covers three refreshes of a small volume.
const WINDOW: Duration = Duration::from_secs(30);

/// A measurement under load continues until it has covered this many refreshes.
const REFRESHES_MIN: usize = 3;

/// PostgreSQL writes a last log record up to 15 s after its last transaction.
const QUIET_SECONDS: f64 = 20.0;

/// Mesh reads a file again if it had changed within this time before a refresh.
const SETTLE_SECONDS: f64 = 3.0;

/// Shorter than any pause, because a pause starts a helper process.
const PAUSE_RESOLUTION: Duration = Duration::from_millis(1);

/// Compares pgbench's rate before and after failover is turned on.
pub(crate) fn load(lab: &mut Lab) -> Result<Measurement> {
    let database = super::database(lab)?;
    // awaited: pgbench's steady rate, which nothing signals
    sleep(WARM_UP);
    let baseline = observe(database, || {
        // awaited: the end of the measurement
        sleep(WINDOW);
        Ok(())
    })?;

    let (owner, _) = locate(&database.sandbox)?;
    let holder = if owner == 2 { 3 } else { 2 };
    let owner_growth = watch_memory(database.sandbox.pid(&node_name(owner), "mesh")?)?;
    let holder_growth = watch_memory(database.sandbox.pid(&node_name(holder), "mesh")?)?;

    let first_copy = seconds(|| database.protect())?;
    let replicated = observe(database, || oldest_replica(database))?;

    let note = format!(
        "without: {baseline}; with: {replicated}; replica at most {:.0} s old; first copy {first_copy:.0} s; \
         extra memory: owner {:.0} MiB, holder {:.0} MiB",
        replicated.outcome,
        owner_growth()?,
        holder_growth()?,
    );
    Ok(Measurement { value: 100.0 * (1.0 - replicated.rate / baseline.rate), note, ..Measurement::default() })
}

/// Counts the pauses of a running database without clients, and the bytes that its node's control process reads.
pub(crate) fn idle(lab: &mut Lab) -> Result<Measurement> {
    let database = super::database(lab)?;
    database.protect()?;

    // Autovacuum would keep writing for minutes.
    database.sandbox.run_kubectl(&["delete", "pod", "client"])?;
    set_autovacuum(database, "off")?;
    database.query("CHECKPOINT")?;

    let measured = measure_idle(database);
    set_autovacuum(database, "on")?;
    database.start_clients()?;
    measured
}

fn set_autovacuum(database: &Database, value: &str) -> Result<()> {
    database.query(&format!("ALTER SYSTEM SET autovacuum = {value}"))?;
    database.query("SELECT pg_reload_conf()").map(drop)
}

fn measure_idle(database: &Database) -> Result<Measurement> {
    let (owner, dir) = locate(&database.sandbox)?;
    let changed = poll(|| {
        let changed = last_change(&dir)?;
        ensure!(unix_time()? > changed + QUIET_SECONDS, "PostgreSQL keeps writing");
        ensure!(database.replica_time()? > changed + SETTLE_SECONDS, "the replica lacks the last write");
        Ok(changed)
    })?;

    let pid = database.sandbox.pid(&node_name(owner), "mesh")?;
    let read_before = process::counter(pid, "io", "rchar:")?;
    // awaited: the end of the measurement
    let ((), pauses) = with_pauses(database, || sleep(WINDOW))?;
    let kib = (process::counter(pid, "io", "rchar:")? - read_before) / 1024.0;
    ensure!(last_change(&dir)? == changed, "PostgreSQL wrote during the measurement");

    let usage = output_of(Command::new("du").arg("-sm").arg(dir))?;
    let mib = usage.split_whitespace().next().unwrap_or_default();
    let note = format!("the owner read {kib:.0} KiB in {WINDOW:?}, including /proc; the volume has {mib} MiB");
    Ok(Measurement { value: pauses.len() as f64, note, ..Measurement::default() })
}

/// Returns the Unix time of the last write to the database's files.
fn last_change(volume: &Path) -> Result<f64> {
    let times = output_of(Command::new("find").arg(volume.join("postgres")).args(["-printf", "%T@\n"]))?;
    Ok(times.lines().flat_map(str::parse).fold(0.0, f64::max))
}

/// Watches several refreshes, and returns the replica's greatest age in seconds.
fn oldest_replica(database: &Database) -> Result<f64> {
    let started = Instant::now();
    let mut captures = BTreeSet::new();
    let mut oldest: f64 = 0.0;

    loop {
        let time = database.replica_time()?;
        let is_new = captures.insert(time as u64);

        // Ending at a refresh makes the measurement cover whole cycles.
        if is_new && captures.len() > REFRESHES_MIN && started.elapsed() >= WINDOW {
            return Ok(oldest);
        }
        ensure!(started.elapsed() < LIMIT, "too few refreshes; the replica was up to {oldest:.0} s old");

        // awaited: the next sample of the replica's age
        sleep(POLL_INTERVAL);
        oldest = oldest.max(unix_time()? - time);
    }
}

/// Returns a function that reports the largest growth of a process's resident memory since this call, in MiB.
fn watch_memory(pid: u32) -> Result<impl Fn() -> Result<f64>> {
    process::reset_peak_memory(pid)?;
    let before = process::counter(pid, "status", "VmRSS:")?;
    Ok(move || Ok((process::counter(pid, "status", "VmHWM:")? - before) / 1024.0))
}

/// How the database performed while a function ran.
struct Observation<T> {
    outcome: T,
    seconds: f64,
    /// pgbench's transactions per second.
    rate: f64,
    /// The longest time without an acknowledged write, in seconds.
    stall: f64,
    pauses: Vec<Duration>,
}

impl<T> std::fmt::Display for Observation<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { seconds, rate, stall, .. } = self;
        let pauses: Vec<u128> = self.pauses.iter().map(Duration::as_millis).collect();
        write!(f, "{rate:.0} tps for {seconds:.0} s, pauses {pauses:?} ms, longest stall {stall:.1} s")
    }
}

fn observe<T: Send>(database: &Database, run: impl FnOnce() -> Result<T> + Send) -> Result<Observation<T>> {
    let transactions = || anyhow::Ok(database.query("SELECT count(*) FROM pgbench_history")?.parse::<f64>()?);
    let before = transactions()?;
    let started = uptime()?;

    let (outcome, pauses) = with_pauses(database, run)?;

    let count = transactions()? - before;
    let seconds = uptime()? - started;
    let stall = longest_gap(&database.writes_since(started)?);
    Ok(Observation { outcome: outcome?, seconds, rate: count / seconds, stall, pauses })
}

/// Runs a function, and returns the pod's pauses during it. The volume's status would omit pauses that failed.
fn with_pauses<T: Send>(database: &Database, run: impl FnOnce() -> T + Send) -> Result<(T, Vec<Duration>)> {
    let (owner, _) = locate(&database.sandbox)?;
    let marker = database.sandbox.state_dir(&node_name(owner)).join("frozen.json");

    scope(|scope| {
        let running = scope.spawn(run);
        let mut pauses = Vec::new();
        let mut paused_since = None;

        while !running.is_finished() {
            if marker.exists() {
                paused_since.get_or_insert_with(Instant::now);
            } else if let Some(since) = paused_since.take() {
                pauses.push(since.elapsed());
            }
            // awaited: the next sample of the marker
            sleep(PAUSE_RESOLUTION);
        }

        pauses.extend(paused_since.map(|since| since.elapsed()));
        Ok((join(running), pauses))
    })
}
