//! Waits for the replica of a volume with failover.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::eventually;

/// Many refresh intervals, for a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

/// Waits until a volume would fail over with every write before `time`, and returns the replica's node. `status` returns
/// the volume's entry in `mesh volume list -o json`.
///
/// # Errors
/// Fails with the last status on timeout.
pub fn wait_for_replica(time: SystemTime, status: impl Fn() -> Result<Value>) -> Result<String> {
    let seconds = time.duration_since(UNIX_EPOCH)?.as_secs();

    eventually("the replica is refreshed", LIMIT, || {
        let volume = status()?;
        let replica = &volume["replica"];
        ensure!(volume["hasFailover"] == true && replica["time"].as_u64() > Some(seconds), "{volume}");

        Ok(replica["node"].as_str().context("the replica has no node")?.to_owned())
    })
}
