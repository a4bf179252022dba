//! The list of benchmarks.
//!
//! The reference values are for kube-apiserver 1.36 with etcd and kube-scheduler, with TLS and fsync enabled, on an
//! idle machine of CI's size (2 cores). Reference memory is the total of all control plane processes.

use crate::fleet::{self, Stage};
use crate::ingress::routes::{self, Aspect};
use crate::ingress::{dns, requests, websockets};
use crate::lab::Lab;
use crate::overlay::{self, Link};
use crate::quiet::{self, Line};
use crate::row::{Benchmark, Measurement};
use crate::traffic::{self, NetworkPath};
use crate::volumes::failover;
use crate::whole_node::{self, Phase};
use crate::{churn, concurrency, costs, death, idle, lifecycle, nat, pods, times, volumes};

/// Units of CPU time.
const MICROSECONDS: &str = "us";
const MILLISECONDS: &str = "ms";

/// Units of a value and of its CPU time.
const TRAFFIC: [&str; 2] = ["Gbit/s", "s/GB"];
const OVERLAY: [&str; 2] = ["Mbit/s", "s/GB"];
const MONTHLY: [&str; 2] = ["GB/month", ""];
const LIFE: [&str; 2] = ["s", "ms/pod"];
const FLEET: [&str; 2] = ["s", "ms/worker"];

