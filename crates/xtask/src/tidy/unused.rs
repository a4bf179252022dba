//! Finds dependencies that no source file names, and workspace dependencies that no crate inherits.

use std::collections::BTreeSet;
use std::path::Path;

use super::Rule;
use super::sources::Source;
use crate::workspace::Workspace;

pub(super) const RULES: &[Rule] = &[Rule {
    name: "unused dependencies",
    reason: "every dependency costs build time and must be kept up to date",
    remedy: "remove it from Cargo.toml",
    is_error: true,
    find: |workspace, sources| [unnamed(workspace, sources), not_inherited(sources)].concat(),
}];

fn unnamed(workspace: &Workspace, sources: &[Source]) -> Vec<String> {
    let mut violations = Vec::new();

    for member in &workspace.members {
        let package = &workspace.packages[member];
        let Some(dir) = package.manifest_path.parent() else { continue };
        let dir = dir.strip_prefix(&workspace.root).unwrap_or(dir);

        let files = sources.iter().filter(|source| source.is_rust() && Path::new(source.path()).starts_with(dir));
        let texts: Vec<&str> = files.map(Source::text).collect();

        for dependency in &workspace.nodes[member].deps {
            let name = dependency.name.as_str();
            // A crate depends on itself to turn on a feature for its tests.
            let is_exempt = dependency.pkg == *member;

            if !is_exempt && !texts.iter().any(|text| names_crate(text, name)) {
                violations.push(format!("{} does not use {name}", package.name));
            }
        }
    }

    violations
}

/// Returns whether `text` has a path that starts with the crate `name`.
fn names_crate(text: &str, name: &str) -> bool {
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';

    text.match_indices(name).any(|(start, _)| {
        let before = &text[..start];
        let after = &text[start + name.len()..];

        // In `tokio::sync`, `sync` is a module. In `::sync`, it is a crate.
        if before.trim_end_matches("::").ends_with(is_in_word) || after.starts_with(is_in_word) {
            return false;
        }

        after.starts_with("::") || before.ends_with("use ") || before.ends_with("with = \"")
    })
}

fn not_inherited(sources: &[Source]) -> Vec<String> {
    let Some(root) = sources.iter().find(|source| source.path() == "Cargo.toml") else { return Vec::new() };

    let manifests = sources.iter().filter(|source| source.path().ends_with("/Cargo.toml"));
    let inherited: BTreeSet<&str> = manifests
        .flat_map(|manifest| manifest.text().lines())
        .filter(|line| line.contains("workspace = true"))
        .filter_map(key)
        .collect();

    let section = root.text().lines().skip_while(|line| *line != "[workspace.dependencies]").skip(1);
    let declared = section.take_while(|line| !line.starts_with('[')).filter_map(key);

    declared.filter(|name| !inherited.contains(name)).map(|name| format!("no crate inherits {name}")).collect()
}

/// Returns the first part of the key that a line of TOML sets.
fn key(line: &str) -> Option<&str> {
    if !line.starts_with(char::is_alphabetic) {
        return None;
    }

    line.split(['.', ' ']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_start_of_a_path_names_a_crate() {
        let cases = [
            ("http::Uri", true),
            ("use ::http::Uri;", true),
            ("pub use http;", true),
            (r#"#[serde(with = "http")]"#, true),
            ("crate::http::Query", false),
            ("use http_body::Body;", false),
            ("let http = 1;", false),
        ];

        for (text, expected) in cases {
            assert_eq!(names_crate(text, "http"), expected, "{text}");
        }
    }

    #[test]
    fn finds_workspace_dependency_that_no_crate_inherits() {
        let root = "[workspace.dependencies]\n# Tests\na = \"1\"\nb = \"1\"\nc = \"1\"\n[profile.dev]\ndebug = 1";
        let member = "a.workspace = true\nb = { workspace = true }\nc = \"2\"";
        let sources = [Source::new("Cargo.toml", root), Source::new("dns/Cargo.toml", member)];

        assert_eq!(not_inherited(&sources), ["no crate inherits c"]);
    }
}
