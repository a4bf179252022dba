//! A change of the kernel's table, as one transaction of nft(8). Pure. Main type: [`Batch`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use super::skeleton::{TABLE, text, version_chain};
use crate::services::Facts;
use crate::services::batch::write_elements;
use crate::services::program::Element;

/// One transaction: no packet sees a part of it.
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
    /// Sets, chains and elements that change.
    pub fn len(&self) -> usize {
        let names = self.sets.len() + self.chains.len() + self.gone_chains.len() + self.gone_sets.len();
        names + self.delete.len() + self.add.len()
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// As `nft -f -` reads it: what is named is there before, and is gone after what names it.
    pub fn text(&self) -> String {
        let mut out = String::new();
        // Writing into a string cannot fail.
        for (name, kind) in &self.sets {
            let _ = writeln!(out, "add set {TABLE} {name} {{ type {kind}; }}");
        }
        // Chains may lead to each other.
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
        for word in ["flush", "delete"] {
            for name in &self.gone_chains {
                let _ = writeln!(out, "{word} chain {TABLE} {name}");
            }
        }
        for name in &self.gone_sets {
            let _ = writeln!(out, "delete set {TABLE} {name}");
        }
        out
    }

    /// As [`Batch::text`], with the table made anew: packets see the old one or the new one.
    pub(super) fn rebuild_text(&self, facts: &Facts) -> String {
        let (version, fixed) = (version_chain(facts), text(facts));
        format!("{REMOVE}table {TABLE}\n{fixed}chain {TABLE} {version} {{ }}\n{}", self.text())
    }
}

/// Takes the table away, whether it is there or not.
pub(super) const REMOVE: &str = "table inet mesh_policies\ndelete table inet mesh_policies\n";