/// All benchmarks, in execution order.
pub(crate) const BENCHMARKS: &[Benchmark] = &[
    unreferenced("life-deploy", "Deployments with Services, to ready", LIFE, |lab| {
        lifecycle::phase(lab, "life-deploy")
    }),
    unreferenced("life-roll", "rolling update of all of them", LIFE, |lab| lifecycle::phase(lab, "life-roll")),
    unreferenced("life-jobs", "Jobs, until they are removed", LIFE, |lab| lifecycle::phase(lab, "life-jobs")),
    unreferenced("life-delete", "deletion of the namespace", LIFE, |lab| lifecycle::phase(lab, "life-delete")),
    unreferenced("life-create", "create a pod", LIFE, |lab| lifecycle::phase(lab, "life-create")),
    unreferenced("life-status", "patch a pod's status", LIFE, |lab| lifecycle::phase(lab, "life-status")),
    unreferenced("life-memory", "peak memory of those phases", ["MiB", "ms/pod"], lifecycle::peak_memory),
    unreferenced("life-scale", "cost per pod at 10,000 pods / at 100", ["times", "ms/pod"], lifecycle::scale),
    unreferenced("life-backlog", "first pod while 10,000 are replaced", ["ms", "ms/pod"], lifecycle::backlog),
    unreferenced("audit-life", "extra CPU: deploy and roll, audited", ["%", MICROSECONDS], |lab| {
        lifecycle::audit_cost(lab, &["life-deploy", "life-roll"], lab.pods)
    }),
    unreferenced("audit-create", "extra CPU: create a pod, audited", ["%", MICROSECONDS], |lab| {
        lifecycle::audit_cost(lab, &["life-create"], lab.pods)
    }),
    unreferenced("audit-get", "extra CPU: get, 16 clients, audited", ["%", MICROSECONDS], |lab| {
        lifecycle::audit_cost(lab, &["get"], 16)
    }),
    request("create-1", "create, 1 client", Some((718.0, None)), |lab| rate(lab, "create", 1)),
    request("create-16", "create, 16 clients", Some((2013.0, None)), |lab| rate(lab, "create", 16)),
    request("create-64", "create, 64 clients", Some((2261.0, Some(758.0))), |lab| rate(lab, "create", 64)),
    request("create-custom-16", "create custom resource, 16 clients", None, |lab| rate(lab, "create-custom", 16)),
    request("get-64", "get, 64 clients", Some((4950.0, Some(318.0))), |lab| rate(lab, "get", 64)),
    request("patch-16", "merge patch, 16 clients", Some((1574.0, Some(1121.0))), |lab| rate(lab, "patch", 16)),
    time("list", "list of 5,000, 7 MB", Some((85.0, Some(113.0))), |lab| {
        Ok(Measurement::time(&lab.load("list", 200)?))
    }),
    time("watch", "create, seen by 100 watchers", Some((2.3, Some(3.05))), |lab| {
        Ok(Measurement::time(&lab.load("watchers", 100)?))
    }),
    Benchmark {
        name: "memory-loaded",
        what: "resident memory after the load",
        unit: "MiB",
        cpu_unit: "us/create",
        reference: Some((1388.0 + 392.0, Some(758.0))),
        run: costs::loaded,
    },
    request("crowd-watchers", "events to 10,000 watchers", None, concurrency::watchers),
    unreferenced("crowd-stalled", "extra RAM, 100 stalled watchers", ["MiB", "ms"], |lab| {
        concurrency::peak(lab, "crowd-stalled")
    }),
    unreferenced("crowd-lists", "extra RAM, 100 parallel 25 MB lists", ["MiB", "ms"], |lab| {
        concurrency::peak(lab, "crowd-lists")
    }),
    unreferenced("memory-state", "memory per object / its JSON size", ["times", "us/create"], concurrency::state),
    request("schedule", "scheduling with affinity and spread", None, costs::scheduler_alone),
    request("schedule-api", "2,000 pods bound through the API", Some((477.0, None)), costs::scheduler),
    Benchmark {
        name: "idle-control",
        what: "resident memory of mesh, idle",
        unit: "MiB",
        cpu_unit: "ms/s",
        reference: Some((280.0 + 45.0 + 121.0 + 66.0, None)),
        run: |lab| costs::idle(lab, "mesh"),
    },
    Benchmark {
        name: "idle-dataplane",
        what: "resident memory of mesh dataplane, idle",
        unit: "MiB",
        cpu_unit: "ms/s",
        reference: None,
        run: |lab| costs::idle(lab, "dataplane"),
    },
    unreferenced("rest-50", "idle node, 50 pods, all features", ["MiB", "ms/s"], |_| idle::run(50)),
    unreferenced("rest-17", "idle node, 17 pods, all features", ["MiB", "ms/s"], |_| idle::run(17)),
    unreferenced("churn", "memory growth over 3,000 namespaces", ["MiB", "ms/cycle"], churn::run),
    unreferenced("quiet-home-line", "home line of four idle nodes", MONTHLY, |lab| Ok(quiet::home(lab)?.line)),
    unreferenced("quiet-home-syncs", "syncs of the busiest of them", ["/day", ""], |lab| Ok(quiet::home(lab)?.syncs)),
    unreferenced("quiet-home-disk", "writes to the busiest disk", ["GB/day", ""], |lab| Ok(quiet::home(lab)?.written)),
    unreferenced("quiet-pair", "home line of two idle nodes", MONTHLY, quiet::pair),
    unreferenced("quiet-worker", "idle worker among eight sites", MONTHLY, |lab| quiet::worker(lab, Line::Unmetered)),
    unreferenced("quiet-metered", "the same on a metered line", MONTHLY, |lab| quiet::worker(lab, Line::Metered)),
    time("start-new", "start to ready, new cluster", Some((2000.0, None)), times::bootstrapped),
    time("start-again", "start to ready, after a kill", Some((2000.0, None)), times::restarted),
    time("join", "join to ready", None, times::joined),
    time("pod", "pod create to Running", None, |lab| pods::run(lab, "pods")),
    time("pod-stream", "pod create to Running, 10 per second", None, |lab| pods::run(lab, "pods-stream")),
    time("ctr", "ctr run of the same image", None, pods::ctr),
    time("failover", "leader killed to next write", None, times::failover),
    time("failover-slow", "failover with 26 ms slower fsync", None, times::failover_slowly),
    time("dead-machine", "power loss to endpoint removal", None, death::run),
    unreferenced("net-pods", "pod to pod on another node, TCP", TRAFFIC, |lab| traffic::on(lab, NetworkPath::Pods)),
    unreferenced("net-wireguard", "node to node via wireguard-go, TCP", TRAFFIC, |lab| {
        traffic::on(lab, NetworkPath::WireGuard)
    }),
    unreferenced("net-veth", "node to node via veth and bridge", TRAFFIC, |lab| traffic::on(lab, NetworkPath::Veth)),
    unreferenced("net-lossy", "pod to pod at 1 % loss", TRAFFIC, |lab| traffic::on(lab, NetworkPath::Lossy)),
    unreferenced("overlay-lan", "pod to pod over QUIC, TCP", OVERLAY, |lab| overlay::compare(lab, Link::Lan)),
    unreferenced("overlay-lossy", "the same at 100 ms and 1 % loss", OVERLAY, |lab| overlay::compare(lab, Link::Lossy)),
    unreferenced("overlay-thin", "the same at 20 ms and 50 Mbit/s", OVERLAY, |lab| overlay::compare(lab, Link::Thin)),
    unreferenced("overlay-relay", "the same through a relay", OVERLAY, |lab| overlay::compare(lab, Link::Relayed)),
    request("ingress-http1", "HTTP/1.1, 1 KiB", None, requests::http1),
    request("ingress-h2-small", "HTTP/2 with TLS, 1 KiB", None, requests::http2_small),
    request("ingress-h2-large", "HTTP/2 with TLS, 1 MiB", None, requests::http2_large),
    request("ingress-handshake", "new TLS connection and one request", None, requests::handshake),
    request("ingress-routes-cost", "HTTP/1.1 among many routes", None, |lab| routes::run(lab, Aspect::Cost)),
    time("ingress-routes-new", "Ingress create to first response", None, |lab| routes::run(lab, Aspect::Delay)),
    unreferenced("ingress-routes-change", "requests while routes change", ["failed", ""], |lab| {
        routes::run(lab, Aspect::Changes)
    }),
    unreferenced("ingress-ws-plain", "memory per open WebSocket", ["KiB", ""], websockets::plain),
    unreferenced("ingress-ws-tls", "the same with TLS", ["KiB", ""], websockets::tls),
    request("dns-query", "DNS query for a Service", None, dns::query),
    unreferenced("dns-flood", "DNS query beside an ingress flood", ["ms", ""], dns::flood),
    unreferenced("node-start", "whole node: Deployment to ready", LIFE, |lab| whole_node::run(lab, Phase::Start)),
    unreferenced("node-idle", "whole node: idle with those pods", ["MiB", "ms/s"], |lab| {
        whole_node::run(lab, Phase::Idle)
    }),
    unreferenced("nat-pairs", "working pairs of 7 network kinds", ["of 49", MILLISECONDS], nat::pairs),
    time("nat-join", "join from behind a NAT, to ready", None, nat::join),
    time("nat-direct", "relayed to direct, between homes", None, nat::direct),
    time("nat-relay-death", "relay killed to traffic restored", None, nat::relay_death),
    time("nat-reset", "NAT reset to traffic restored", None, nat::reset),
    unreferenced("nat-throughput", "pod to pod through a relay, TCP", TRAFFIC, nat::throughput),
    unreferenced("nat-elections", "3 sites, 150 ms apart, 1 % loss", ["elections", MILLISECONDS], nat::elections),
    unreferenced("fleet-join", "workers join, 200 at once", FLEET, |lab| fleet::stage(lab, Stage::Join)),
    unreferenced("fleet-deploy", "Deployments and Services, to ready", FLEET, |lab| fleet::stage(lab, Stage::Deploy)),
    unreferenced("fleet-rest", "one minute idle", FLEET, |lab| fleet::stage(lab, Stage::Idle)),
    unreferenced("fleet-roll", "rolling update", FLEET, |lab| fleet::stage(lab, Stage::Roll)),
    unreferenced("fleet-lose", "1/3 killed, to endpoint removal", FLEET, |lab| fleet::stage(lab, Stage::Lose)),
    unreferenced("fleet-failover", "leader killed to next write", FLEET, |lab| fleet::stage(lab, Stage::Failover)),
    unreferenced("volume-databases", "intact backups under write load", ["backups", ""], volumes::databases),
    unreferenced("volume-restic", "backup time / restic's, worst case", ["times", ""], volumes::against_restic),
    unreferenced("volume-move", "downtime when moving 5 GiB", ["s", ""], volumes::downtime),
    unreferenced("volume-memory", "extra RAM, backup of a million files", ["MiB", ""], volumes::memory),
    unreferenced("volume-failover-load", "pgbench rate lost to replication", ["%", ""], failover::load),
    unreferenced("volume-failover-idle", "pauses of an idle volume", ["pauses", ""], failover::idle),
    unreferenced("volume-failover-drain", "a client's downtime in a drain", ["s", ""], failover::drain),
    unreferenced("volume-failover-cut", "power cut to start on another node", ["s", ""], failover::power_cut),
];

const fn request(
    name: &'static str,
    what: &'static str,
    reference: Option<(f64, Option<f64>)>,
    run: fn(&mut Lab) -> anyhow::Result<Measurement>,
) -> Benchmark {
    Benchmark { name, what, unit: "/s", cpu_unit: MICROSECONDS, reference, run }
}

const fn time(
    name: &'static str,
    what: &'static str,
    reference: Option<(f64, Option<f64>)>,
    run: fn(&mut Lab) -> anyhow::Result<Measurement>,
) -> Benchmark {
    Benchmark { name, what, unit: "ms", cpu_unit: MILLISECONDS, reference, run }
}

/// Defines a benchmark without a reference value.
const fn unreferenced(
    name: &'static str,
    what: &'static str,
    [unit, cpu_unit]: [&'static str; 2],
    run: fn(&mut Lab) -> anyhow::Result<Measurement>,
) -> Benchmark {
    Benchmark { name, what, unit, cpu_unit, reference: None, run }
}

fn rate(lab: &mut Lab, what: &str, clients: u32) -> anyhow::Result<Measurement> {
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
}
