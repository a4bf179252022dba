//! `cargo xtask codegen`: generates the API schema table from the sources of two dependencies.
//!
//! [`openapi`] reads this Kubernetes version's types, fields and shapes from k8s-openapi. [`proto`] reads protobuf
//! field numbers and upstream's comment markers from k8s-pb. [`schema_table`] joins them. The sources are read as text
//! from the local cargo registry and never compiled, so this takes a second instead of minutes.
//!
//! The table omits descriptions. [`definitions`] writes the complete schemas for the OpenAPI documents.

mod definitions;
mod openapi;
mod proto;
mod schema_table;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::workspace::Workspace;

/// The table's path, relative to the workspace root.
const SCHEMA_TABLE_PATH: &str = "crates/api/src/type_info.txt";

/// The path of the OpenAPI schemas.
const DEFINITIONS_PATH: &str = "crates/api-openapi/src/schemas.txt";

/// The k8s-openapi module for the supported Kubernetes version. Must match the feature in the root `Cargo.toml`.
const KUBERNETES_MODULE: &str = "v1_36";

/// Writes the generated files, or with `check` compares them with the committed ones.
///
/// # Errors
/// Fails if a source crate cannot be found or parsed, or with `check` if a file is out of date.
pub(crate) fn run(workspace: &Workspace, check: bool) -> Result<()> {
    let schemas = openapi::read(&workspace.source_of("k8s-openapi")?.join("src").join(KUBERNETES_MODULE))?;
    let messages = proto::read(&workspace.source_of("k8s-pb")?.join("src"))?;
    let files = [
        (SCHEMA_TABLE_PATH, schema_table::render(&schemas, &messages)?),
        (DEFINITIONS_PATH, definitions::render(&schemas)?),
    ];

    for (name, text) in files {
        let path = workspace.root.join(name);
        if !check {
            write_if_changed(&path, &text)?;
            println!("codegen: {name}: {} types, {} bytes", text.lines().filter(is_type).count(), text.len());
            continue;
        }

        let existing = fs::read_to_string(&path).with_context(|| format!("{name} is missing"))?;
        if let Some(difference) = first_difference(&existing, &text) {
            bail!("{name} is out of date, run `cargo xtask codegen` ({difference})");
        }
    }

    Ok(())
}

fn is_type(line: &&str) -> bool {
    !line.starts_with([' ', '#'])
}

fn write_if_changed(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|existing| existing == text) {
        return Ok(());
    }

    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Describes the first line that differs, or returns `None` if the texts are equal.
fn first_difference(existing: &str, expected: &str) -> Option<String> {
    if existing == expected {
        return None;
    }

    let equal_lines = existing.lines().zip(expected.lines()).take_while(|(left, right)| left == right).count();
    let shown = |text: &str| text.lines().nth(equal_lines).unwrap_or("end of file").trim().to_owned();
    Some(format!("line {}: `{}` should be `{}`", equal_lines + 1, shown(existing), shown(expected)))
}

/// Returns the `.rs` files under `directory`, sorted.
fn rust_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut pending = vec![directory.to_owned()];

    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(&next).with_context(|| format!("cannot read {}", next.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }

    found.sort();
    Ok(found)
}

/// Returns the module path of a file's directory under `root`, such as `api::core::v1`.
fn module_of(root: &Path, file: &Path) -> String {
    let dir = file.strip_prefix(root).ok().and_then(Path::parent).unwrap_or(Path::new(""));
    dir.iter().map(|part| part.to_string_lossy()).collect::<Vec<_>>().join("::")
}

/// Removes case and punctuation, so that `podIPs`, `pod_i_ps` and `PodIps` are equal. This matches the two crates'
/// spellings of an upstream name.
fn normalize(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalized_names_match_across_crates() {
        for (left, right) in [("podIPs", "pod_i_ps"), ("hostIP", "host_ip"), ("APIService", "ApiService")] {
            assert_eq!(normalize(left), normalize(right));
        }
    }

    #[test]
    fn reports_first_difference() {
        assert_eq!(first_difference("a\nb\n", "a\nb\n"), None);
        let difference = first_difference("a\nb\n", "a\nc\n").expect("they differ");
        assert!(
            difference.contains("line 2") && difference.contains("`b`") && difference.contains("`c`"),
            "{difference}"
        );
    }
}
