//! Measures how long writes are unavailable after the leader is killed.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bench::{Sample, cpu_microseconds};

use crate::Target;

/// The namespace for the writes.
const NAMESPACE: &str = "failover";

/// Maximum wait for a successful write.
const LIMIT_SECONDS: u64 = 60;

/// Writes `count` objects, kills the first process, and waits until the server accepts another write. CPU time covers
/// the other processes.
///
/// # Errors
/// Fails if a write fails before the kill, or if none succeeds in time after it.
pub(crate) async fn run(target: &Target) -> Result<Sample> {
    let (victim, others) = target.pids.split_first().context("no process to kill")?;
    let client = &target.client;
    client.create_namespace(NAMESPACE).await?;
    for number in 0..target.count {
        client
            .create(NAMESPACE, &format!("before-{victim}-{number}"))
            .await
            .context("a write failed before the leader was killed")?;
    }
    let cpu = cpu_microseconds(others)?;
    let killed = Command::new("sh").args(["-c", "kill -s KILL \"$0\"", &victim.to_string()]).status()?;
    ensure!(killed.success(), "cannot kill process {victim}");
    let start = Instant::now();
    let mut tries = 0;
    while let Err(error) = client.create(NAMESPACE, &format!("after-{victim}-{tries}")).await {
        tries += 1;
        ensure!(start.elapsed().as_secs() < LIMIT_SECONDS, "no write succeeded within {LIMIT_SECONDS} s: {error:#}");
    }
    let elapsed = start.elapsed();
    let cpu = cpu_microseconds(others)? - cpu;
    Ok(Sample::new(1, vec![elapsed], elapsed, cpu))
}
