//! Delay and bandwidth faults: decides which of a node's outgoing packets are delayed or rate-limited.
//!
//! Not every kernel has netem, and a qdisc would also slow down traffic to the host. Instead, an nftables egress hook
//! (Linux 5.16) diverts packets for the affected peers to a TAP device, where [`super::forwarder`] holds them back.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use host_fs::atomic;
use serde::{Deserialize, Serialize};

use super::node::NodeHandle;
use super::{Fault, Kind, rules};
use crate::dev::Sandbox;

/// The TAP device in the node's network namespace.
pub(super) const TAP: &str = "mesh-chaos";

/// The node's interface, in `mesh dev` and in containers.
pub(super) const UPLINK: &str = "eth0";

/// Marks packets that come back from the forwarder, so that they are not diverted again.
const FORWARDED_MARK: u32 = 0x6368_616f;

/// Removes the table, whether it exists or not.
const DELETE_TABLE: &str = "table netdev mesh-chaos {}\ndelete table netdev mesh-chaos\n";

/// One direction between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Link {
    /// The receiving node.
    pub(super) to: IpAddr,
    /// The delay added to each packet, in milliseconds.
    pub(super) delay_millis: u64,
    /// The rate, if it is limited.
    pub(super) bits_per_second: Option<u64>,
}

/// Returns the links from this node that these faults affect. Delays add up, and the lowest rate applies.
pub(super) fn of(node: &NodeHandle, nodes: &[NodeHandle], faults: &[Fault]) -> Vec<Link> {
    let link = |to: &NodeHandle| {
        let applies =
            |fault: &&Fault| fault.kind.cut().is_some_and(|cut| rules::affects(fault, cut, &node.name, &to.name));
        let mut link = Link { to: node.address_of(to), delay_millis: 0, bits_per_second: None };

        for fault in faults.iter().filter(applies) {
            match fault.kind {
                Kind::Delay { delay_millis, .. } => link.delay_millis += delay_millis,
                Kind::Bandwidth { bits_per_second: rate, .. } => {
                    link.bits_per_second = Some(link.bits_per_second.map_or(rate, |other| other.min(rate)));
                }
                _ => {}
            }
        }

        (link.delay_millis > 0 || link.bits_per_second.is_some()).then_some(link)
    };

    nodes.iter().filter(|to| to.name != node.name).filter_map(link).collect()
}

/// Delays the packets between a sandbox's sites, with a forwarder on each site's link to the internet.
pub(crate) fn delay_sites(sandbox: &Sandbox) -> Result<()> {
    let delay_millis = sandbox.topology.delay_millis;
    for site in sandbox.sites() {
        // Without a delay, there are no links, which stops a forwarder that is still running.
        let remote = sandbox.nodes().filter(|node| delay_millis > 0 && node.site().as_ref() != Some(&site));
        let addresses: BTreeSet<IpAddr> = remote.map(|node| node.public_address().into()).collect();
        let links: Vec<_> = addresses.into_iter().map(|to| Link { to, delay_millis, bits_per_second: None }).collect();

        let [_, edge_router] = sandbox.router_files(&site);
        fs::create_dir_all(sandbox.run())?;
        install(&format!("site-{}", site.name), &edge_router, &sandbox.run(), &links)?;
    }
    Ok(())
}

/// Returns the path of the file that a running forwarder keeps locked.
pub(super) fn lock_path(links: &Path) -> PathBuf {
    links.with_extension("lock")
}

