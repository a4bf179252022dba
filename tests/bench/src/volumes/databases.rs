//! Backs up PostgreSQL and SQLite under write load. Stock restic restores each backup, and both databases check it.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster::eventually;
use testkit::databases::{PGBENCH_BALANCED, postgres_root};

use super::{Setup, locate, volume};
use crate::lab::Lab;
use crate::node::QUORUM_LIMIT;
use crate::output_of;
use crate::row::Measurement;
use crate::sandbox::SandboxExt;

const BACKUPS: usize = 200;

/// Each transaction moves an amount between rows, so a torn backup shows in the sums. Checkpoints are frequent, so that
/// backups overlap them.
const LOAD: &str = "initdb --data-checksums --locale=C --wal-segsize=1 --no-sync; postgres -c max_wal_size=8MB -c min_wal_size=2MB & \
    until pg_isready; do sleep 1; done; pgbench -i postgres; pgbench -c 2 -R 100 -T 100000 postgres & \
    sqlite3 /data/db 'PRAGMA journal_mode=WAL; CREATE TABLE t AS SELECT value AS id, 0 AS n, randomblob(500) AS pad FROM generate_series(1, 5000)'; \
    while usleep 10000; do echo BEGIN\\\\; UPDATE t SET n = n + 1 WHERE rowid = $((RANDOM % 5000 + 1))\\\\; \
    UPDATE t SET n = n - 1 WHERE rowid = $((RANDOM % 5000 + 1))\\\\; COMMIT\\\\;; done | sqlite3 /data/db";

pub(crate) fn run(lab: &mut Lab) -> Result<Measurement> {
    Setup::with(lab, LOAD, "64Mi", |setup| {
        let dir = locate(&setup.sandbox)?.1;
        let term = setup.term()?;
        eventually("the load starts", QUORUM_LIMIT, || {
            ensure!(fs::metadata(dir.join("db"))?.len() > 2 << 20, "the load has not started");
            Ok(())
        })?;
        let key = setup.sandbox.run_mesh("node-1", "backup key")?;
        let mut pauses = Vec::new();
        let mut transactions = 0;
        let mut failures = Vec::new();
        for _ in 0..BACKUPS {
            let result = setup.back_up().and_then(|_| {
                let volume = volume(&setup.sandbox)?;
                let into = std::env::temp_dir().join(format!("mesh-restored-{}", std::process::id()));
                pauses.push(volume["targets"][0]["pauseMillis"].as_f64().context("no pause")?);
                let mut restic = setup.restic(volume["repositories"][0].as_str().context("no repository")?, &key);
                output_of(restic.args(["--no-lock", "restore", "latest", "--target"]).arg(&into))?;
                output_of(Command::new("chmod").arg("755").arg(&into))?;
                let checked = check(&into.join("data"));
                fs::remove_dir_all(into)?;
                let count = checked?;
                ensure!(count > std::mem::replace(&mut transactions, count), "the load has stopped");
                Ok(())
            });
            failures.extend(result.err());
        }
        pauses.sort_by(f64::total_cmp);
        let latency = pauses.last().map(|_| [pauses[pauses.len() / 2], pauses[pauses.len() * 99 / 100]]);
        let longest = pauses.last().unwrap_or(&0.0);
        let failure = failures.first().map(|error| format!("; {error:#}")).unwrap_or_default();
        let note = format!(
            "of {BACKUPS}; longest pause {longest} ms; {transactions} transactions; {} elections{failure}",
            setup.term()? - term
        );
        Ok(Measurement { value: (BACKUPS - failures.len()) as f64, latency, cpu: 0.0, note })
    })
}

/// Opens both databases and checks them. Returns the number of PostgreSQL's transactions.
fn check(dir: &Path) -> Result<u64> {
    let sqlite = output_of(
        Command::new("sqlite3").arg(dir.join("db")).arg("PRAGMA integrity_check; SELECT sum(n), max(n) > 0 FROM t"),
    )?;
    ensure!(sqlite.split_whitespace().eq(["ok", "0|1"]), "SQLite: {sqlite}");
    let bin = postgres_root()?.join("bin");
    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(bin.join(program));
        command
            .uid(999)
            .gid(999)
            .current_dir(dir)
            .env("PGDATA", dir.join("postgres"))
            .env("PGHOST", dir)
            .env("PGUSER", "postgres");
        output_of(command.args(arguments))
    };
    // The recorded process ID is from the pod's namespace.
    fs::remove_file(dir.join("postgres/postmaster.pid"))?;
    run("pg_ctl", &["start", "--log=log", "-o", &format!("-c fsync=off -c listen_addresses= -k {}", dir.display())])?;
    let result = run("pg_amcheck", &["--install-missing", "--heapallindexed", "--schema=public", "postgres"])
        .and_then(|_| run("psql", &["-Atc", PGBENCH_BALANCED]));
    run("pg_ctl", &["stop", "--mode=immediate"])?;
    let result = result?;
    Ok(result.trim().strip_prefix("t|").with_context(|| format!("PostgreSQL's balances differ: {result}"))?.parse()?)
}
