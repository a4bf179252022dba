//! Renders the generated blocks of the README and of the benchmarks page.

use anyhow::{Context, Result};

use super::plan::{
    DEPLOYMENTS, FAILOVER_REPEATS, LIFE_PODS, LIFE_RUNS, NODE_PODS, QUIET_MINUTES, ROUND_JOBS, VOLUME_DELAY_SECONDS,
    VOLUME_GIB, WORKERS,
};
use super::results::{Results, grouped, quantity};
use crate::ageing::{CRD_CHANGES, MEASURED_ROUNDS};
use crate::row::Outcome;
use crate::times::KILLS;
use crate::upstream;

const README: &str = "README.md";
const BENCHMARKS: &str = "docs/reference/benchmarks.md";

/// The replicas of each Deployment in `bin/load/fleet.rs`.
const FLEET_REPLICAS: u32 = 6;

/// The text between a pair of markers.
pub(super) struct Block {
    pub(super) page: &'static str,
    pub(super) name: &'static str,
    pub(super) render: fn(&Results) -> Result<String>,
}

pub(super) const BLOCKS: &[Block] = &[
    Block { page: README, name: "summary", render: summary },
    Block { page: BENCHMARKS, name: "setup", render: |results| Ok(results.description.clone()) },
    Block { page: BENCHMARKS, name: "control-plane", render: control_plane },
    Block { page: BENCHMARKS, name: "whole-node", render: whole_node },
    Block { page: BENCHMARKS, name: "failover", render: failover },
    Block { page: BENCHMARKS, name: "volume-failover", render: volume_failover },
    Block { page: BENCHMARKS, name: "ingress", render: ingress },
    Block { page: BENCHMARKS, name: "dns", render: dns },
    Block { page: BENCHMARKS, name: "pod-traffic", render: pod_traffic },
    Block { page: BENCHMARKS, name: "idle-traffic", render: idle_traffic },
    Block { page: BENCHMARKS, name: "disk-writes", render: disk_writes },
    Block { page: BENCHMARKS, name: "ageing", render: ageing },
    Block { page: BENCHMARKS, name: "large-cluster", render: large_cluster },
];

/// A Markdown table whose first column has labels, and whose other columns have numbers.
struct Table<const COLUMNS: usize>(String);

impl<const COLUMNS: usize> Table<COLUMNS> {
    fn new(title: &str, columns: [&str; COLUMNS]) -> Self {
        Self(format!("| {title} | {} |\n|---|{}\n", columns.join(" | "), "--:|".repeat(COLUMNS)))
    }

    fn row(&mut self, label: &str, cells: [String; COLUMNS]) {
        self.0 += &format!("| {label} | {} |\n", cells.join(" | "));
    }
}

/// Selects one number of a result.
type Selector = fn(&Outcome) -> Result<f64>;

const VALUE: Selector = |outcome| Ok(outcome.measured.value);
const CPU: Selector = |outcome| Ok(outcome.measured.cpu);

/// Returns the cells of Mesh and of upstream.
fn beside_upstream(outcome: &Outcome, select: Selector, unit: &str) -> Result<[String; 2]> {
    Ok([quantity(select(outcome)?, unit)?, quantity(select(outcome.peer(upstream::PEER)?)?, unit)?])
}

/// Has the results that the chart lacks.
fn summary(results: &Results) -> Result<String> {
    let value = |benchmark, unit| quantity(results.get(benchmark)?.measured.value, unit);
    let cut = results.get("volume-failover-cut")?;

    let mut table = Table::new("Measurement", ["Result"]);
    table.row("Leader killed, until the next write", [value("failover", "ms")?]);
    table.row("Machine powered off, until it is out of a Service", [value("dead-machine", "ms")?]);
    table.row(
        &format!(
            "Machine powered off, until its PostgreSQL serves on another (failover delay {VOLUME_DELAY_SECONDS} s)"
        ),
        [quantity(cut.detail("outageSeconds")?, "s")?],
    );
    table.row("Acknowledged writes lost in that failover", [lost_period(cut)?]);
    table.row("Encrypted TCP connection between pods on two nodes", [value("overlay-lan", "Mbit/s")?]);
    Ok(table.0)
}

