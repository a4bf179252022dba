//! Repeats power cuts and partitions of the node on which PostgreSQL and SQLite write. `FAILOVER_ROUNDS` sets the number
//! of rounds.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Result, ensure};
use cluster::{Sandbox, eventually, step, uptime, wait_for_replica};
use testkit::databases::{self, PGBENCH_BALANCED};
use testkit::ledger::{self, Ledger, SELECT_IDS};

use super::{LIMIT, SHORTEST_DELAY, Site};

const MANIFEST: &str = include_str!("databases.yaml");

const DEFAULT_ROUNDS: u32 = 20;

/// A failover may lose the writes of this many seconds before the fault.
const LOSS_MAX: f64 = 30.0;

/// The seconds between two refreshes of a replica.
const REFRESH_INTERVAL: u32 = 10;

/// How many writes a new instance makes before the fault is healed. A surviving old instance would write in between.
const OBSERVED_WRITES: usize = 10;

const PSQL: &str = "exec db-0 -c postgres -- psql -Atc";
const SQLITE: &str = "exec db-0 -c sqlite -- sqlite3 -cmd '.timeout 10000' /data/db";

struct Database {
    name: &'static str,
    /// The kubectl arguments that run a query.
    client: &'static str,
    ledger: Ledger,
    /// The writes that earlier rounds were allowed to lose, and lost.
    lost: BTreeSet<String>,
}

impl Database {
    fn new(site: &Site, name: &'static str, client: &'static str) -> Result<Self> {
        Ok(Self { name, client, ledger: Ledger::create(&site.sandbox.root().join(name))?, lost: BTreeSet::new() })
    }

    fn wait_for_writes(&self, node: &str, since: f64) -> Result<()> {
        eventually(&format!("{} writes on {node}", self.name), LIMIT, || {
            let writes = self.ledger.writes_since(since)?;
            let count = writes.iter().filter(|write| write.node == node).count();
            ensure!(count >= OBSERVED_WRITES, "the last write is {:?}", writes.last());
            Ok(())
        })
    }

    /// Checks that each owner's last write precedes the next owner's first.
    fn check_one_writer(&self, owners: &[String]) -> Result<()> {
        let mut first_writes = self.ledger.writes_since(0.0)?;
        first_writes.dedup_by(|write, previous| write.node == previous.node);

        let writers = first_writes.iter().map(|write| &write.node);
        ensure!(writers.eq(owners), "{} ran on {owners:?}, but its writer changed at {first_writes:?}", self.name);
        Ok(())
    }

    /// Checks that the only newly lost writes are those of the old owner after `safe_until`.
    fn check_loss(&mut self, site: &Site, old_owner: &str, safe_until: f64, fault_time: f64) -> Result<()> {
        let writes = self.ledger.writes_since(0.0)?;
        let mut lost = ledger::missing(&writes, &site.run(&format!("{} '{SELECT_IDS}'", self.client))?);
        lost.retain(|write| !self.lost.contains(&write.id));

        for write in &lost {
            let may_be_lost = write.node == old_owner && write.time >= safe_until;
            ensure!(may_be_lost, "{} lost {write:?}; writes were safe until {safe_until}", self.name);
            self.lost.insert(write.id.clone());
        }

        let first = lost.first().map_or(0.0, |write| write.time - fault_time);
        let last = lost.last().map_or(0.0, |write| write.time - fault_time);
        let gap = ledger::longest_gap(&self.ledger.writes_since(safe_until)?);
        println!(
            "{}: lost writes from {first:+.1} s to {last:+.1} s of the fault; no writer for {gap:.1} s",
            self.name
        );
        Ok(())
    }
}

fn check_integrity(site: &Site) -> Result<()> {
    site.run("exec db-0 -c postgres -- pg_amcheck --install-missing --heapallindexed --schema=public postgres")?;
    site.kubectl().prints(&format!("{PSQL} '{PGBENCH_BALANCED}'"), "", &["t|"])?;

    let verdict = site.run(&format!("{SQLITE} 'PRAGMA integrity_check'"))?;
    ensure!(verdict.trim() == "ok", "SQLite: {verdict}");
    Ok(())
}

struct Trial<'a> {
    site: &'a Site,
    databases: [Database; 2],
    /// The nodes that have had the volumes, in order.
    owners: Vec<String>,
    /// A time by which the current owner had written to both databases, on the wall clock and as an uptime.
    serving_since: (SystemTime, f64),
}

impl<'a> Trial<'a> {
    fn start(site: &'a Site) -> Result<Self> {
        site.sandbox.import("databases", databases::image("mesh.test/databases:1")?)?;
        site.run(SHORTEST_DELAY)?;

        let databases = [Database::new(site, "postgres", PSQL)?, Database::new(site, "sqlite", SQLITE)?];
        let manifest = MANIFEST.replace("LEDGERS", &site.sandbox.root().to_string_lossy());
        site.kubectl().prints("apply -f -", &manifest, &[])?;

        let mut trial = Self { site, databases, owners: Vec::new(), serving_since: (SystemTime::now(), 0.0) };
        trial.wait_for_owner(eventually("a volume", LIMIT, || site.node_of("db"))?, 0.0)?;
        Ok(trial)
    }

    fn wait_for_owner(&mut self, node: String, since: f64) -> Result<()> {
        self.databases.iter().try_for_each(|database| database.wait_for_writes(&node, since))?;

        let uptime = uptime()?;
        self.serving_since = (SystemTime::now(), uptime);
        self.owners.push(node);
        Ok(())
    }

    fn run_round(&mut self, round: u32, fault: &str, is_leader: bool) -> Result<()> {
        let site = self.site;
        let owner = site.node_of("db")?;
        site.avoid(&owner);

        let leader = if is_leader { owner.clone() } else { site.via.borrow().clone() };
        eventually("the leader moves", LIMIT, || site.mesh(&format!("leader move {leader}")).run()?.prints(&[]))?;

        let (wall_time, replicated_until) = self.serving_since;
        let holder = wait_for_replica(wall_time, || site.volume("db"))?;

        // The faults fall on every second of the refresh cycle.
        let offset = f64::from(round * 3 % REFRESH_INTERVAL);
        self.databases[0].wait_for_writes(&owner, uptime()? + offset)?;

        let fault_time = uptime()?;
        site.sandbox.chaos(&format!("{fault} {owner}"))?;
        self.wait_for_owner(holder, fault_time)?;

        site.sandbox.chaos("heal")?;
        site.revive(&owner)?;

        // An instance usually runs for less than `LOSS_MAX`, so that bound alone would let it lose all of its writes.
        let safe_until = replicated_until.max(fault_time - LOSS_MAX);
        for database in &mut self.databases {
            database.check_loss(site, &owner, safe_until, fault_time)?;
        }

        check_integrity(site)?;
        self.databases.iter().try_for_each(|database| database.check_one_writer(&self.owners))
    }
}

#[test]
fn databases_survive_power_cuts_and_partitions() {
    let rounds = std::env::var("FAILOVER_ROUNDS").map_or(DEFAULT_ROUNDS, |rounds| rounds.parse().unwrap());
    let site = Site::new(Sandbox::with_disks("failover-rounds", 3).unwrap());
    let mut trial = step("both databases write", || Trial::start(&site));

    for round in 1..=rounds {
        let fault = if round % 2 == 1 { "power-cut" } else { "partition" };
        let is_leader = round % 3 == 2;

        let role = if is_leader { "the leader" } else { "a follower" };
        step(&format!("round {round}: {fault} of {role}"), || trial.run_round(round, fault, is_leader));
    }
}
