//! `cargo xtask upstream-diff`: lists the kinds, fields and feature gates in which a Kubernetes checkout differs from
//! the release that Mesh implements. It needs no release of k8s-openapi, so it works before upstream's release.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::proto::{self, Message};
use super::{SCHEMA_TABLE_PATH, is_stable};

/// Upstream's list of every gate's default in each release.
const GATES_PATH: &str = "test/compatibility_lifecycle/reference/versioned_feature_list.yaml";

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The names of a type's fields by protobuf number. The fields of an embedded message share its number.
type NumberedFields<'a> = BTreeMap<i32, Vec<&'a str>>;

/// Prints the differences.
///
/// # Errors
/// Fails if `checkout` is not a checkout of Kubernetes.
pub(crate) fn run(root: &Path, checkout: &Path) -> Result<()> {
    let table = fs::read_to_string(root.join(SCHEMA_TABLE_PATH))?;
    let ours = numbered_fields(&table);
    let theirs = proto::read(checkout)?;
    let gates = fs::read_to_string(checkout.join(GATES_PATH)).with_context(|| format!("cannot read {GATES_PATH}"))?;

    let sections = [
        ("Kinds", kinds(&ours, &theirs)),
        ("Fields", fields(&ours, &theirs)),
        ("Feature gates", changed_gates(&gates, api_version::MINOR)),
    ];
    for (title, lines) in sections {
        println!("{title} that differ from Kubernetes {}: {}", api_version::RELEASE, lines.len());
        for line in lines {
            println!("  {line}");
        }
    }

    Ok(())
}

fn numbered_fields(table: &str) -> BTreeMap<&str, NumberedFields<'_>> {
    let mut types: BTreeMap<&str, NumberedFields> = BTreeMap::new();
    let mut owner = "";

    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap_or_default();

        if !line.starts_with(' ') {
            owner = name;
        } else if let Some(number) = words.next().and_then(|path| path.split('.').next()?.parse().ok()) {
            types.entry(owner).or_default().entry(number).or_default().push(name);
        }
    }

    types
}

fn kinds(ours: &BTreeMap<&str, NumberedFields>, theirs: &BTreeMap<String, Message>) -> Vec<String> {
    let is_kind = |name: &str, message: &Message| {
        let has_metadata = message.fields.values().any(|field| field.message.as_deref() == Some(OBJECT_META));
        // These have the form of a kind, but are documents or upstream's test data.
        let is_resource = !name.starts_with("io.k8s.apimachinery.") && !name.contains(".apidiscovery.");
        has_metadata && is_resource && is_stable(name) && theirs.contains_key(&format!("{name}List"))
    };

    let added = theirs.iter().filter(|(name, message)| is_kind(name, message) && !ours.contains_key(name.as_str()));
    let removed = ours.keys().filter(|name| !theirs.contains_key(**name));
    added.map(|(name, _)| format!("+ {name}")).chain(removed.map(|name| format!("- {name}"))).collect()
}

/// Compares by number, because a few fields have another name in protobuf than in JSON.
fn fields(ours: &BTreeMap<&str, NumberedFields>, theirs: &BTreeMap<String, Message>) -> Vec<String> {
    let mut lines = Vec::new();

    for (owner, known) in ours {
        let Some(message) = theirs.get(*owner) else { continue };

        for field in message.fields.values().filter(|field| !known.contains_key(&field.number)) {
            let gate = field.markers.get("featureGate").map(|gate| format!(" (gate {gate})")).unwrap_or_default();
            lines.push(format!("+ {owner}.{}{gate}", field.name));
        }

        let numbers: BTreeSet<i32> = message.fields.values().map(|field| field.number).collect();
        let removed = known.iter().filter(|(number, _)| !numbers.contains(number)).flat_map(|(_, names)| names);
        lines.extend(removed.map(|name| format!("- {owner}.{name}")));
    }

    lines
}

/// Returns the gates whose default after Kubernetes `1.minor` is new or changed, with those that are on first.
fn changed_gates(list: &str, minor: u32) -> Vec<String> {
    let mut lines = Vec::new();

    for gate in list.split("\n- name: ").skip(1) {
        let name = gate.lines().next().unwrap_or_default();
        let mut current = None;
        let mut newest = None;

        // The entries are in order of version, and each begins with its default.
        for entry in gate.split("- default: ").skip(1) {
            let state = if entry.starts_with("true") { "on" } else { "off" };
            let since = entry.split_once("version: \"1.").and_then(|(_, rest)| rest.split('"').next()?.parse().ok());
            if since.is_some_and(|since: u32| since <= minor) {
                current = Some(state);
            }
            newest = Some(state);
        }

        if let Some(newest) = newest.filter(|_| newest != current) {
            lines.push(format!("{newest:3} {name} (was {})", current.unwrap_or("absent")));
        }
    }

    lines.sort_by_key(|line| line.starts_with("off"));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_added_and_removed_fields_but_not_embedded_ones() {
        let table = "# Comment\nio.k8s.api.toy-shop.v1.Toy\n kind - string\n name 1.1 string\n weight 2 int32\n\
                     io.k8s.api.toy-shop.v1.Box\n size 1 int32\n";
        let theirs = proto::tests::messages(
            "message Named { optional string name = 1; }
            message Toy {
              optional Named named = 1;
              // +featureGate=Colors
              optional string color = 3;
            }",
        );

        let ours = numbered_fields(table);
        let expected = ["+ io.k8s.api.toy-shop.v1.Toy.color (gate Colors)", "- io.k8s.api.toy-shop.v1.Toy.weight"];
        assert_eq!(fields(&ours, &theirs), expected);
        assert_eq!(kinds(&ours, &theirs), ["- io.k8s.api.toy-shop.v1.Box"]);
    }

    #[test]
    fn lists_a_new_kind_but_not_a_template() {
        let mut theirs = proto::tests::messages(
            "message Toy { optional ToyList metadata = 1; }
            message ToyList {}
            message ToyTemplate { optional ToyList metadata = 1; }",
        );
        for field in theirs.values_mut().flat_map(|message| message.fields.values_mut()) {
            field.message = Some(OBJECT_META.to_owned());
        }

        assert_eq!(kinds(&BTreeMap::new(), &theirs), ["+ io.k8s.api.toy-shop.v1.Toy"]);
    }

    #[test]
    fn lists_gates_whose_default_is_new_or_changed() {
        let entry = |default: bool, minor: u32| format!("  - default: {default}\n    version: \"1.{minor}\"\n");
        let gate = |name: &str, entries: &[String]| format!("- name: {name}\n  versionedSpecs:\n{}", entries.concat());
        let list = [
            "# Generated.\n".to_owned(),
            gate("Alpha", &[entry(false, 11)]),
            gate("Beta", &[entry(false, 9), entry(true, 11)]),
            gate("Old", &[entry(true, 10)]),
            gate("Stable", &[entry(true, 9), entry(true, 11)]),
        ];

        assert_eq!(changed_gates(&list.concat(), 10), ["on  Beta (was off)", "off Alpha (was absent)"]);
    }
}
