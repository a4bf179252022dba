//! Measures a volume with failover, with PostgreSQL under pgbench. The benchmarks share one database, so their order
//! matters: the first needs a volume without a replica, and the last leaves a node off.

mod costs;
mod database;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::ledger::{longest_gap, uptime};

pub(crate) use self::costs::{idle, load};
pub(crate) use self::database::Database;
use self::database::unix_time;
use super::{locate, seconds};
use crate::lab::Lab;
use crate::options::FailoverOptions;
use crate::row::{Measurement, Outcome};
use crate::sandbox::SandboxExt;

/// How far into a refresh cycle the power is cut. The loss is largest just before a refresh completes.
const CUT_PHASE: f64 = 0.75;

const START_TIME: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())";

/// Returns the shared database, and starts it if necessary.
fn database(lab: &mut Lab) -> Result<&Database> {
    let database = lab.database.take().map_or_else(|| Database::start(lab), Ok)?;
    Ok(lab.database.insert(database))
}

/// Drains the database's node, and reports the longest time without an acknowledged write.
pub(crate) fn drain(lab: &mut Lab) -> Result<Outcome> {
    let database = database(lab)?;
    database.protect()?;
    database.wait_for_replica(unix_time()?)?;

    let (owner, _) = locate(&database.sandbox)?;
    let node = format!("node-{owner}");
    let started = database.next_write()?;
    let evicted = seconds(|| database.sandbox.run_kubectl(&["drain", &node, "--ignore-daemonsets", "--timeout=10m"]))?;
    let total = database.next_write()? - started;

    database.sandbox.run_kubectl(&["uncordon", &node])?;
    ensure!(locate(&database.sandbox)?.0 != owner, "the volume is still on {node}");

    let value = longest_gap(&database.writes_since(started)?);
    let lost = database.lost_writes()?.len();
    let note = format!("{lost} writes lost; evicted after {evicted:.1} s, serves after {total:.1} s");
    Ok(Outcome::from(Measurement { value, note, ..Measurement::default() }).with_detail("lostWrites", lost as f64))
}

/// Cuts the power of the database's node, and reports when PostgreSQL starts on another.
pub(crate) fn power_cut(lab: &mut Lab) -> Result<Outcome> {
    let FailoverOptions { volume_gib, failover_seconds } = lab.failover;
    let database = database(lab)?;
    database.protect()?;
    let (owner, _) = locate(&database.sandbox)?;

    let next_refresh = || database.wait_for_replica(database.replica_time()?);
    next_refresh()?;
    // awaited: the moment of the cut within a refresh cycle
    sleep(Duration::from_secs_f64(seconds(next_refresh)? * CUT_PHASE));

    // The node's disk is never read again, so its unsynced writes need not be discarded.
    let cut = uptime()?;
    let cut_unix = unix_time()?;
    database.sandbox.dev(&format!("kill node-{owner}"))?;

    let serves = database.next_write()? - cut;
    let value = database.query(START_TIME)?.parse::<f64>()? - cut_unix;
    let lost = database.lost_writes()?;
    let lost_seconds = lost.first().map_or(0.0, |write| cut - write.time);

    let note = format!(
        "serves after {serves:.1} s; lost the last {lost_seconds:.1} s of writes; {volume_gib} GiB, delay {failover_seconds} s"
    );
    let outcome = Outcome::from(Measurement { value, note, ..Measurement::default() });
    Ok(outcome.with_detail("outageSeconds", serves).with_detail("lostSeconds", lost_seconds))
}
