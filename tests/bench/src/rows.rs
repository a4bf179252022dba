//! The list of benchmarks.

use anyhow::{Result, bail};

use crate::fleet::{self, Stage};
use crate::ingress::routes::{self, Aspect};
use crate::ingress::{dns, requests, websockets};
use crate::lab::Lab;
use crate::overlay::{self, Link};
use crate::quiet::{self, Line};
use crate::row::{Benchmark, Measurement, Outcome, Run};
use crate::traffic::{self, NetworkPath};
use crate::volumes::failover;
use crate::whole_node::{self, Phase};
use crate::{ageing, concurrency, costs, death, idle, lifecycle, nat, pods, times, volumes, wear};

/// Units of CPU time.
const MICROSECONDS: &str = "us";
const MILLISECONDS: &str = "ms";

/// Units of a value and of its CPU time.
const RATE: [&str; 2] = ["/s", MICROSECONDS];
const TIME: [&str; 2] = ["ms", MILLISECONDS];
const TRAFFIC: [&str; 2] = ["Gbit/s", "s/GB"];
const OVERLAY: [&str; 2] = ["Mbit/s", "s/GB"];
const MONTHLY: [&str; 2] = ["GB/month", ""];
const DAILY: [&str; 2] = ["GB/day", ""];
const LIFE: [&str; 2] = ["s", "ms/pod"];
const FLEET: [&str; 2] = ["s", "ms/worker"];