fn control_plane(results: &Results) -> Result<String> {
    let rows = [
        ("life-deploy", "CPU time to deploy a pod", CPU, "ms"),
        ("life-roll", "CPU time to replace a pod in a rolling update", CPU, "ms"),
        ("life-jobs", "CPU time to run and remove a Job's pod", CPU, "ms"),
        ("life-delete", "CPU time to delete a pod with its namespace", CPU, "ms"),
        ("life-memory", "Peak memory", VALUE, "MiB"),
    ];

    let mut table = Table::new(&format!("{LIFE_PODS} pods, median of {LIFE_RUNS} runs"), ["Mesh", "Upstream", "Ratio"]);
    for (benchmark, label, select, unit) in rows {
        let outcome = results.get(benchmark)?;
        let [ours, theirs] = beside_upstream(outcome, select, unit)?;
        let ratio = select(outcome.peer(upstream::PEER)?)? / select(outcome)?;

        table.row(label, [ours, theirs, quantity(ratio, "")?]);
    }
    Ok(table.0)
}

fn whole_node(results: &Results) -> Result<String> {
    let start = results.get("node-start")?;
    let idle = results.get("node-idle")?;
    let agent: Selector = |node| node.detail("meshMebibytes").or_else(|_| node.detail("kubeletMebibytes"));

    let mut table = Table::new(&format!("{NODE_PODS} sleeping pods"), ["Mesh", "Upstream"]);
    table.row("Time until all are ready", beside_upstream(start, VALUE, "s")?);
    table.row("CPU time to start one", beside_upstream(start, CPU, "ms")?);
    table.row("Idle CPU time", beside_upstream(idle, CPU, "ms/s")?);
    table.row("Memory of `mesh` or the kubelet", beside_upstream(idle, agent, "MiB")?);
    table.row("Memory of containerd", beside_upstream(idle, |node| node.detail("containerdMebibytes"), "MiB")?);
    table.row("Memory of its shims", beside_upstream(idle, |node| node.detail("shimsMebibytes"), "MiB")?);
    table.row("Total memory", beside_upstream(idle, VALUE, "MiB")?);
    table.row("Total memory without pods", beside_upstream(start, |node| node.detail("emptyMebibytes"), "MiB")?);
    Ok(table.0)
}

fn failover(results: &Results) -> Result<String> {
    let rows = [
        ("failover", "Leader killed, until the next write", FAILOVER_REPEATS * KILLS),
        ("failover-slow", "The same, with 26 ms added to each disk sync", FAILOVER_REPEATS * KILLS),
        ("dead-machine", "Machine powered off, until it is out of a Service", FAILOVER_REPEATS),
    ];

    let mut table = Table::new("Failure", ["Runs", "Median", "Slowest"]);
    for (benchmark, label, runs) in rows {
        // With fewer than 100 runs, the 99th percentile is the slowest.
        let [median, slowest] = latency(results.get(benchmark)?)?;
        table.row(label, [runs.to_string(), median, slowest]);
    }
    Ok(table.0)
}

/// Returns the cells of the median and the 99th percentile.
fn latency(outcome: &Outcome) -> Result<[String; 2]> {
    let [p50, p99] = outcome.measured.latency.context("no latency was measured")?;
    Ok([quantity(p50, "ms")?, quantity(p99, "ms")?])
}

fn volume_failover(results: &Results) -> Result<String> {
    let cut = results.get("volume-failover-cut")?;
    let drain = results.get("volume-failover-drain")?;
    let lost_in_drain = grouped(drain.detail("lostWrites")? as u64);

    let title = format!("{VOLUME_GIB} GiB of tables, failover delay {VOLUME_DELAY_SECONDS} s");
    let mut table = Table::new(&title, ["Outage", "Acknowledged writes lost"]);
    table.row("Power cut", [quantity(cut.detail("outageSeconds")?, "s")?, lost_period(cut)?]);
    table.row("`kubectl drain`", [quantity(drain.measured.value, "s")?, lost_in_drain]);
    Ok(table.0)
}

fn lost_period(cut: &Outcome) -> Result<String> {
    Ok(format!("the last {}", quantity(cut.detail("lostSeconds")?, "s")?))
}

