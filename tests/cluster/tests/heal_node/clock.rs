//! Skews two clocks by ten minutes in opposite directions, one of them the leader's. `mesh check` must report it, and
//! nothing else may change, because consensus and liveness use monotonic time.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Sandbox, Workload, eventually};
use serde_json::Value;

/// The clock skew.
const MINUTES: i64 = 10;

/// The tolerance for a reading on a slow machine, in seconds.
const SLACK: i64 = 60;

/// How long the skew lasts: longer than it takes to declare an unreachable node dead.
const HOLD: Duration = Duration::from_secs(4);

/// How long a change may take to be reported on a busy machine.
const REPORT_LIMIT: Duration = Duration::from_secs(60);

/// An object that is created to see which clock sets its timestamp.
const PROBE: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "timed-"}}"#;

/// The metrics that increase on an election or when a node becomes unreachable.
const COUNTED: [&str; 4] = [
    "etcd_server_leader_changes_seen_total ",
    "mesh_consensus_term ",
    "mesh_gossip_silences_total ",
    "mesh_dataplane_withdrawals_total ",
];

/// The state that must not change: the leader and term, and the readiness of nodes and pods.
#[derive(Debug, PartialEq)]
struct StableState {
    consensus: Vec<(Value, Value)>,
    counted: Vec<String>,
    nodes: Vec<(Value, Value, Value)>,
    pods: Vec<(Value, Value, Value)>,
}

impl StableState {
    fn of(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<Self> {
        let list = |what: &str| -> Result<Vec<Value>> {
            let list: Value = serde_json::from_str(&kubectl.prints(&format!("get {what} -o json"), "", &[])?)?;
            Ok(list["items"].as_array().context("the list has no items")?.clone())
        };
        let take = |node: &String| -> Result<(Value, Value)> {
            let status: Value = serde_json::from_str(&sandbox.on(node, "status -o json").run()?.prints(&[])?)?;
            Ok((status["leader"].clone(), status["term"].clone()))
        };
        let metrics = kubectl.prints("get --raw /metrics", "", &COUNTED)?;
        let counted = metrics.lines().filter(|line| COUNTED.iter().any(|name| line.starts_with(name)));
        let node = |one: &Value| (one["metadata"]["uid"].clone(), one["spec"]["taints"].clone(), ready(one));
        let pod = |one: &Value| {
            let restarts = one["status"]["containerStatuses"][0]["restartCount"].clone();
            (one["metadata"]["uid"].clone(), restarts, ready(one))
        };
        Ok(Self {
            consensus: sandbox.names().iter().map(take).collect::<Result<_>>()?,
            counted: counted.map(str::to_owned).collect(),
            nodes: list("nodes")?.iter().map(node).collect(),
            pods: list("pods")?.iter().map(pod).collect(),
        })
    }
}

/// Returns the Ready condition's status and transition time.
fn ready(object: &Value) -> Value {
    let conditions = object["status"]["conditions"].as_array().map(Vec::as_slice).unwrap_or_default();
    conditions.iter().find(|one| one["type"] == "Ready").map_or(Value::Null, |one| {
        let status = &one["status"];
        let since = &one["lastTransitionTime"];
        Value::from(vec![status.clone(), since.clone()])
    })
}

/// Sets the leader's clock ahead and a follower's behind, then the reverse.
pub(crate) fn off(sandbox: &Sandbox, kubectl: &Kubectl, workload: &Workload) -> Result<()> {
    [MINUTES, -MINUTES].into_iter().try_for_each(|ahead| round(sandbox, kubectl, workload, ahead))
}

/// Temporarily sets the leader's clock `ahead` minutes ahead, and a follower's as far behind.
fn round(sandbox: &Sandbox, kubectl: &Kubectl, workload: &Workload, ahead: i64) -> Result<()> {
    sandbox.chaos("heal")?;
    let before = StableState::of(sandbox, kubectl)?;
    let leader = sandbox.leader("node-1")?;
    let names = sandbox.names();
    let follower = names.iter().find(|name| **name != leader).context("there is no follower")?;
    let since = Instant::now();
    sandbox.chaos(&format!("clock {leader} --by {ahead}m"))?;
    sandbox.chaos(&format!("clock {follower} --by {}m", -ahead))?;
    wait_for_skew_report(sandbox, &leader, follower, -2 * ahead * 60)?;
    written(sandbox, &leader, ahead * 60)?;
    written(sandbox, follower, -ahead * 60)?;
    // awaited: the duration of the fault
    std::thread::sleep(HOLD);
    let gap = workload.next_write(since, REPORT_LIMIT)?;
    println!("    {leader} {ahead:+} min, {follower} {:+} min; next write after {gap:.2?}", -ahead);
    sandbox.chaos("heal")?;
    eventually("clocks agree again", REPORT_LIMIT, || {
        let line = clock_line(sandbox, &leader)?;
        ensure!(line["state"] != "fail", "{line}");
        Ok(())
    })?;
    let after = StableState::of(sandbox, kubectl)?;
    ensure!(after == before, "the cluster state changed:\n{before:#?}\n{after:#?}");
    Ok(())
}

/// Returns the clock check from `mesh check`.
fn clock_line(sandbox: &Sandbox, node: &str) -> Result<Value> {
    let ended = sandbox.on(node, "check -o json").limit(REPORT_LIMIT).run()?;
    let lines: Vec<Value> =
        serde_json::from_str(&ended.stdout).with_context(|| format!("invalid JSON output: {ended}"))?;
    lines.into_iter().find(|line| line["name"] == "clock").context("no clock check")
}

/// Waits until a node's clock check fails and reports the other node's offset, in seconds.
fn wait_for_skew_report(sandbox: &Sandbox, node: &str, other: &str, ahead: i64) -> Result<()> {
    eventually(&format!("{node} reports the clock offset of {other}"), REPORT_LIMIT, || {
        let line = clock_line(sandbox, node)?;
        let detail = line["figure"].as_str().unwrap_or_default();
        let millis =
            detail.strip_prefix(&format!("{other} is ")).and_then(|rest| rest.split_once(" ms")?.0.parse().ok());
        let millis: i64 = millis.with_context(|| line.to_string())?;
        ensure!(line["state"] == "fail" && (millis / 1000 - ahead).abs() < SLACK, "{ahead} s: {line}");
        Ok(())
    })
}

/// Checks that a node's writes have its own time, `ahead` seconds ahead of the host's.
fn written(sandbox: &Sandbox, node: &str, ahead: i64) -> Result<()> {
    let kubectl = sandbox.newest(node);
    let make = "create -f - -o jsonpath={.metadata.creationTimestamp}";
    let made: jiff::Timestamp = kubectl.prints(make, PROBE, &[])?.trim().parse()?;
    let off = made.as_second() - jiff::Timestamp::now().as_second();
    ensure!((off - ahead).abs() < SLACK, "{node} wrote {made}, {off} s from the host's time");
    Ok(())
}
