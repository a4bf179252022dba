//! Tests `mesh check`. A healthy cluster passes; a fault is reported by the right check, with a suggested fix and a
//! non-zero exit code.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Program, ProgramOutput, Sandbox, eventually, mesh, step};
use serde_json::Value;

/// How long a change may take to be reported on a busy machine.
const REPORT_LIMIT: Duration = Duration::from_secs(60);

/// The timeout for one run, whichever nodes are down. Each query has 3 s, and they run concurrently.
const RUN_LIMIT: Duration = Duration::from_secs(30);

/// Checks of the host, which other tests share. Their state says nothing about the cluster.
const MACHINE: &[&str] = &["disk latency", "disk space", "memory", "open files"];

/// The result of one run: each check's state and full JSON.
struct CheckResults {
    code: Option<i32>,
    lines: BTreeMap<String, (String, String)>,
}

impl CheckResults {
    fn of(ended: &ProgramOutput) -> Result<Self> {
        let found: Vec<Value> =
            serde_json::from_str(&ended.stdout).with_context(|| format!("invalid JSON output: {ended}"))?;
        let text = |line: &Value, field: &str| line[field].as_str().unwrap_or_default().to_owned();
        let lines = found.iter().map(|line| (text(line, "name"), (text(line, "state"), line.to_string())));
        let results = Self { code: ended.code, lines: lines.collect() };
        for (name, (state, json)) in &results.lines {
            ensure!(
                json.contains("\"remedy\"") == (state != "ok"),
                "{name} must suggest a fix exactly when it is not ok: {json}"
            );
        }
        let failed = results.lines.values().any(|(state, _)| state == "fail");
        ensure!(failed == (results.code != Some(0)), "the exit code does not match the results: {ended}");
        Ok(results)
    }

    /// Asserts that a check has this state and contains this text.
    fn expect(&self, name: &str, state: &str, part: &str) -> Result<()> {
        let (found, json) =
            self.lines.get(name).with_context(|| format!("no check named {name}: {:#?}", self.lines))?;
        ensure!(found == state && json.contains(part), "{name} should be {state} and contain {part:?}: {json}");
        Ok(())
    }
}

fn run_checks(sandbox: &Sandbox, node: &str) -> Result<CheckResults> {
    CheckResults::of(&sandbox.on(node, "check -o json").limit(RUN_LIMIT).run()?)
}

/// Repeats the run until these checks have the expected state and text.
fn finds(sandbox: &Sandbox, node: &str, rows: &[(&str, &str, &str)]) -> Result<()> {
    eventually(&format!("{node} reports {rows:?}"), REPORT_LIMIT, || {
        let results = run_checks(sandbox, node)?;
        rows.iter().try_for_each(|(name, state, part)| results.expect(name, state, part))
    })
}

fn healthy(sandbox: &Sandbox, node: &str) -> Result<()> {
    eventually(&format!("{node} is healthy"), REPORT_LIMIT, || {
        let results = run_checks(sandbox, node)?;
        let failing: Vec<_> = results.lines.iter().filter(|(name, _)| !MACHINE.contains(&name.as_str())).collect();
        let is_host_disk = |name: &str, json: &str| name == "problems" && json.contains("disk space");
        let failing = failing.into_iter().filter(|(name, (state, json))| state != "ok" && !is_host_disk(name, json));
        let failing: Vec<_> = failing.collect();
        ensure!(failing.is_empty(), "{failing:#?}");
        let required = [
            "quorum",
            "api",
            "voters",
            "replication",
            "members",
            "clock",
            "certificates",
            "dataplane",
            "paths",
            "dns",
            "containerd",
            "disk latency",
        ];
        required.iter().try_for_each(|name| {
            ensure!(results.lines.contains_key(*name), "no check named {name}: {:#?}", results.lines);
            Ok(())
        })
    })
}

/// Runs the preflight checks on the test host, with one port in use.
fn preflight() -> Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let arguments = "check --pre -o json --data-dir /none/such --containerd-socket /none/such.sock --api-listen";
    let ended = Program::new(mesh(), arguments).arg(taken.local_addr()?.to_string());
    let results = CheckResults::of(&ended.limit(RUN_LIMIT).run()?)?;
    results.expect("ports", "fail", "--api-listen")?;
    results.expect("user", "ok", "root")?;
    results.expect("packet filter", "ok", "nftables")?;
    for name in ["kernel", "control groups", "containerd", "runc", "tun", "mtu", "clock", "disk latency", "disk space"]
    {
        ensure!(results.lines.contains_key(name), "no check named {name}: {:#?}", results.lines);
    }
    let program = Program::new(mesh(), "check --pre --no-pods --api-listen").arg(taken.local_addr()?.to_string());
    program.limit(RUN_LIMIT).run()?.fails_with(&["checks failed: ", "ports"]).map(drop)
}

#[test]
fn reports_faults_with_suggested_fixes() {
    let sandbox = Sandbox::start("check", 3).unwrap();

    step("preflight checks run before the machine is a node", preflight);
    step("a healthy cluster passes every check", || {
        sandbox.names().iter().try_for_each(|node| healthy(&sandbox, node))
    });
    step("a hung data plane is reported by its node and by the others", || {
        sandbox.chaos("pause node-3 --only dataplane")?;
        finds(&sandbox, "node-3", &[("dataplane", "fail", "kill -CONT"), ("dns", "fail", "port 53")])?;
        finds(
            &sandbox,
            "node-1",
            &[("paths", "fail", "unreachable: node-3"), ("members", "ok", "2 of 2 other members respond")],
        )?;
        sandbox.chaos("heal")?;
        healthy(&sandbox, "node-1")
    });
    step("a killed node is reported as down, and the quorum holds", || {
        sandbox.dev("kill node-3")?;
        let rows = [
            ("members", "fail", "unreachable: node-3"),
            ("voters", "warn", "start node-3"),
            ("quorum", "ok", "is the leader"),
        ];
        finds(&sandbox, "node-1", &rows)?;
        sandbox.on("node-3", "check").run()?.fails_with(&["mesh is not running", "mesh up"]).map(drop)
    });
    step("a lost quorum is reported, with the deadline for fixing it", || {
        sandbox.dev("kill node-2")?;
        finds(&sandbox, "node-1", &[("quorum", "fail", "majority"), ("ready", "fail", "voters")])
    });
}
