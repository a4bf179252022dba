//! Renders a change to the Services table as one `nft` transaction. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::SocketAddr;

use super::chain::{Chain, Serve};
use super::frontend::{Family, Frontend};
use super::frontend_state::Element;
use super::skeleton::{self, NodeNetwork, TABLE};

/// One transaction. Deleting and adding the same key replaces the element atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pub(super) chains: BTreeSet<Chain>,
    pub(super) delete: BTreeSet<Element>,
    pub(super) add: BTreeSet<Element>,
    /// The names of the chains that no element leads to any more.
    pub(super) gone_chains: BTreeSet<String>,
    pub(super) withdrawn: Vec<Withdrawn>,
}

/// A UDP frontend that lost an endpoint. Its conntrack entries must be deleted, because UDP flows never close.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Withdrawn {
    /// The frontend.
    pub frontend: Frontend,
    /// The endpoints that still serve it.
    pub keep: BTreeSet<SocketAddr>,
}

impl Batch {
    /// Returns a batch with the chains of a NodePort Service, for a dry run.
    pub(crate) fn sample(node_network: &NodeNetwork, affinity_seconds: Option<u32>) -> Self {
        let chains = node_network.own_pods.iter().map(|range| Serve {
            family: Family::of(&range.addr()),
            node_port: true,
            masquerade: true,
            inside: false,
            affinity_seconds,
            endpoints: 2,
        });

        Self { chains: chains.map(Chain::Serve).collect(), ..Self::default() }
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.chains.is_empty() && self.gone_chains.is_empty() && self.len() == 0 && self.withdrawn.is_empty()
    }

    /// Returns the number of changed elements.
    pub fn len(&self) -> usize {
        self.delete.len() + self.add.len()
    }

    /// Returns the UDP frontends that lost an endpoint.
    pub fn withdrawn(&self) -> &[Withdrawn] {
        &self.withdrawn
    }

    /// Records the difference between the old and new elements of a frontend or Service.
    pub(super) fn replace(&mut self, before: Vec<Element>, after: Vec<Element>) {
        let before = BTreeSet::from_iter(before);
        let after = BTreeSet::from_iter(after);

        for gone in before.difference(&after) {
            self.record(gone, false);
        }
        for new in after.difference(&before) {
            self.record(new, true);
        }
    }

    /// Records an addition or deletion. Opposite changes within one batch cancel out.
    fn record(&mut self, element: &Element, add: bool) {
        let (same, other) = if add { (&mut self.add, &mut self.delete) } else { (&mut self.delete, &mut self.add) };
        if !other.remove(element) {
            same.insert(element.clone());
        }
    }

    /// Records a chain's first user. This cancels the chain's deletion in the same batch.
    pub(super) fn add_chain(&mut self, chain: Chain) {
        if !self.gone_chains.remove(&chain.name()) {
            self.chains.insert(chain);
        }
    }

    /// Records that a chain has lost its last user. This cancels the chain's creation in the same batch.
    pub(super) fn delete_chain(&mut self, chain: &Chain) {
        if !self.chains.remove(chain) {
            self.gone_chains.insert(chain.name());
        }
    }

    /// Renders the input for `nft -f -`.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for chain in &self.chains {
            // Writing to a string cannot fail. Adding an existing chain succeeds but would duplicate its rules, so
            // flush it.
            let _ = writeln!(out, "add chain {TABLE} {name}\nflush chain {TABLE} {name}", name = chain.name());
            for rule in chain.rules() {
                let _ = writeln!(out, "add rule {TABLE} {} {rule}", chain.name());
            }
        }

        write_elements(&mut out, TABLE, "delete", &self.delete);
        write_elements(&mut out, TABLE, "add", &self.add);

        for name in &self.gone_chains {
            let _ = writeln!(out, "delete chain {TABLE} {name}");
        }
        out
    }

    /// Like [`Batch::text`], but atomically recreates the table.
    pub(crate) fn rebuild_text(&self, node_network: &NodeNetwork) -> String {
        let version = skeleton::version_chain(node_network);
        let fixed = skeleton::text(node_network);
        // The first line creates the table if it is missing, so that the deletion cannot fail.
        format!(
            "table {TABLE}\ndelete table {TABLE}\ntable {TABLE}\n{fixed}chain {TABLE} {version} {{ }}\n{}",
            self.text()
        )
    }
}

/// Writes one command per set or map.
pub(crate) fn write_elements(out: &mut String, table: &str, verb: &str, elements: &BTreeSet<Element>) {
    let mut by_set: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for element in elements {
        // Delete by key only, so that it also works if a map element's data has changed.
        let with_data = verb == "add" && !element.data.is_empty();
        let text = if with_data { format!("{} : {}", element.key, element.data) } else { element.key.clone() };
        by_set.entry(&element.set).or_default().push(text);
    }

    for (set, texts) in by_set {
        // Writing into a string cannot fail.
        let _ = writeln!(out, "{verb} element {table} {set} {{ {} }}", texts.join(", "));
    }
}
