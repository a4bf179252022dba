//! The table of faults, and the order in which a run injects them.

mod host;
mod network;

use anyhow::{Context, Result, ensure};
use chaos_checker::Scope::{self, Control, Node, Path};
use cluster::SeededRng;
use serde_json::Value;

use self::Victim::{Any, ApiHolder, BehindNat, Leader, PoolHolder};
pub(crate) use self::network::lose_packets;
use crate::trial::{Trial, leader};

/// A kind of fault.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) victim: Victim,
    pub(crate) scope: Scope,
    /// Breaks something and waits. The caller then removes packet filters and `mesh chaos` faults; the function repairs
    /// anything else.
    pub(crate) inject: Inject,
}

type Inject = fn(&mut Trial<'_>, &str) -> Result<()>;

/// How a fault's node is chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    Any,
    Leader,
    /// The node that answers for the pool address, or any node if there is no such address.
    PoolHolder,
    /// The same for the stable API address.
    ApiHolder,
    /// A node that shares its router's public address.
    BehindNat,
}

/// The fault that could move every relay at once. Nodes behind a NAT cannot find the cluster then.
const TWO_READDRESSED: &str = "two-readdressed";

const FAULTS: &[Fault] = &[
    fault("leader-killed", Leader, Control, |trial, node| host::kill(trial, node, "--only mesh")),
    fault("leader-powered-off", Leader, Node, host::power_off),
    fault("node-powered-off", Any, Node, host::power_off),
    fault("containerd-killed", Any, Control, |trial, node| host::kill(trial, node, "--only containerd")),
    fault("dataplane-killed", Any, Node, |trial, node| host::kill(trial, node, "--only dataplane")),
    fault("leader-paused", Leader, Control, host::pause),
    fault("node-paused", Any, Control, host::pause),
    fault("dataplane-paused", Any, Node, host::pause_dataplane),
    fault("all-rebooted", Any, Node, |trial, _| host::reboot_all(trial, None)),
    fault("rebooted-alone", Any, Node, |trial, node| host::reboot_all(trial, Some(node))),
    fault("rebooted-while-partitioned", Any, Node, host::reboot_while_partitioned),
    fault("clock-skew", Any, Control, |trial, node| host::shift_clock(trial, node, &["10m", "-10m"])),
    fault("clock-jump", Any, Control, |trial, node| host::shift_clock(trial, node, &["720h", "-720h", "17000h"])),
    fault("leader-clock-ahead", Leader, Control, |trial, node| host::shift_clock(trial, node, &["720h", "17000h"])),
    fault("leader-clock-behind", Leader, Control, |trial, node| host::shift_clock(trial, node, &["-720h", "-17000h"])),
    fault("disk-hung", Any, Node, host::hang_disk),
    fault("disk-full", Any, Node, host::fill_disk),
    fault("leader-partitioned", Leader, Node, network::cut_off),
    fault("leader-cannot-receive", Leader, Node, |trial, node| chaos(trial, &format!("partition {node} --one-way in"))),
    fault("leader-cannot-send", Leader, Node, |trial, node| chaos(trial, &format!("partition {node} --one-way out"))),
    fault("node-partitioned", Any, Node, network::cut_off),
    fault("short-drop", Any, Node, network::drop_briefly),
    fault("forwarding-blocked", PoolHolder, Node, network::block_forwarding),
    fault("link-cut", Leader, Path, network::cut_link),
    fault("packet-loss", Any, Path, |trial, _| network::lose_some_packets(trial)),
    fault("leader-delayed", Leader, Node, |trial, node| chaos(trial, &format!("delay {node} --by 150ms"))),
    fault("all-delayed", Any, Path, |trial, _| network::delay_all(trial)),
    fault("leader-throttled", Leader, Node, |trial, node| chaos(trial, &format!("bandwidth {node} --rate 1mbit"))),
    fault("leader-readdressed", Leader, Node, |trial, node| chaos(trial, &format!("readdress {node}"))),
    fault(TWO_READDRESSED, Any, Node, network::readdress_two),
    fault("path-mtu-shrinks", Any, Path, |trial, _| network::shrink_path_mtu(trial)),
    fault("link-mtu-shrinks", Any, Path, network::shrink_link_mtu),
    fault("pod-port-blocked", PoolHolder, Node, network::block_pod_port),
    fault("cluster-port-blocked", ApiHolder, Control, network::block_cluster_port),
    fault("api-port-blocked", ApiHolder, Control, |trial, node| long(trial, &format!("block-port {node} --port 6443"))),
    fault("endpoints-stale", Any, Node, network::make_endpoints_stale),
    fault("control-hung", ApiHolder, Control, |trial, node| long(trial, &format!("hang {node}"))),
    fault("heavy-loss", PoolHolder, Node, |trial, node| long(trial, &format!("loss {node} --percent 60"))),
    fault("long-delay", ApiHolder, Node, |trial, node| long(trial, &format!("delay {node} --by 1s"))),
    fault("thin-link", ApiHolder, Node, |trial, node| long(trial, &format!("bandwidth {node} --rate 128kbit"))),
    fault("lossy-leader", Leader, Node, |trial, node| long(trial, &format!("loss {node} --percent 40"))),
    fault("upstream-dns-blocked", Any, Node, network::block_upstream_dns),
    fault("upstream-dns-slow", Any, Path, |trial, _| network::delay_upstream_dns(trial)),
    fault("nat-reset", BehindNat, Path, |trial, node| chaos(trial, &format!("reset-nat {node}"))),
    fault("relay-powered-off", BehindNat, Node, network::kill_relay),
];

