//! PostgreSQL and its clients on three nodes. The clients run on node-1, and the volume and its replica on the others.

use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use cluster::{Sandbox, poll_every};
use testkit::databases::PGBENCH_BALANCED;
use testkit::ledger::{self, Ledger, SELECT_IDS, TIMEOUTS, Write, uptime};

use crate::lab::Lab;
use crate::output_of;
use crate::sandbox::{self, SandboxExt};
use crate::volumes::{IMAGE, import_databases, volume};

const OBJECTS: &str = include_str!("postgres.yaml");

const CONNECTION: &str = "host=postgres user=postgres";

/// One unit of pgbench's scale takes 15 MiB.
const SCALE_PER_GIB: f64 = 1024.0 / 15.0;

/// How long any wait may take, including the first copy of a large volume.
pub(super) const LIMIT: Duration = Duration::from_secs(600);

/// Most checks start a process, which takes CPU time from the database.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A loaded database, whose cluster is removed on drop.
#[derive(Debug)]
pub(crate) struct Database {
    pub(super) sandbox: Sandbox,
    ledger: Ledger,
    delay_seconds: u32,
}

impl Database {
    /// Loads the data and starts the clients. The volume has no replica yet.
    pub(super) fn start(lab: &Lab) -> Result<Self> {
        let sandbox = sandbox::start("bench-failover", "--nodes 3")?;
        import_databases(&sandbox)?;
        sandbox.run_kubectl(&["cordon", "node-1"])?;
        sandbox.apply(OBJECTS)?;

        let ledger = Ledger::create(&lab.programs.dir.join("ledger"))?;
        let database = Self { sandbox, ledger, delay_seconds: lab.failover.failover_seconds };
        poll(|| database.query("SELECT 1"))?;

        let scale = format!("--scale={}", (lab.failover.volume_gib * SCALE_PER_GIB).ceil());
        database.sandbox.run_kubectl(&["exec", "postgres-0", "--", "pgbench", "--initialize", "--quiet", &scale])?;
        database.query("CHECKPOINT")?;
        output_of(&mut Command::new("sync"))?;

        database.start_clients()?;
        Ok(database)
    }

    pub(super) fn query(&self, sql: &str) -> Result<String> {
        Ok(self.sandbox.run_kubectl(&["exec", "postgres-0", "--", "psql", "-Atc", sql])?.trim().to_owned())
    }

    /// Starts pgbench without a rate limit, and the ledger's client. Both connect through the Service.
    pub(super) fn start_clients(&self) -> Result<()> {
        let pgbench = format!("pgbench --no-vacuum --client=2 --time=1000000 '{CONNECTION} {TIMEOUTS}'");
        let script = format!("trap exit INT; while true; do {pgbench}; sleep 1; done & wait");
        let container = serde_json::json!({ "name": "pgbench", "image": IMAGE, "command": ["sh", "-c", script] });

        let mut pod = self.ledger.client_pod(IMAGE, "node-1", CONNECTION);
        pod["spec"]["containers"].as_array_mut().context("the pod has no containers")?.push(container);
        self.sandbox.apply(&pod.to_string())?;
        self.next_write().map(drop)
    }

    /// Waits for the next acknowledged write, and returns its uptime.
    pub(super) fn next_write(&self) -> Result<f64> {
        let now = uptime()?;
        poll(|| Ok(self.writes_since(now)?[0].time))
    }

    pub(super) fn writes_since(&self, time: f64) -> Result<Vec<Write>> {
        Ok(self.ledger.writes_since(time)?)
    }

    /// Returns the acknowledged writes that the database lacks. Fails if it has a part of a transaction.
    pub(super) fn lost_writes(&self) -> Result<Vec<Write>> {
        let balanced = self.query(PGBENCH_BALANCED)?;
        ensure!(balanced.starts_with("t|"), "PostgreSQL's balances differ: {balanced}");

        let writes = self.writes_since(0.0)?;
        Ok(ledger::missing(&writes, &self.query(SELECT_IDS)?).into_iter().cloned().collect())
    }

    /// Turns failover on if it is off, and waits until the volume has it.
    pub(super) fn protect(&self) -> Result<()> {
        let delay = format!("local.mesh.dev/failover-after={}s", self.delay_seconds);
        self.sandbox.run_kubectl(&["annotate", "--overwrite", "storageclass", "bench", &delay])?;
        self.wait_for_replica(0.0)
    }

    /// Waits until the volume would fail over to a capture from after this Unix time.
    pub(super) fn wait_for_replica(&self, after: f64) -> Result<()> {
        poll(|| {
            let volume = volume(&self.sandbox)?;
            ensure!(volume["hasFailover"] == true && volume["replica"]["time"].as_f64() > Some(after), "{volume}");
            Ok(())
        })
    }

    /// Returns the Unix time of the replica's capture.
    pub(super) fn replica_time(&self) -> Result<f64> {
        let volume = volume(&self.sandbox)?;
        volume["replica"]["time"].as_f64().with_context(|| format!("the volume has no replica: {volume}"))
    }
}

pub(super) fn poll<T>(check: impl FnMut() -> Result<T>) -> Result<T> {
    poll_every(POLL_INTERVAL, "the database", LIMIT, check)
}

pub(super) fn unix_time() -> Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64())
}
