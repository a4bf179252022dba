//! Tests that a node counts as healthy only while it makes progress, and that a slow one is left alone (ADR 158).

mod disks;
mod forwarding;
mod processes;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, Program, Sandbox, eventually};
use nix::unistd::Pid;
use serde_json::Value;

/// The manual's promise for listing a problem.
const LISTED_WITHIN: Duration = Duration::from_secs(30);

/// The limit for everything that is not promised.
const LIMIT: Duration = Duration::from_secs(120);

/// Longer than it takes to kill any process that hangs.
const KILL_TIME: Duration = Duration::from_secs(75);

fn status(sandbox: &Sandbox, node: &str) -> Result<Value> {
    Ok(serde_json::from_str(&sandbox.on(node, "status -o json").run()?.stdout)?)
}

/// Returns the problems of one check, as a node lists them.
fn problems(sandbox: &Sandbox, node: &str, check: &str) -> Result<Vec<Value>> {
    let status = status(sandbox, node)?;
    let all = status["problems"].as_array().context("no list of problems")?;

    Ok(all.iter().filter(|problem| problem["name"] == check).cloned().collect())
}

fn lists_none(sandbox: &Sandbox, node: &str, check: &str) -> Result<()> {
    let problems = problems(sandbox, node, check)?;
    ensure!(problems.is_empty(), "{problems:#?}");
    Ok(())
}

/// Fails as soon as `check` fails within `duration`.
fn holds_for(duration: Duration, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let started = Instant::now();

    eventually("the time passes", duration + LIMIT, || {
        let result = check();
        ensure!(result.is_err() || started.elapsed() >= duration, "it is too early");
        Ok(result)
    })?
}

fn run(program: &str, arguments: &str) -> Result<String> {
    Program::new(Path::new(program), arguments).run()?.prints(&[])
}

/// Returns a node's own processes by subcommand.
fn mesh_processes(sandbox: &Sandbox, node: &str) -> Result<BTreeMap<String, Pid>> {
    let mut processes = BTreeMap::new();

    for pid in run("ip", &format!("netns pids {}", sandbox.namespace(node)))?.lines() {
        let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let subcommand = command_line.split('\0').nth(1).unwrap_or_default();

        // Until its exec, a child has the command line of its parent.
        let stat = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let has_threads = stat.lines().any(|line| line.starts_with("Threads:") && line != "Threads:\t1");

        if has_threads && ["up", "join", "dataplane", "logger", "watchdog", "guard"].contains(&subcommand) {
            processes.insert(subcommand.to_owned(), Pid::from_raw(pid.parse()?));
        }
    }
    Ok(processes)
}

/// Starts pods that write to their logs, and waits until they run.
fn deploy(sandbox: &Sandbox, node: &str, name: &str, replicas: usize) -> Result<()> {
    let kubectl = sandbox.newest(node);
    let create = format!("create deployment {name} --image {BUSYBOX} --replicas {replicas} -- sh -c");

    kubectl.program(&create).arg("while sleep 1; do echo tick; done").run()?.prints(&["created"])?;
    kubectl.becomes(&format!("get deployment {name}"), &[&format!("{replicas}/{replicas}")], LIMIT).map(drop)
}