fn ingress(results: &Results) -> Result<String> {
    let rows = [
        ("ingress-http1", "HTTP/1.1, 1 KiB"),
        ("ingress-h2-small", "HTTP/2 with TLS, 1 KiB"),
        ("ingress-h2-large", "HTTP/2 with TLS, 1 MiB"),
        ("ingress-handshake", "A new TLS connection"),
    ];

    let mut table = Table::new("CPU time per request", ["Mesh", "nginx", "HAProxy", "Traefik"]);
    for (benchmark, label) in rows {
        let outcome = results.get(benchmark)?;
        let peer = |name| request_cost(outcome.peer(name)?);
        table.row(label, [request_cost(outcome)?, peer("nginx")?, peer("haproxy")?, peer("traefik")?]);
    }
    Ok(table.0)
}

fn dns(results: &Results) -> Result<String> {
    let outcome = results.get("dns-query")?;
    let peer = |name| request_cost(outcome.peer(name)?);

    let mut table = Table::new("CPU time per query", ["Mesh", "Unbound", "CoreDNS"]);
    table.row("A Service's A and AAAA records", [request_cost(outcome)?, peer("unbound")?, peer("coredns")?]);
    Ok(table.0)
}

/// Returns a server's CPU time per request, with its failed requests if there were any.
fn request_cost(server: &Outcome) -> Result<String> {
    let cost = quantity(server.measured.cpu, "µs")?;

    match server.detail("failed")? as u64 {
        0 => Ok(cost),
        failed => Ok(format!("{cost} ({} failed)", grouped(failed))),
    }
}

fn pod_traffic(results: &Results) -> Result<String> {
    let rows = [
        ("overlay-lan", "A bridge", true),
        ("overlay-lossy", "100 ms round trip, 1% loss", true),
        ("overlay-relay", "Two strict NATs and a relay", false),
    ];
    let rate = |outcome: &Outcome| quantity(outcome.measured.value, "Mbit/s");

    let mut table = Table::new("Link", ["`quic`", "`gso`", "Unencrypted", "Ping with `quic`"]);
    for (benchmark, label, has_direct_link) in rows {
        let outcome = results.get(benchmark)?;
        let unencrypted = if has_direct_link { rate(outcome.peer("veth")?)? } else { "no route".to_owned() };
        let [ping, _] = latency(outcome)?;

        table.row(label, [rate(outcome)?, rate(outcome.peer("gso")?)?, unencrypted, ping]);
    }
    Ok(table.0)
}

fn idle_traffic(results: &Results) -> Result<String> {
    let value = |benchmark, unit| quantity(results.get(benchmark)?.measured.value, unit);

    let mut table = Table::new(&format!("Extrapolated from {QUIET_MINUTES} minutes"), ["Result"]);
    table.row("Traffic on the home line, in both directions", [value("quiet-home-line", "GB a month")?]);
    table.row("Writes to the busiest disk", [value("quiet-home-disk", "GB a day")?]);
    Ok(table.0)
}

fn disk_writes(results: &Results) -> Result<String> {
    let mut table = Table::new(&format!("Extrapolated from {QUIET_MINUTES} minutes"), ["Writes to the busiest disk"]);

    for (label, benchmark) in [
        ("20 idle pods", "wear-idle"),
        ("The same, and five Leases that are renewed every 2 s", "wear-leases"),
        ("4 KiB changed every 5 s in a 400 MB file, with failover", "wear-failover-small"),
        ("The same in a 4 GB file", "wear-failover-large"),
    ] {
        table.row(label, [quantity(results.get(benchmark)?.measured.value, "GB a day")?]);
    }
    Ok(table.0)
}

