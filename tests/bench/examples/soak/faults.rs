//! The table of faults, and the order in which a run injects them.

mod host;
mod network;

use anyhow::{Context, Result, ensure};
use cluster::SeededRng;
use serde_json::Value;

use self::Victim::{Any, BehindNat, Leader};
use crate::trial::{Trial, leader};

/// A kind of fault.
#[derive(Clone, Copy)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) victim: Victim,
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
    /// A node that shares its router's public address.
    BehindNat,
}

/// The fault that could move every relay at once. Nodes behind a NAT cannot find the cluster then.
const TWO_READDRESSED: &str = "two-readdressed";

const FAULTS: &[Fault] = &[
    fault("leader-killed", Leader, |trial, node| host::kill(trial, node, "--only mesh")),
    fault("leader-powered-off", Leader, host::power_off),
    fault("node-powered-off", Any, host::power_off),
    fault("containerd-killed", Any, |trial, node| host::kill(trial, node, "--only containerd")),
    fault("dataplane-killed", Any, |trial, node| host::kill(trial, node, "--only dataplane")),
    fault("leader-paused", Leader, host::pause),
    fault("node-paused", Any, host::pause),
    fault("dataplane-paused", Any, host::pause_dataplane),
    fault("all-rebooted", Any, |trial, _| host::reboot_all(trial, None)),
    fault("rebooted-alone", Any, |trial, node| host::reboot_all(trial, Some(node))),
    fault("rebooted-while-partitioned", Any, host::reboot_while_partitioned),
    fault("clock-skew", Any, |trial, node| host::shift_clock(trial, node, &["10m", "-10m"])),
    fault("clock-jump", Any, |trial, node| host::shift_clock(trial, node, &["720h", "-720h", "17000h"])),
    fault("leader-clock-ahead", Leader, |trial, node| host::shift_clock(trial, node, &["720h", "17000h"])),
    fault("leader-clock-behind", Leader, |trial, node| host::shift_clock(trial, node, &["-720h", "-17000h"])),
    fault("disk-hung", Any, host::hang_disk),
    fault("disk-full", Any, host::fill_disk),
    fault("leader-partitioned", Leader, network::cut_off),
    fault("leader-cannot-receive", Leader, |trial, node| chaos(trial, &format!("partition {node} --one-way in"))),
    fault("leader-cannot-send", Leader, |trial, node| chaos(trial, &format!("partition {node} --one-way out"))),
    fault("node-partitioned", Any, network::cut_off),
    fault("short-drop", Any, network::drop_briefly),
    fault("forwarding-blocked", Any, network::block_forwarding),
    fault("link-cut", Leader, network::cut_link),
    fault("packet-loss", Any, |trial, _| network::lose_packets(trial)),
    fault("leader-delayed", Leader, |trial, node| chaos(trial, &format!("delay {node} --by 150ms"))),
    fault("all-delayed", Any, |trial, _| network::delay_all(trial)),
    fault("leader-throttled", Leader, |trial, node| chaos(trial, &format!("bandwidth {node} --rate 1mbit"))),
    fault("leader-readdressed", Leader, |trial, node| chaos(trial, &format!("readdress {node}"))),
    fault(TWO_READDRESSED, Any, network::readdress_two),
    fault("path-mtu-shrinks", Any, |trial, _| network::shrink_path_mtu(trial)),
    fault("link-mtu-shrinks", Any, network::shrink_link_mtu),
    fault("pod-port-blocked", Any, network::block_pod_port),
    fault("cluster-port-blocked", Any, network::block_cluster_port),
    fault("upstream-dns-blocked", Any, network::block_upstream_dns),
    fault("upstream-dns-slow", Any, |trial, _| network::delay_upstream_dns(trial)),
    fault("nat-reset", BehindNat, |trial, node| chaos(trial, &format!("reset-nat {node}"))),
    fault("relay-powered-off", BehindNat, |trial, node| chaos(trial, &format!("kill-relay {node}"))),
];

const fn fault(name: &'static str, victim: Victim, inject: Inject) -> Fault {
    Fault { name, victim, inject }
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
