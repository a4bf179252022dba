//! Measures what quiet workloads write to the disks of three voters, each of which has an ext4 file system of its own.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Sandbox, wait_for_replica};
use serde_json::{Value, json};

use crate::client::Client;
use crate::lab::Lab;
use crate::quiet::{self, SECONDS_PER_DAY, SETTLE, bytes_written, with_default_writeback};
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt};

const NODES: usize = 3;
const PODS: u32 = 20;

/// The number of operators with leader election, and how often client-go renews a Lease by default.
const LEASES: u32 = 5;
const RENEWAL_PERIOD: Duration = Duration::from_secs(2);

const LEASES_PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

/// How often the database changes a page.
const PAGE_PERIOD_SECONDS: u64 = 5;

pub(crate) fn idle(lab: &mut Lab) -> Result<Measurement> {
    let sandbox = start("idle")?;
    sandbox.deploy_sleepers(PODS)?;

    measure(&sandbox, || {
        quiet::idle(lab.quiet_time);
        Ok(())
    })
}

pub(crate) fn leases(lab: &mut Lab) -> Result<Measurement> {
    let sandbox = start("leases")?;
    sandbox.deploy_sleepers(PODS)?;

    measure(&sandbox, || renew_leases(&mut Client::new(&sandbox)?, lab.quiet_time))
}

/// The operators take turns, so that no two renewals share a sync.
fn renew_leases(client: &mut Client, time: Duration) -> Result<()> {
    let started = Instant::now();

    for renewal in 0.. {
        let due = RENEWAL_PERIOD * renewal / LEASES;
        if due >= time {
            break;
        }
        quiet::idle(due.saturating_sub(started.elapsed()));

        let name = format!("operator-{}", renewal % LEASES);
        let spec = json!({
            "holderIdentity": format!("{name}-7d9f8b6c5-x2k4p_0f8e2a1c-5b7d-4e3a-9c6f-1d2b3a4c5e6f"),
            "leaseDurationSeconds": 15,
            "renewTime": format!("{:.6}", jiff::Timestamp::now()),
        });
        let lease = json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": name }, "spec": spec });

        if renewal < LEASES {
            client.create(LEASES_PATH, &lease)?;
        } else {
            client.patch(&format!("{LEASES_PATH}/{name}"), &lease)?;
        }
    }
    Ok(())
}

/// A pod changes and syncs single pages of one file, like a quiet database.
pub(crate) fn failover(lab: &Lab, megabytes: u32) -> Result<Measurement> {
    let sandbox = start("failover")?;
    sandbox.deploy(&include_str!("wear.yaml").replace("IMAGE", BUSYBOX))?;

    let run = |script: &str| sandbox.run_kubectl(&["exec", "deployment/writer", "--", "sh", "-ec", script]);
    let replicate = || {
        let status =
            || Ok(serde_json::from_str::<Value>(&sandbox.run_mesh("node-1", "volume list -o json")?)?[0].take());
        wait_for_replica(SystemTime::now(), status)
    };

    run(&format!("dd if=/dev/urandom of=/data/file bs=1000000 count={megabytes} conv=fsync"))?;
    replicate()?;

    let pages = lab.quiet_time.as_secs() / PAGE_PERIOD_SECONDS;
    let change = "dd if=/dev/urandom of=/data/file bs=4k count=1 seek=$((page * 997 % 97000)) conv=notrunc,fsync";
    let script = format!("for page in $(seq {pages}); do {change} 2> /dev/null; sleep {PAGE_PERIOD_SECONDS}; done");
    let measured = measure(&sandbox, || run(&script).map(drop))?;

    // A replica that is not refreshed writes little too.
    replicate()?;
    Ok(measured)
}

fn start(name: &str) -> Result<Sandbox> {
    sandbox::start_on_disks(&format!("bench-wear-{name}"), &format!("--nodes {NODES}"), NODES)
}

/// Reports the GB a day that the busiest disk gets during `workload`.
fn measure(sandbox: &Sandbox, workload: impl FnOnce() -> Result<()>) -> Result<Measurement> {
    let dirs: Vec<PathBuf> = sandbox.names().iter().map(|node| sandbox.data_dir(node)).collect();
    let written = || -> Result<Vec<u64>> { dirs.iter().map(|dir| bytes_written(dir)).collect() };
    quiet::idle(SETTLE);

    let daily: Vec<f64> = with_default_writeback(&dirs, || {
        let before = written()?;
        let started = Instant::now();
        workload()?;
        let days = started.elapsed().as_secs_f64() / SECONDS_PER_DAY;

        Ok(written()?.iter().zip(before).map(|(after, before)| (after - before) as f64 / 1e9 / days).collect())
    })?;

    let value = daily.iter().copied().fold(0.0, f64::max);
    ensure!(value > 0.0, "no disk was written to");

    Ok(Measurement { value, note: format!("by node: {daily:.2?}"), ..Measurement::default() })
}