fn ageing(results: &Results) -> Result<String> {
    let growth = results.get("ageing-growth")?;
    let idle = results.get("ageing-idle")?;

    let jobs = grouped((MEASURED_ROUNDS * ROUND_JOBS).into());
    let mut changes = Table::new(&format!("{jobs} Jobs and {CRD_CHANGES} CRD changes"), ["Change"]);
    changes.row("Memory", [format!("{:+.1} MiB", growth.measured.value)]);
    changes.row("Open files and sockets", [format!("{:+.1}", growth.detail("descriptors")?)]);
    changes.row("Files in the data directory", [format!("{:+.1}", growth.detail("files")?)]);
    changes.row("Idle CPU time", [format!("{:+.1} ms/s", growth.measured.cpu)]);

    let cpu = |name| quantity(idle.detail(name)?, "ms/s");
    let start = |name| quantity(idle.detail(name)?, "s");
    let mut ages = Table::new("Node", ["Idle CPU time", "Start until ready"]);
    ages.row("New", [cpu("newMillisecondsPerSecond")?, start("newStartSeconds")?]);
    ages.row("After the year", [quantity(idle.measured.cpu, "ms/s")?, "not restarted".to_owned()]);
    ages.row("Restarted with full archives", [cpu("fullMillisecondsPerSecond")?, start("fullStartSeconds")?]);

    Ok(format!("{}\n{}", changes.0, ages.0))
}

fn large_cluster(results: &Results) -> Result<String> {
    let seconds = |benchmark| quantity(results.get(benchmark)?.measured.value, "s");
    let pods = grouped((DEPLOYMENTS * FLEET_REPLICAS).into());

    let mut table = Table::new(&format!("{WORKERS} workers"), ["Duration"]);
    table.row("Join, until all are Ready", [seconds("fleet-join")?]);
    table.row(&format!("Deploy {pods} pods and {DEPLOYMENTS} Services"), [seconds("fleet-deploy")?]);
    table.row("Kill a third, until the API has no ready endpoint on them", [seconds("fleet-lose")?]);
    Ok(table.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::results::sample;

    fn render(name: &str, results: &Results) -> Result<String> {
        (BLOCKS.iter().find(|block| block.name == name).expect(name).render)(results)
    }

    #[test]
    fn each_number_is_in_its_column() {
        let cases = [
            ("summary", "(failover delay 30 s) | 32.0 s |"),
            ("control-plane", "| Mesh | Upstream | Ratio |\n|---|--:|--:|--:|\n"),
            ("control-plane", "| CPU time to deploy a pod | 8.0 ms | 80.0 ms | 10.0 |"),
            ("control-plane", "| Peak memory | 125 MiB | 1,250 MiB | 10.0 |"),
            ("whole-node", "| Memory of `mesh` or the kubelet | 60.0 MiB | 100 MiB |"),
            ("whole-node", "| CPU time to start one | 140 ms | 280 ms |"),
            ("failover", "| Leader killed, until the next write | 20 | 340 ms | 510 ms |"),
            ("volume-failover", "| Power cut | 32.0 s | the last 9.0 s |\n| `kubectl drain` | 1.8 s | 0 |"),
            ("ingress", "| HTTP/1.1, 1 KiB | 66.0 µs | 51.0 µs | 46.0 µs | 196 µs (3 failed) |"),
            ("dns", "| 9.5 µs | 12.5 µs | 40.0 µs |"),
            ("pod-traffic", "| A bridge | 700 Mbit/s | 1,200 Mbit/s | 15,300 Mbit/s | 700 ms |"),
            ("pod-traffic", "relay | 700 Mbit/s | 1,200 Mbit/s | no route |"),
            ("idle-traffic", "| Writes to the busiest disk | 0.25 GB a day |"),
            ("large-cluster", "| Deploy 1,200 pods and 200 Services | 60.0 s |"),
        ];

        for (name, expected) in cases {
            let block = render(name, &sample()).unwrap();
            assert!(block.contains(expected), "{name} lacks `{expected}`:\n{block}");
        }
    }

    #[test]
    fn a_missing_peer_is_an_error() {
        let cases = [
            ("control-plane", "life-roll", "upstream"),
            ("whole-node", "node-idle", "upstream"),
            ("ingress", "ingress-h2-large", "traefik"),
            ("dns", "dns-query", "coredns"),
            ("pod-traffic", "overlay-lan", "veth"),
        ];

        for (name, benchmark, peer) in cases {
            let mut results = sample();
            results.outcomes.get_mut(benchmark).unwrap().peers.remove(peer);

            assert_eq!(render(name, &results).unwrap_err().to_string(), format!("the peer {peer} was not measured"));
        }
    }
}
