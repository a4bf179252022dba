//! The names of the cluster's nodes, as in k3s's `NodeHosts` file.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

#[derive(Clone, Debug, Default)]
pub(super) struct Nodes {
    /// Indexed by the first label, so that the lookup before each forwarded query does not allocate.
    by_label: HashMap<String, Vec<Node>>,
    by_address: HashMap<IpAddr, Vec<String>>,
}

#[derive(Clone, Debug)]
struct Node {
    name: String,
    addresses: Vec<IpAddr>,
}

impl Nodes {
    pub(super) fn new(all: BTreeMap<String, Vec<IpAddr>>) -> Self {
        let mut nodes = Self::default();
        for (name, addresses) in all.into_iter().filter(|(_, addresses)| !addresses.is_empty()) {
            for address in &addresses {
                nodes.by_address.entry(*address).or_default().push(name.clone());
            }

            let label = name.split('.').next().unwrap_or_default().to_owned();
            nodes.by_label.entry(label).or_default().push(Node { name, addresses });
        }
        nodes
    }

    pub(super) fn addresses(&self, labels: &[&str]) -> Option<&[IpAddr]> {
        let candidates = self.by_label.get(*labels.first()?)?;
        let node = candidates.iter().find(|node| node.name.split('.').eq(labels.iter().copied()))?;
        Some(&node.addresses)
    }

    pub(super) fn names(&self, address: IpAddr) -> Option<&[String]> {
        self.by_address.get(&address).map(Vec::as_slice)
    }
}