/// Applies the links, starting or stopping the forwarder of this node or router as needed. `directory` holds the
/// cluster's fault state.
pub(super) fn install(name: &str, namespace: &Path, directory: &Path, links: &[Link]) -> Result<()> {
    let path = directory.join(format!("links-{name}.json"));
    if links.is_empty() {
        if path.exists() {
            rules::nft(namespace, DELETE_TABLE)?;
            // The forwarder exits when the file is gone. Wait for that, or the next fault could find it half stopped.
            fs::remove_file(&path)?;
            File::create(lock_path(&path))?.lock()?;
        }
        return Ok(());
    }

    atomic::write_unsynced(&path, &serde_json::to_vec(links)?, 0o644)?;

    // A running forwarder holds the lock, and reloads the file by itself.
    let is_stopped = File::create(lock_path(&path))?.try_lock().is_ok();
    if is_stopped {
        start_forwarder(name, namespace, &path)?;
    }

    // The rules name the TAP device, so they come after the forwarder has created it.
    rules::nft(namespace, &table(links)).context("delay and bandwidth faults need Linux 5.16 and nftables 1.0.1")
}

fn start_forwarder(name: &str, namespace: &Path, links: &Path) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["chaos", "forward"]).arg(namespace).arg(links);
    // Use a separate process group, so that the forwarder outlives this command and is not hit by Ctrl-C.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let mut child = command.spawn().context("failed to start the packet forwarder")?;

    // The forwarder prints a line once its device exists. If it fails, the pipe is closed without one.
    let mut ready = String::new();
    BufReader::new(child.stdout.take().context("stdout is piped")?).read_line(&mut ready)?;
    if ready.is_empty() {
        let output = child.wait_with_output()?;
        bail!("the packet forwarder of {name} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }

    // Reap the forwarder if it exits before this command does.
    std::thread::spawn(move || child.wait());
    Ok(())
}

/// Renders the nftables table that diverts the links' packets to the TAP device, and sends those that come back out
/// through the uplink.
fn table(links: &[Link]) -> String {
    let divert = |link: &Link| {
        let family = if link.to.is_ipv4() { "ip" } else { "ip6" };
        format!("meta mark != {FORWARDED_MARK} {family} daddr {} fwd to \"{TAP}\"\n", link.to)
    };
    let diversions: String = links.iter().map(divert).collect();

    format!(
        "{DELETE_TABLE}table netdev mesh-chaos {{\n\
         chain divert {{\ntype filter hook egress device \"{UPLINK}\" priority 0;\n{diversions}}}\n\
         chain back {{\ntype filter hook ingress device \"{TAP}\" priority 0;\n\
         meta mark set {FORWARDED_MARK} fwd to \"{UPLINK}\"\n}}\n}}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::super::{Direction, TrafficSelector};
    use super::*;

    #[test]
    fn each_fault_shapes_only_its_links() {
        let nodes = [1, 2, 3].map(|number| NodeHandle {
            name: format!("node-{number}"),
            address: [10, 0, 0, number].into(),
            site: None,
            namespace: "/none".into(),
            hooks: "/none".into(),
        });
        let cut = |from: &[&str], direction| TrafficSelector {
            from: from.iter().map(|name| (*name).to_owned()).collect(),
            direction,
        };

        let faults = [
            ("node-1", Kind::Delay { cut: cut(&[], Direction::Out), delay_millis: 50 }),
            ("node-2", Kind::Delay { cut: cut(&["node-1"], Direction::Both), delay_millis: 7 }),
            ("node-1", Kind::Bandwidth { cut: cut(&["node-3"], Direction::Both), bits_per_second: 9000 }),
            ("node-3", Kind::Bandwidth { cut: cut(&["node-1"], Direction::In), bits_per_second: 8000 }),
            ("node-3", Kind::Partition(cut(&[], Direction::Both))),
        ];
        let faults = faults.map(|(node, kind)| Fault { node: node.into(), kind, since: 0, until: None });

        let link =
            |to: u8, delay_millis, bits_per_second| Link { to: [10, 0, 0, to].into(), delay_millis, bits_per_second };
        assert_eq!(of(&nodes[0], &nodes, &faults), [link(2, 57, None), link(3, 50, Some(8000))]);
        assert_eq!(of(&nodes[1], &nodes, &faults), [link(1, 7, None)]);
        assert_eq!(of(&nodes[2], &nodes, &faults), [link(1, 0, Some(9000))]);
    }
}
