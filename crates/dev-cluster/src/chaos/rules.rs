//! Partition and loss faults, implemented as nftables rules.
//!
//! Packets are always dropped at the receiver. Dropping them at the sender would return `EPERM`, which a real network
//! failure never does. Loss uses `numgen random`, because not every kernel has netem.
//!
//! A receiver at another site cannot tell apart the nodes behind one NAT. The packets that a node sends to other sites
//! are therefore dropped by its router.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use super::node::NodeHandle;
use super::{Direction, Fault, Kind, TrafficSelector};

/// The value of [`Rule::per_mille`] that drops every packet.
const ALL: u16 = 1000;

/// The hook priority. Runs before connection tracking and all other hooks, which start at -400.
pub(super) const PRIORITY: i32 = -450;

/// Drops packets from one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    /// The sender's address.
    from: IpAddr,
    /// The receiver's address, in a router's rule.
    to: Option<IpAddr>,
    /// The share of packets to drop, in thousandths.
    per_mille: u16,
}

/// Returns the rules that these faults require on a node.
pub(super) fn of(node: &NodeHandle, nodes: &[NodeHandle], faults: &[Fault]) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (fault, cut, per_mille) in faults.iter().filter_map(drops) {
        let peers = nodes.iter().filter(|from| from.name != node.name && affects(fault, cut, &from.name, &node.name));
        // If the sender has the fault and is at another site, its router drops the packets.
        let peers = peers.filter(|from| fault.node == node.name || !node.is_remote(from));
        let senders: BTreeSet<IpAddr> = peers.map(|from| node.address_of(from)).collect();
        rules.extend(senders.into_iter().map(|from| Rule { from, to: None, per_mille }));
    }
    rules
}

/// Returns the rules that these faults require on a site's router.
pub(super) fn of_router(router: &Path, nodes: &[NodeHandle], faults: &[Fault]) -> Vec<Rule> {
    let mut rules = Vec::new();
    for (fault, cut, per_mille) in faults.iter().filter_map(drops) {
        let is_here = |node: &&NodeHandle| node.site.as_ref().is_some_and(|site| site.router == router);
        let Some(node) = nodes.iter().filter(is_here).find(|node| node.name == fault.node) else { continue };

        let peers = nodes.iter().filter(|to| node.is_remote(to) && affects(fault, cut, &node.name, &to.name));
        let receivers: BTreeSet<IpAddr> = peers.map(|to| node.address_of(to)).collect();
        rules.extend(receivers.into_iter().map(|to| Rule { from: node.address, to: Some(to), per_mille }));
    }
    rules
}

/// Returns the traffic that a fault drops and the share in thousandths, if it drops any.
fn drops(fault: &Fault) -> Option<(&Fault, &TrafficSelector, u16)> {
    match &fault.kind {
        Kind::Partition(cut) => Some((fault, cut, ALL)),
        Kind::Loss { cut, per_mille } => Some((fault, cut, *per_mille)),
        _ => None,
    }
}

/// Returns whether a fault affects packets from one node to another.
pub(super) fn affects(fault: &Fault, cut: &TrafficSelector, from: &str, to: &str) -> bool {
    let is_named = |other: &str| cut.from.is_empty() || cut.from.iter().any(|name| name == other);
    let is_inbound = to == fault.node && is_named(from) && cut.direction != Direction::Out;
    let is_outbound = from == fault.node && is_named(to) && cut.direction != Direction::In;
    is_inbound || is_outbound
}

/// Renders input for `nft -f` that replaces the previous table.
fn text(rules: &[Rule]) -> String {
    // Deleting a missing table is an error, so the table is declared first.
    let mut text = "table inet mesh-chaos {}\ndelete table inet mesh-chaos\n".to_owned();
    if rules.is_empty() {
        return text;
    }

    let _ = writeln!(text, "table inet mesh-chaos {{\nchain in {{\ntype filter hook prerouting priority {PRIORITY};");
    for Rule { from, to, per_mille } in rules {
        let family = if from.is_ipv4() { "ip" } else { "ip6" };
        let chance = if *per_mille < ALL { format!("numgen random mod {ALL} < {per_mille} ") } else { String::new() };
        let to = to.map(|to| format!("{family} daddr {to} ")).unwrap_or_default();
        let _ = writeln!(text, "{family} saddr {from} {to}{chance}drop");
    }

    text.push_str("}\n}\n");
    text
}

/// Applies the rules in a network namespace.
pub(super) fn install(namespace: &Path, rules: &[Rule]) -> Result<()> {
    nft(namespace, &text(rules))
}