const fn fault(name: &'static str, victim: Victim, scope: Scope, inject: Inject) -> Fault {
    Fault { name, victim, scope, inject }
}

/// Returns the faults that suit a cluster. With sites, those of NATs and relays are listed three times.
pub(crate) fn all(has_sites: bool) -> Vec<Fault> {
    let weight = |fault: &Fault| match (has_sites, fault.victim) {
        (true, BehindNat) => 3,
        (false, BehindNat) => 0,
        (true, _) if fault.name == TWO_READDRESSED => 0,
        _ => 1,
    };
    FAULTS.iter().flat_map(|fault| std::iter::repeat_n(*fault, weight(fault))).collect()
}

pub(crate) fn named(name: &str) -> Result<Fault> {
    FAULTS.iter().copied().find(|fault| fault.name == name).with_context(|| {
        let names: Vec<_> = FAULTS.iter().map(|fault| fault.name).collect();
        format!("unknown fault; use {}", names.join(", "))
    })
}

pub(crate) fn shuffled<T>(mut items: Vec<T>, rng: &mut SeededRng) -> Vec<T> {
    items.sort_by_cached_key(|_| rng.below(u64::MAX));
    items
}

impl Victim {
    pub(crate) fn choose(self, trial: &mut Trial<'_>) -> Result<String> {
        match self {
            Any => Ok(trial.rng.pick(&trial.sandbox.names()).clone()),
            Leader => leader(trial.sandbox),
            PoolHolder => trial.checker.pool_holder().map_or_else(|| Any.choose(trial), Ok),
            ApiHolder => trial.checker.api_holder().map_or_else(|| Any.choose(trial), Ok),
            BehindNat => behind_nat(trial),
        }
    }
}

fn behind_nat(trial: &mut Trial<'_>) -> Result<String> {
    let status: Value = serde_json::from_str(&trial.sandbox.dev("status -o json")?)?;
    let is_behind_nat = |node: &&Value| {
        node["site"].as_str().is_some_and(|site| !site.starts_with("public") && !site.starts_with("mapped"))
    };

    let nodes = status["nodes"].as_array().into_iter().flatten().filter(is_behind_nat);
    let names: Vec<_> = nodes.filter_map(|node| node["name"].as_str()).collect();
    ensure!(!names.is_empty(), "--sites has no site behind a NAT");
    Ok((*trial.rng.pick(&names)).to_owned())
}

fn chaos(trial: &mut Trial<'_>, command: &str) -> Result<()> {
    trial.chaos(command)?;
    trial.hold();
    Ok(())
}

/// Like [`chaos`], but always for long enough to show whether a share of the requests keeps failing.
fn long(trial: &mut Trial<'_>, command: &str) -> Result<()> {
    trial.chaos(command)?;
    trial.hold_long(Trial::expect_write);
    Ok(())
}
