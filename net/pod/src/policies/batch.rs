//! Renders a change to the policy table as one nft(8) transaction. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use super::skeleton::{TABLE, text, version_chain};
use crate::services::NodeNetwork;
use crate::services::batch::write_elements;
use crate::services::frontend_state::Element;

/// One atomic transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// New sets, with their types.
    pub(super) sets: BTreeMap<String, String>,
    /// New chains, with their rules.
    pub(super) chains: BTreeMap<String, Vec<String>>,
    pub(super) delete: BTreeSet<Element>,
    pub(super) add: BTreeSet<Element>,
    pub(super) gone_chains: BTreeSet<String>,
    pub(super) gone_sets: BTreeSet<String>,
}

impl Batch {
    /// Returns the number of changed sets, chains and elements.
    pub fn len(&self) -> usize {
        let names = self.sets.len() + self.chains.len() + self.gone_chains.len() + self.gone_sets.len();
        names + self.delete.len() + self.add.len()
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Renders the input for `nft -f -`. Objects are created before their first reference and deleted after their last.
    pub fn text(&self) -> String {
        let mut out = String::new();

        // Writing into a string cannot fail.
        for (name, kind) in &self.sets {
            let _ = writeln!(out, "add set {TABLE} {name} {{ type {kind}; }}");
        }

        // Create all chains first, because they can refer to each other.
        for name in self.chains.keys() {
            let _ = writeln!(out, "add chain {TABLE} {name}");
        }
        for (name, rules) in &self.chains {
            for rule in rules {
                let _ = writeln!(out, "add rule {TABLE} {name} {rule}");
            }
        }

        write_elements(&mut out, TABLE, "delete", &self.delete);
        write_elements(&mut out, TABLE, "add", &self.add);

        // A chain cannot be deleted while another refers to it, so all are flushed before the first is deleted.
        for verb in ["flush", "delete"] {
            for name in &self.gone_chains {
                let _ = writeln!(out, "{verb} chain {TABLE} {name}");
            }
        }
        for name in &self.gone_sets {
            let _ = writeln!(out, "delete set {TABLE} {name}");
        }
        out
    }

    /// Like [`Batch::text`], but atomically recreates the table.
    pub(crate) fn rebuild_text(&self, node_network: &NodeNetwork) -> String {
        let version = version_chain(node_network);
        let fixed = text(node_network);
        format!("{REMOVE}table {TABLE}\n{fixed}chain {TABLE} {version} {{ }}\n{}", self.text())
    }
}

/// Deletes the table, whether or not it exists.
pub(super) const REMOVE: &str = "table inet mesh_policies\ndelete table inet mesh_policies\n";