/// All benchmarks, in execution order.
const BENCHMARKS: &[Benchmark] = &[
    detailed("life-deploy", "Deployments with Services, to ready", LIFE, |lab| lifecycle::phase(lab, "life-deploy")),
    detailed("life-roll", "rolling update of all of them", LIFE, |lab| lifecycle::phase(lab, "life-roll")),
    detailed("life-jobs", "Jobs, until they are removed", LIFE, |lab| lifecycle::phase(lab, "life-jobs")),
    detailed("life-delete", "deletion of the namespace", LIFE, |lab| lifecycle::phase(lab, "life-delete")),
    detailed("life-create", "create a pod", LIFE, |lab| lifecycle::phase(lab, "life-create")),
    detailed("life-status", "patch a pod's status", LIFE, |lab| lifecycle::phase(lab, "life-status")),
    detailed("life-memory", "peak memory of those phases", ["MiB", "ms/pod"], lifecycle::peak_memory),
    plain("life-scale", "cost per pod at 10,000 pods / at 100", ["times", "ms/pod"], lifecycle::scale),
    plain("life-backlog", "first pod while 10,000 are replaced", ["ms", "ms/pod"], lifecycle::backlog),
    plain("audit-life", "extra CPU: deploy and roll, audited", ["%", MICROSECONDS], |lab| {
        lifecycle::audit_cost(lab, &["life-deploy", "life-roll"], lab.pods)
    }),
    plain("audit-create", "extra CPU: create a pod, audited", ["%", MICROSECONDS], |lab| {
        lifecycle::audit_cost(lab, &["life-create"], lab.pods)
    }),
    plain("audit-get", "extra CPU: get, 16 clients, audited", ["%", MICROSECONDS], |lab| {
        lifecycle::audit_cost(lab, &["get"], 16)
    }),
    plain("create-1", "create, 1 client", RATE, |lab| rate(lab, "create", 1)),
    plain("create-16", "create, 16 clients", RATE, |lab| rate(lab, "create", 16)),
    plain("create-64", "create, 64 clients", RATE, |lab| rate(lab, "create", 64)),
    plain("create-custom-16", "create custom resource, 16 clients", RATE, |lab| rate(lab, "create-custom", 16)),
    plain("get-64", "get, 64 clients", RATE, |lab| rate(lab, "get", 64)),
    plain("patch-16", "merge patch, 16 clients", RATE, |lab| rate(lab, "patch", 16)),
    plain("list", "list of 5,000, 7 MB", TIME, |lab| Ok(Measurement::time(&lab.load("list", 200)?))),
    plain("watch", "create, seen by 100 watchers", TIME, |lab| Ok(Measurement::time(&lab.load("watchers", 100)?))),
    plain("memory-loaded", "resident memory after the load", ["MiB", "us/create"], costs::loaded),
    plain("crowd-watchers", "events to 10,000 watchers", RATE, concurrency::watchers),
    plain("crowd-stalled", "extra RAM, 100 stalled watchers", ["MiB", "ms"], |lab| {
        concurrency::peak(lab, "crowd-stalled")
    }),
    plain("crowd-lists", "extra RAM, 100 parallel 25 MB lists", ["MiB", "ms"], |lab| {
        concurrency::peak(lab, "crowd-lists")
    }),
    plain("memory-state", "memory per object / its JSON size", ["times", "us/create"], concurrency::state),
    plain("schedule", "scheduling with affinity and spread", RATE, costs::scheduler_alone),
    plain("schedule-api", "2,000 pods bound through the API", RATE, costs::scheduler),
    plain("idle-control", "resident memory of mesh, idle", ["MiB", "ms/s"], |lab| costs::idle(lab, "mesh")),
    plain("idle-dataplane", "resident memory of mesh dataplane, idle", ["MiB", "ms/s"], |lab| {
        costs::idle(lab, "dataplane")
    }),
    plain("rest-50", "idle node, 50 pods, all features", ["MiB", "ms/s"], |_| idle::run(50)),
    plain("rest-17", "idle node, 17 pods, all features", ["MiB", "ms/s"], |_| idle::run(17)),
    detailed("ageing-growth", "memory growth in a year of churn", ["MiB", "ms/s"], ageing::growth),
    detailed("ageing-idle", "idle CPU time, aged / new", ["times", "ms/s"], ageing::idle),
    plain("wear-idle", "disk writes with 20 idle pods", DAILY, wear::idle),
    plain("wear-leases", "the same with five busy Leases", DAILY, wear::leases),
    plain("wear-failover-small", "a quiet 400 MB file with failover", DAILY, |lab| wear::failover(lab, 400)),
    plain("wear-failover-large", "a quiet 4 GB file with failover", DAILY, |lab| wear::failover(lab, 4000)),
    plain("quiet-home-line", "home line of four idle nodes", MONTHLY, |lab| Ok(quiet::home(lab)?.line)),
    plain("quiet-home-syncs", "syncs of the busiest of them", ["/day", ""], |lab| Ok(quiet::home(lab)?.syncs)),
    plain("quiet-home-disk", "writes to the busiest disk", DAILY, |lab| Ok(quiet::home(lab)?.written)),
    plain("quiet-pair", "home line of two idle nodes", MONTHLY, quiet::pair),
    plain("quiet-worker", "idle worker among eight sites", MONTHLY, |lab| quiet::worker(lab, Line::Unmetered)),
    plain("quiet-metered", "the same on a metered line", MONTHLY, |lab| quiet::worker(lab, Line::Metered)),
    plain("start-new", "start to ready, new cluster", TIME, times::bootstrapped),
    plain("start-again", "start to ready, after a kill", TIME, times::restarted),
    plain("join", "join to ready", TIME, times::joined),
    plain("pod", "pod create to Running", TIME, |lab| pods::run(lab, "pods")),
    plain("pod-stream", "pod create to Running, 10 per second", TIME, |lab| pods::run(lab, "pods-stream")),
    plain("ctr", "ctr run of the same image", TIME, pods::ctr),
    plain("failover", "leader killed to next write", TIME, times::failover),
    plain("failover-slow", "failover with 26 ms slower fsync", TIME, times::failover_slowly),
    plain("dead-machine", "power loss to endpoint removal", TIME, death::run),
    plain("net-pods", "pod to pod on another node, TCP", TRAFFIC, |lab| traffic::on(lab, NetworkPath::Pods)),
    plain("net-wireguard", "node to node via wireguard-go, TCP", TRAFFIC, |lab| {
        traffic::on(lab, NetworkPath::WireGuard)
    }),
    plain("net-veth", "node to node via veth and bridge", TRAFFIC, |lab| traffic::on(lab, NetworkPath::Veth)),
    plain("net-lossy", "pod to pod at 1 % loss", TRAFFIC, |lab| traffic::on(lab, NetworkPath::Lossy)),
    detailed("overlay-lan", "pod to pod over QUIC, TCP", OVERLAY, |lab| overlay::compare(lab, Link::Lan)),
    detailed("overlay-lossy", "the same at 100 ms and 1 % loss", OVERLAY, |lab| overlay::compare(lab, Link::Lossy)),
    detailed("overlay-thin", "the same at 20 ms and 50 Mbit/s", OVERLAY, |lab| overlay::compare(lab, Link::Thin)),
    detailed("overlay-relay", "the same through a relay", OVERLAY, |lab| overlay::compare(lab, Link::Relayed)),
    detailed("ingress-http1", "HTTP/1.1, 1 KiB", RATE, requests::http1),
    detailed("ingress-h2-small", "HTTP/2 with TLS, 1 KiB", RATE, requests::http2_small),
    detailed("ingress-h2-large", "HTTP/2 with TLS, 1 MiB", RATE, requests::http2_large),
    detailed("ingress-handshake", "new TLS connection and one request", RATE, requests::handshake),
    detailed("ingress-routes-cost", "HTTP/1.1 among many routes", RATE, |lab| routes::run(lab, Aspect::Cost)),
    detailed("ingress-routes-new", "Ingress create to first response", TIME, |lab| routes::run(lab, Aspect::Delay)),
    detailed("ingress-routes-change", "requests while routes change", ["failed", ""], |lab| {
        routes::run(lab, Aspect::Changes)
    }),
    plain("ingress-ws-plain", "memory per open WebSocket", ["KiB", ""], websockets::plain),
    plain("ingress-ws-tls", "the same with TLS", ["KiB", ""], websockets::tls),
    detailed("dns-query", "DNS query for a Service", RATE, dns::query),
    plain("dns-flood", "DNS query beside an ingress flood", ["ms", ""], dns::flood),
    detailed("node-start", "whole node: Deployment to ready", LIFE, |lab| whole_node::run(lab, Phase::Start)),
    detailed("node-idle", "whole node: idle with those pods", ["MiB", "ms/s"], |lab| whole_node::run(lab, Phase::Idle)),
    plain("nat-pairs", "working pairs of 7 network kinds", ["of 49", MILLISECONDS], nat::pairs),
    plain("nat-join", "join from behind a NAT, to ready", TIME, nat::join),
    plain("nat-direct", "relayed to direct, between homes", TIME, nat::direct),
    plain("nat-relay-death", "relay killed to traffic restored", TIME, nat::relay_death),
    plain("nat-reset", "NAT reset to traffic restored", TIME, nat::reset),
    plain("nat-throughput", "pod to pod through a relay, TCP", TRAFFIC, nat::throughput),
    plain("nat-elections", "3 sites, 150 ms apart, 1 % loss", ["elections", MILLISECONDS], nat::elections),
    plain("fleet-join", "workers join, 200 at once", FLEET, |lab| fleet::stage(lab, Stage::Join)),
    plain("fleet-deploy", "Deployments and Services, to ready", FLEET, |lab| fleet::stage(lab, Stage::Deploy)),
    plain("fleet-rest", "one minute idle", FLEET, |lab| fleet::stage(lab, Stage::Idle)),
    plain("fleet-roll", "rolling update", FLEET, |lab| fleet::stage(lab, Stage::Roll)),
    plain("fleet-lose", "1/3 killed, to endpoint removal", FLEET, |lab| fleet::stage(lab, Stage::Lose)),
    plain("fleet-failover", "leader killed to next write", FLEET, |lab| fleet::stage(lab, Stage::Failover)),
    plain("volume-databases", "intact backups under write load", ["backups", ""], volumes::databases),
    plain("volume-restic", "backup time / restic's, worst case", ["times", ""], volumes::against_restic),
    plain("volume-move", "downtime when moving 5 GiB", ["s", ""], volumes::downtime),
    plain("volume-memory", "extra RAM, backup of a million files", ["MiB", ""], volumes::memory),
    plain("volume-failover-load", "pgbench rate lost to replication", ["%", ""], failover::load),
    plain("volume-failover-idle", "pauses of an idle volume", ["pauses", ""], failover::idle),
    detailed("volume-failover-drain", "a client's downtime in a drain", ["s", ""], failover::drain),
    detailed("volume-failover-cut", "power cut to start on another node", ["s", ""], failover::power_cut),
];

