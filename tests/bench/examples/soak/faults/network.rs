//! Faults of links, firewalls and the upstream DNS server.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use chaos_checker::{Impact, SERVE_LIMIT, SHORT_DROP};
use cluster::{Program, Sandbox};
use serde_json::Value;

use super::chaos;
use crate::outside::UPSTREAM;
use crate::trial::Trial;

const API_PORT: u16 = 6443;
const CLUSTER_PORT: u16 = 7443;
const POD_PORT: u16 = 7444;

pub(super) fn cut_link(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let other = trial.other_node(node);
    trial.incident.suspects.push(other.clone());
    trial.chaos_with(Impact::BrokenPair, node, &format!("partition {node} --from {other}"), Trial::hold)
}

pub(super) fn cut_off(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos_with(Impact::NodeCutOff, node, &format!("partition {node}"), Trial::hold)
}

pub(super) fn drop_briefly(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos_with(Impact::ShortDrop, node, &format!("partition {node}"), |_| {
        // awaited: the duration of the fault, less the time that the two commands take
        std::thread::sleep(SHORT_DROP - Duration::from_secs(1));
    })
}

pub(super) fn block_forwarding(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let command = format!("block-forwarding {node}");
    trial.chaos_with(Impact::BlockedForwarding, node, &command, |trial| trial.hold_long(Trial::expect_write))
}

/// Drops this percentage of the packets on every link between nodes, until the faults are healed.
pub(crate) fn lose_packets(trial: &mut Trial<'_>, percent: u8) -> Result<()> {
    trial.affect_all_alike();
    trial
        .sandbox
        .names()
        .iter()
        .try_for_each(|node| trial.chaos(&format!("loss {node} --percent {percent} --one-way in")))
}

pub(super) fn lose_some_packets(trial: &mut Trial<'_>) -> Result<()> {
    lose_packets(trial, 5)?;
    trial.hold();
    Ok(())
}

pub(super) fn delay_all(trial: &mut Trial<'_>) -> Result<()> {
    trial.affect_all_alike();
    for node in trial.sandbox.names() {
        trial.chaos(&format!("delay {node} --by 150ms --one-way out"))?;
    }
    trial.hold();
    Ok(())
}

pub(super) fn readdress_two(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let other = trial.other_node(node);
    trial.set_victims(vec![node.to_owned(), other.clone()]);

    trial.chaos(&format!("readdress {node}"))?;
    chaos(trial, &format!("readdress {other}"))
}

/// Powers off the relay that a node uses.
pub(super) fn kill_relay(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let fault: Value = serde_json::from_str(&trial.sandbox.chaos(&format!("kill-relay {node} -o json"))?)?;
    let relay = fault["node"].as_str().context("the fault names no node")?;
    trial.checker.log(format_args!("== killed the relay {relay}"));

    trial.set_victims(vec![relay.to_owned()]);
    trial.hold();
    Ok(())
}

/// Silently drops the large packets between all nodes.
pub(super) fn shrink_path_mtu(trial: &mut Trial<'_>) -> Result<()> {
    trial.affect_all_alike();
    let sandbox = trial.sandbox;
    let set_all_links = |setting| sandbox.names().iter().try_for_each(|node| set_link(sandbox, node, setting));

    // The filter would see a GSO batch as one packet, whatever the size of its segments.
    set_all_links("gso_max_segs 1")?;

    shrink_mtu(trial, |mtu| {
        for node in sandbox.names() {
            for port in [API_PORT, CLUSTER_PORT, POD_PORT] {
                drop_on_port(sandbox, &node, port, &format!("meta length > {mtu}"))?;
            }
        }
        Ok(())
    })?;

    sandbox.heal()?;
    set_all_links("gso_max_segs 65535")
}

/// Lowers the MTU of one node's interface. Its own sends fail, and its peers' packets are silently dropped.
pub(super) fn shrink_link_mtu(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let sandbox = trial.sandbox;
    shrink_mtu(trial, |mtu| set_link(sandbox, node, &format!("mtu {mtu}")))?;
    set_link(sandbox, node, "mtu 1500")
}

fn shrink_mtu(trial: &mut Trial<'_>, set_mtu: impl Fn(u64) -> Result<()>) -> Result<()> {
    for mtu in [1400 + trial.rng.below(60), 1320 + trial.rng.below(60), 1280] {
        trial.checker.log(format_args!("== MTU {mtu}"));
        set_mtu(mtu)?;
        trial.while_active(|trial| {
            trial.expect_working(SERVE_LIMIT, |_| true);
            trial.expect_write();
        });
    }
    Ok(())
}

pub(super) fn block_pod_port(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos_with(Impact::BlockedPodPort, node, &format!("block-port {node} --port {POD_PORT}"), |trial| {
        let node = trial.incident.node.clone();
        trial.hold_long(|trial| trial.expect_problem(&trial.sandbox.names(), &["paths", "fitness"], &node));

        // awaited: the time that Mesh may take to notice the fault, beyond that to replace a pod
        std::thread::sleep(SERVE_LIMIT);
    })
}

pub(super) fn block_cluster_port(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos(&format!("block-port {node} --port {CLUSTER_PORT}"))?;
    trial.hold_long(|trial| expect_control_unreachable(trial, node));
    Ok(())
}

/// Blocks a node's cluster port, and replaces another node's pods. The blocked node still reaches them, but its
/// endpoints are stale.
pub(super) fn make_endpoints_stale(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let other = trial.other_node(node);
    let delete = format!("delete pods --namespace mesh-chaos --wait=false --field-selector spec.nodeName={other}");
    trial.incident.victims.push(other.clone());

    trial.chaos(&format!("block-port {node} --port {CLUSTER_PORT}"))?;
    trial.hold_long(|trial| {
        expect_control_unreachable(trial, node);

        trial.checker.log(format_args!("== kubectl {delete}"));
        trial.record(trial.sandbox.newest(&other).prints(&delete, "", &["deleted"]).map(drop));
    });
    Ok(())
}

fn expect_control_unreachable(trial: &mut Trial<'_>, node: &str) {
    trial.expect_problem(&trial.sandbox.names(), &["members", "fitness", "voters", "quorum", "api", "ready"], node);
    trial.expect_write();
}

pub(super) fn block_upstream_dns(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.sandbox.drop_inbound(node, &format!("ip saddr {UPSTREAM}"))?;
    trial.hold_long(Trial::expect_write);
    Ok(())
}

pub(super) fn delay_upstream_dns(trial: &mut Trial<'_>) -> Result<()> {
    trial.affect_all_alike();
    trial.upstream.set_delay_millis(2500 + trial.rng.below(1500));
    trial.while_active(|trial| trial.expect_working(SERVE_LIMIT, |_| true));
    trial.upstream.set_delay_millis(0);
    Ok(())
}

/// Drops a node's inbound packets from or to a port, if they also match the nftables expression `condition`.
fn drop_on_port(sandbox: &Sandbox, node: &str, port: u16, condition: &str) -> Result<()> {
    for end in ["sport", "dport"] {
        sandbox.drop_inbound(node, &format!("iifname eth0 meta l4proto {{ tcp, udp }} th {end} {port} {condition}"))?;
    }
    Ok(())
}

fn set_link(sandbox: &Sandbox, node: &str, setting: &str) -> Result<()> {
    let arguments = format!("-n {} link set eth0 {setting}", sandbox.namespace(node));
    Program::new(Path::new("ip"), &arguments).run()?.prints(&[]).map(drop)
}
