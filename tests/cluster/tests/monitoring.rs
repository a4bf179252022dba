//! Tests the monitoring history from any node: logs of deleted pods, live log streams and pod metrics.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{KubectlCase, Sandbox, becomes, eventually, fails, row, step, with};

const PODS: &str = include_str!("monitoring/pods.yaml");

/// How long metrics may take to appear on a busy machine. They are sampled twice a minute.
const SAMPLE_LIMIT: Duration = Duration::from_secs(60);

const GONE: &[KubectlCase] = &[
    with("apply -f -", PODS, &["pod/gone created", "pod/talks created"]),
    becomes("get pod gone", &["Completed"]),
    row("wait --for=condition=Ready pod/talks --timeout=90s", &["condition met"]),
    row("delete pod gone", &["deleted"]),
];

/// Queries as Grafana sends them, and as restricted users.
const LOG_QUERIES: &[KubectlCase] = &[
    row("get --raw /mesh/loki/api/v1/labels", &["\"app\"", "\"namespace\""]),
    row("get --raw /mesh/loki/api/v1/label/app/values", &["\"gone\"", "\"talks\""]),
    row(
        "get --raw '/mesh/loki/api/v1/query_range?query={app=\"gone\"}%20|=%20\"17\"'",
        &["\"order 17 is paid\"", "\"node\":\"node-3\"", "!order 18"],
    ),
    row(
        "get --raw '/mesh/loki/api/v1/query?query=sum%20by(app)(count_over_time({app=\"gone\"}%20|=%20\"order\"%20[1h]))'",
        &["\"metric\":{\"app\":\"gone\"}", ",\"20\"]"],
    ),
    row(
        "get --raw '/mesh/loki/api/v1/query_range?query={app=\"gone\"}|pattern\"order%20%3Cid%3E%20is%3C_%3E\"|id%3E19'",
        &["\"order 20 is paid\"", "\"id\":\"20\"", "!order 19"],
    ),
    fails("get --raw '/mesh/loki/api/v1/query?query=rate({a=\"b\"}|unpack[5m])'", "", &["not supported"]),
    fails("get --raw /mesh/v1/logs --as=jane", "", &["cannot get resource", "pods/log"]),
    row("create role reader --verb=get --resource=pods/log", &["created"]),
    row("create rolebinding jane --role=reader --user=jane", &["created"]),
    becomes("get --raw /mesh/v1/logs --as=jane", &["order 17"]),
    fails("get --raw /mesh/v1/logs?namespace=kube-system --as=jane", "", &["cannot get resource"]),
    fails("get --raw /mesh/prometheus/api/v1/query?query=up --as=jane", "", &["cannot list resource"]),
];

/// Events that were deleted from the API, and state metrics.
const EVENT_QUERIES: &[KubectlCase] = &[
    becomes("get events --field-selector involvedObject.name=gone", &["Started"]),
    row("delete events --all", &["deleted"]),
    becomes("get --raw '/mesh/v1/events?kind=po&name=gone'", &["\"reason\":\"Started\"", "!managedFields"]),
    row("get --raw '/mesh/loki/api/v1/query_range?query={job=\"events\",name=\"gone\"}'", &["\"reason\":\"Started\""]),
    fails("get --raw /mesh/v1/events --as=jane", "", &["cannot list resource"]),
    row(
        "get --raw /mesh/v1/state-metrics",
        &["# TYPE kube_pod_info gauge", "phase=\"Running\"} 1", "kube_node_status_condition{node=\"node-3\""],
    ),
    fails("get --raw /mesh/v1/state-metrics --as=jane", "", &["cannot list resource"]),
];

fn search(sandbox: &Sandbox) -> Result<()> {
    for node in sandbox.names() {
        let program = sandbox.on(&node, "logs app=gone --grep 'order 1[78]'");
        let program = program.arg("--kubeconfig").arg(sandbox.kubeconfig(&node));
        program.run()?.prints(&["gone/main order 17 is paid\ngone/main order 18 is paid\n", "!order 16"])?;
    }

    // One word is a pod's name or a label.
    for word in ["gone", "pod/gone", "app"] {
        let program = sandbox.on("node-1", &format!("logs {word}")).env("KUBECONFIG", sandbox.kubeconfig("node-1"));
        program.run()?.prints(&["gone/main order 17 is paid"])?;
    }

    // Without a kubeconfig, the command queries the local node.
    let alone = sandbox.on("node-1", "logs --tail 1 --pod gone -o json").env("HOME", "/nowhere").env("KUBECONFIG", "");
    alone.run()?.prints(&["\"order 20 is paid\""]).map(drop)
}

fn follow(sandbox: &Sandbox) -> Result<()> {
    let path = "/mesh/v1/logs?follow=true&labelSelector=app%3Dtalks&since=1s";
    let follows = sandbox.newest("node-2").follow(&format!("get --raw {path}"))?;
    let first = follows.wait_for_line("\"pod\":\"talks\"")?;
    for _ in 0..3 {
        let next = follows.wait_for_line("\"pod\":\"talks\"")?;
        ensure!(first != next, "{next} was repeated");
    }
    Ok(())
}

fn metrics(sandbox: &Sandbox) -> Result<()> {
    let query = "sum%20by(pod)(container_cpu_usage_seconds_total{container=%22main%22})";
    let now = jiff::Timestamp::now().as_second();
    let range = format!("query={query}&start={}&end={}&step=15", now - 60, now + 60);
    for node in sandbox.names() {
        let command = format!("get --raw '/mesh/prometheus/api/v1/query_range?{range}'");
        let expect = ["\"metric\":{\"pod\":\"talks\"}", "!warnings"];
        eventually("the pod's metrics", SAMPLE_LIMIT, || sandbox.newest(&node).prints(&command, "", &expect))?;
    }
    Ok(())
}

#[test]
fn any_node_serves_monitoring_history() {
    let sandbox = Sandbox::start("watching", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let rows = |rows: &[KubectlCase]| rows.iter().try_for_each(|row| row.run(&kubectl, "default"));

    step("one pod has logged and is deleted, and another keeps running", || rows(GONE));
    step("the deleted pod's logs are found by label and text, from any node", || search(&sandbox));
    step("lines are followed as they are written", || follow(&sandbox));
    step("Grafana's queries work and are authorized", || rows(LOG_QUERIES));
    step("Events outlive their TTL, and objects are exposed as metrics", || rows(EVENT_QUERIES));
    step("any node reports a pod's resource usage", || metrics(&sandbox));
}
