//! Finds the nftables chains that may have dropped a forwarded packet.

use std::fmt;

use ipnet::IpNet;
use serde::Deserialize;

use crate::services::Nft;
use crate::services::skeleton::TABLE;
use crate::suspend;

/// A base chain at the forward hook.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ForwardChain {
    /// `ip`, `ip6` or `inet`.
    pub family: String,
    /// The name of its table.
    pub table: String,
    /// Its own name.
    pub name: String,
}

impl ForwardChain {
    /// Returns whether Mesh has added this chain to suspend the pod network.
    pub fn is_suspension(&self) -> bool {
        self.to_string() == format!("{TABLE} {}", suspend::CHAIN)
    }
}

impl fmt::Display for ForwardChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.family, self.table, self.name)
    }
}

/// The output of `nft -j list chains`. See libnftables-json(5).
#[derive(Default, Deserialize)]
struct Listing {
    nftables: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    chain: Option<ListedChain>,
}

#[derive(Deserialize)]
struct ListedChain {
    #[serde(flatten)]
    chain: ForwardChain,
    #[serde(default)]
    hook: String,
}

/// Returns the chains that may drop forwarded packets of this range, except those for Services and network policies.
/// The most likely one comes first. The rules of iptables-legacy are not visible.
pub async fn foreign_chains(range: IpNet) -> Vec<ForwardChain> {
    let nft = Nft::default();
    let listing: Listing = serde_json::from_slice(&nft.list_chains().await.unwrap_or_default()).unwrap_or_default();
    let families = ["inet", if range.addr().is_ipv4() { "ip" } else { "ip6" }];

    let mut dropping = Vec::new();
    let mut delegating = Vec::new();
    for ListedChain { chain, hook } in listing.nftables.into_iter().filter_map(|item| item.chain) {
        let is_ours = chain.table.split('_').next() == Some("mesh") && !chain.is_suspension();
        if hook != "forward" || is_ours || !families.contains(&chain.family.as_str()) {
            continue;
        }

        // nft prints the targets of iptables in upper case if it cannot translate them.
        let rules = nft.list_chain(&chain.to_string()).await.ok().flatten().unwrap_or_default().to_lowercase();
        if rules.contains("drop") || rules.contains("reject") {
            dropping.push(chain);
        } else if rules.contains("jump") || rules.contains("goto") {
            delegating.push(chain);
        }
    }

    [dropping, delegating].concat()
}
