//! Tries the kernel features that the pod network needs, without changing the node's network. See ADR 124.

use std::fs::OpenOptions;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::sched::{CloneFlags, unshare};

use crate::netlink::{Netlink, Veth};
use crate::netns::{self, Namespace};
use crate::services::{Nft, NftError, NodeNetwork, Pools};
use crate::{policies, services};

/// The rules to try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruleset {
    /// IPv4 Services and network policies.
    Essential,
    /// Also IPv6, session affinity and load balancer address pools.
    Complete,
}

/// Has the kernel validate the rules that the data plane generates for a sample node. This also loads their modules.
///
/// # Errors
/// Fails if nft cannot run or the kernel rejects a rule.
pub async fn try_rules(ruleset: Ruleset) -> Result<(), NftError> {
    let network = sample_network(ruleset);
    let affinity_seconds = (ruleset == Ruleset::Complete).then_some(1);
    let services = services::Batch::sample(&network, affinity_seconds).rebuild_text(&network);
    let policies = policies::Batch::default().rebuild_text(&network);

    // Other table names keep the dry run independent of the size of the node's real tables.
    let rules = (services + &policies).replace("inet mesh", "inet mesh_check");
    Nft::default().dry_run(&rules).await
}

fn sample_network(ruleset: Ruleset) -> NodeNetwork {
    let ranges: &[&str] = match ruleset {
        Ruleset::Essential => &["192.0.2.0/24"],
        Ruleset::Complete => &["192.0.2.0/24", "2001:db8::/64"],
    };
    let ranges: Vec<IpNet> = ranges.iter().map(|range| range.parse().expect("the range is a valid constant")).collect();
    let addresses: Vec<IpAddr> = ranges.iter().map(IpNet::addr).collect();
    let pools = match ruleset {
        Ruleset::Essential => Pools::default(),
        Ruleset::Complete => Pools::new(ranges.iter().map(|range| (range.network(), range.broadcast())).collect()),
    };

    NodeNetwork {
        own_pods: ranges.clone(),
        all_pods: ranges.clone(),
        services: ranges,
        overlay: addresses.clone(),
        own_services: addresses,
        pools,
        // The data plane probes for these itself, and works without them.
        supports_socket_match: false,
        supports_address_rewrite: false,
    }
}

/// Creates a veth pair in a temporary network namespace. Blocks.
///
/// # Errors
/// Returns the kernel's error.
pub fn try_veth() -> io::Result<()> {
    netns::run_on_new_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let namespace = Namespace::current()?;

        let mac = [0x02; 6];
        let pair = Veth { local: ("host", mac), peer: ("pod", mac), namespace: namespace.as_fd(), mtu: 1500 };
        Netlink::open()?.add_veth(&pair)
    })
}

/// Opens the TUN driver. Blocks while the kernel loads it.
///
/// # Errors
/// Returns the kernel's error.
pub fn try_tun() -> io::Result<()> {
    OpenOptions::new().read(true).write(true).open("/dev/net/tun").map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn kernel_accepts_the_samples_and_keeps_nothing_as_root() {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();

        try_rules(Ruleset::Essential).await.unwrap();
        try_rules(Ruleset::Complete).await.unwrap();
        try_veth().unwrap();

        assert!(Nft::default().run("list ruleset\n").await.unwrap().is_empty());
        assert_eq!(Netlink::open().unwrap().link("host").unwrap(), None);
    }

    #[tokio::test]
    async fn error_names_the_rejected_rule_as_root() {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();

        let error = Nft::default().dry_run("table inet a\nadd rule inet a missing accept\n").await.unwrap_err();
        assert!(error.to_string().contains("add rule inet a missing accept"), "{error}");
    }
}
