//! Parses the kernel's table from the output of `nft -j -nn list table` (libnftables-json(5)). Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

use super::frontend_state::Element;

/// Name prefix of the maps that the packet path fills dynamically.
const DYNAMIC_MAP_PREFIX: &str = "affinity";

/// The listing cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse the table listing from nft")]
pub struct UnreadableListing(#[source] serde_json::Error);

/// The number of rules in each chain of a table, by the chain's name.
pub(crate) type RuleCounts = BTreeMap<String, usize>;

/// Returns the chains that a table's static part declares. `text` has one command per line.
pub(crate) fn declared_chains(text: &str) -> RuleCounts {
    let mut chains = RuleCounts::new();
    for line in text.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["chain", _family, _table, chain, ..] => _ = chains.entry(chain.to_owned()).or_default(),
            ["add" | "insert", "rule", _family, _table, chain, ..] => *chains.entry(chain.to_owned()).or_default() += 1,
            _ => {}
        }
    }
    chains
}

/// Chains and elements in the kernel.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KernelTable {
    pub(crate) chains: RuleCounts,
    /// Set names.
    pub(crate) sets: BTreeSet<String>,
    /// The elements of all sets and maps that mesh fills.
    pub(crate) elements: BTreeSet<Element>,
}

#[derive(Deserialize)]
struct Listing {
    nftables: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    chain: Option<Named>,
    rule: Option<Rule>,
    map: Option<Filled>,
    set: Option<Filled>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Rule {
    chain: String,
}

#[derive(Deserialize)]
struct Filled {
    name: String,
    #[serde(default)]
    elem: Vec<Value>,
}

impl KernelTable {
    /// Parses nft's output.
    pub(super) fn read(json: &[u8]) -> Result<Self, UnreadableListing> {
        let listing: Listing = serde_json::from_slice(json).map_err(UnreadableListing)?;

        let mut present = Self::default();
        for entry in listing.nftables {
            if let Some(chain) = entry.chain {
                present.chains.entry(chain.name).or_default();
            }
            if let Some(rule) = entry.rule {
                *present.chains.entry(rule.chain).or_default() += 1;
            }

            if let Some(map) = entry.map.filter(|map| !map.name.starts_with(DYNAMIC_MAP_PREFIX)) {
                let pairs = map.elem.iter().filter_map(Value::as_array);
                let element = |pair: &Vec<Value>| Some((render(pair.first()?), render(pair.get(1)?)));
                present.extend(&map.name, pairs.filter_map(element));
            }

            if let Some(set) = entry.set {
                present.sets.insert(set.name.clone());
                present.extend(&set.name, set.elem.iter().map(|key| (render(key), String::new())));
            }
        }
        Ok(present)
    }

    /// Returns whether adding and deleting whole chains and elements can bring the table up to date. It must have all
    /// `fixed` chains, and no chain may have lost or gained a rule.
    pub(crate) fn is_intact(&self, fixed: &RuleCounts, on_demand: &RuleCounts) -> bool {
        fixed.iter().all(|(chain, rules)| self.chains.get(chain) == Some(rules))
            && on_demand.iter().all(|(chain, rules)| self.chains.get(chain).is_none_or(|present| present == rules))
    }

    fn extend(&mut self, set: &str, elements: impl Iterator<Item = (String, String)>) {
        self.elements.extend(elements.map(|(key, data)| Element { set: set.to_owned(), key, data }));
    }
}

/// Renders an expression in the syntax that mesh writes. An unknown expression becomes text that matches no desired
/// element.
fn render(expression: &Value) -> String {
    match expression {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Object(fields) => match fields.iter().next() {
            Some((name, Value::Array(parts))) if name == "concat" => {
                parts.iter().map(render).collect::<Vec<_>>().join(" . ")
            }
            Some((name, target)) if name == "goto" || name == "jump" => {
                format!("{name} {}", target.get("target").and_then(Value::as_str).unwrap_or_default())
            }
            Some((name, Value::Null)) => name.clone(),
            _ => expression.to_string(),
        },
        _ => expression.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nft_listing() {
        let json = br#"{"nftables": [{"metainfo": {"version": "1.0.6"}}, {"table": {"name": "mesh"}},
            {"map": {"name": "slots4", "elem": [[{"concat": ["10.43.0.5", 17, 53, 3]}, {"concat": ["10.42.0.7", 53]}]]}},
            {"map": {"name": "services4", "elem": [[{"concat": ["10.43.0.5", 6, 80]}, {"goto": {"target": "serve4_3"}}]]}},
            {"map": {"name": "refused4", "elem": [[{"concat": ["10.43.0.6", 6, 80]}, {"drop": null}]]}},
            {"map": {"name": "affinity4", "elem": [[{"concat": ["1.2.3.4"]}, 5]]}}, {"map": {"name": "ids4"}},
            {"set": {"name": "addresses4", "elem": ["10.43.0.5"]}}, {"chain": {"name": "serve4_3"}},
            {"rule": {"chain": "serve4_3", "expr": []}}]}"#;

        let present = KernelTable::read(json).unwrap();
        let texts = present.elements.iter().map(|one| format!("{} {} : {}", one.set, one.key, one.data));
        assert_eq!(
            texts.collect::<Vec<_>>(),
            [
                "addresses4 10.43.0.5 : ",
                "refused4 10.43.0.6 . 6 . 80 : drop",
                "services4 10.43.0.5 . 6 . 80 : goto serve4_3",
                "slots4 10.43.0.5 . 17 . 53 . 3 : 10.42.0.7 . 53",
            ]
        );
        assert_eq!(present.chains, RuleCounts::from([("serve4_3".to_owned(), 1)]));
        assert!(KernelTable::read(b"{}").is_err());
    }
}