const fn plain(
    name: &'static str,
    what: &'static str,
    [unit, cpu_unit]: [&'static str; 2],
    run: fn(&mut Lab) -> Result<Measurement>,
) -> Benchmark {
    Benchmark { name, what, unit, cpu_unit, run: Run::Plain(run) }
}

const fn detailed(
    name: &'static str,
    what: &'static str,
    [unit, cpu_unit]: [&'static str; 2],
    run: fn(&mut Lab) -> Result<Outcome>,
) -> Benchmark {
    Benchmark { name, what, unit, cpu_unit, run: Run::Detailed(run) }
}

/// Returns the benchmarks whose name starts with one of these prefixes, or all if there is none.
pub(crate) fn chosen(only: &[String]) -> Result<Vec<&'static Benchmark>> {
    let is_known = |prefix: &str| BENCHMARKS.iter().any(|row| row.name.starts_with(prefix));
    if let Some(unknown) = only.iter().find(|prefix| !is_known(prefix)) {
        let names: Vec<_> = BENCHMARKS.iter().map(|row| row.name).collect();
        bail!("--only {unknown}: no benchmark name starts with this; the benchmarks are {}", names.join(", "));
    }

    Ok(BENCHMARKS.iter().filter(|row| only.is_empty() || only.iter().any(|name| row.name.starts_with(name))).collect())
}

fn rate(lab: &mut Lab, what: &str, clients: u32) -> Result<Measurement> {
    Ok(Measurement::rate(&lab.load(what, clients)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn benchmark_names_are_unique() {
        let names: std::collections::BTreeSet<_> = BENCHMARKS.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), BENCHMARKS.len());
    }

    #[test]
    fn selects_benchmarks_by_name_prefix() {
        let names = |only: &str| -> Vec<&str> {
            let only: Vec<String> = only.split(',').map(Into::into).collect();
            chosen(&only).expect("known names").iter().map(|row| row.name).collect()
        };
        assert_eq!(names("net-,list"), ["list", "net-pods", "net-wireguard", "net-veth", "net-lossy"]);
        assert_eq!(chosen(&[]).expect("all").len(), BENCHMARKS.len());
        let error = chosen(&["nothing".into()]).expect_err("no such benchmark").to_string();
        assert!(error.contains("nothing") && error.contains("create-1"), "{error}");
    }
}