/// Runs nftables commands in a network namespace.
pub(super) fn nft(namespace: &Path, commands: &str) -> Result<()> {
    let mut child = Command::new("nsenter")
        .arg(format!("--net={}", namespace.display()))
        .args(["nft", "-f", "-"])
        // Ctrl-C must not interrupt the healing that it has caused.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run nsenter and nft: apt-get install -y util-linux nftables")?;

    // The pipe is closed at the end of this statement, which lets nft finish.
    child.stdin.take().context("stdin is piped")?.write_all(commands.as_bytes())?;

    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("nft failed in {}: {}", namespace.display(), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::node::SiteHandle;
    use super::*;

    fn node(number: u8) -> NodeHandle {
        NodeHandle {
            name: format!("node-{number}"),
            address: [10, 0, 0, number].into(),
            site: None,
            namespace: "/none".into(),
            hooks: "/none".into(),
        }
    }

    fn fault(node: u8, from: &[&str], direction: Direction, per_mille: u16) -> Fault {
        let cut = TrafficSelector { from: from.iter().map(|name| (*name).to_owned()).collect(), direction };
        let kind = if per_mille == ALL { Kind::Partition(cut) } else { Kind::Loss { cut, per_mille } };
        Fault { node: format!("node-{node}"), kind, since: 0, until: None }
    }

    /// Checks which packets are dropped, as (sender, receiver, thousandths).
    fn check(faults: &[Fault], expect: &[(u8, u8, u16)]) {
        let nodes = [node(1), node(2), node(3)];
        let mut lost = Vec::new();
        for (to, node) in (1..).zip(&nodes) {
            for rule in of(node, &nodes, faults) {
                let from = (1..).zip(&nodes).find(|(_, one)| one.address == rule.from).map_or(0, |(number, _)| number);
                lost.push((from, to, rule.per_mille));
            }
        }

        lost.sort_unstable();
        assert_eq!(lost, expect, "{faults:?}");
    }

    #[test]
    fn each_fault_drops_only_the_selected_traffic() {
        check(&[], &[]);
        check(&[fault(1, &[], Direction::Both, ALL)], &[(1, 2, ALL), (1, 3, ALL), (2, 1, ALL), (3, 1, ALL)]);
        check(&[fault(1, &[], Direction::In, ALL)], &[(2, 1, ALL), (3, 1, ALL)]);
        check(&[fault(1, &[], Direction::Out, ALL)], &[(1, 2, ALL), (1, 3, ALL)]);
        check(&[fault(1, &["node-3"], Direction::Both, ALL)], &[(1, 3, ALL), (3, 1, ALL)]);
        check(
            &[fault(2, &["node-3"], Direction::Out, 50), fault(1, &["node-2"], Direction::In, ALL)],
            &[(2, 1, ALL), (2, 3, 50)],
        );
    }

    #[test]
    fn partitioning_a_node_behind_a_nat_spares_its_neighbor() {
        let at = |number, router: &str, public: u8| NodeHandle {
            site: Some(SiteHandle { router: router.into(), public_address: [198, 19, 0, public].into() }),
            ..node(number)
        };
        let nodes = [at(1, "/a", 1), at(2, "/b", 2), at(3, "/b", 2)];
        let faults = [fault(2, &[], Direction::Both, ALL)];

        let rule =
            |from: [u8; 4], to: Option<[u8; 4]>| Rule { from: from.into(), to: to.map(IpAddr::from), per_mille: ALL };
        assert_eq!(of(&nodes[0], &nodes, &faults), []);
        assert_eq!(of(&nodes[1], &nodes, &faults), [rule([10, 0, 0, 3], None), rule([198, 19, 0, 1], None)]);
        assert_eq!(of(&nodes[2], &nodes, &faults), [rule([10, 0, 0, 2], None)]);
        assert_eq!(of_router(Path::new("/a"), &nodes, &faults), []);
        assert_eq!(of_router(Path::new("/b"), &nodes, &faults), [rule([10, 0, 0, 2], Some([198, 19, 0, 1]))]);
    }

    #[test]
    fn table_is_replaced_and_removed_with_the_last_rule() {
        assert_eq!(text(&[]), "table inet mesh-chaos {}\ndelete table inet mesh-chaos\n");
        let rules = [
            Rule { from: [10, 0, 0, 2].into(), to: None, per_mille: ALL },
            Rule { from: "fd00::2".parse().unwrap(), to: None, per_mille: 50 },
        ];
        let text = text(&rules);
        assert!(text.contains("\nip saddr 10.0.0.2 drop\n"), "{text}");
        assert!(text.contains("\nip6 saddr fd00::2 numgen random mod 1000 < 50 drop\n"), "{text}");
    }
}
