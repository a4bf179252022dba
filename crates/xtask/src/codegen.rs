//! `cargo xtask codegen`: generates the API schema tables.
//!
//! [`openapi`] reads this Kubernetes version's types, fields and shapes from the source text of k8s-openapi. [`proto`]
//! reads protobuf field numbers and comment markers from a checkout of Kubernetes. [`schema_table`] joins them.
//!
//! That table omits descriptions. [`definitions`] writes the complete schemas for the OpenAPI documents.

mod definitions;
pub(crate) mod diff;
mod openapi;
mod proto;
mod schema_table;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::workspace::Workspace;

/// The table's path, relative to the workspace root.
const SCHEMA_TABLE_PATH: &str = "crates/api/src/type_info.txt";

/// The path of the OpenAPI schemas.
const DEFINITIONS_PATH: &str = "crates/api-openapi/src/schemas.txt";

/// Writes the generated files. `checkout` is the source tree of the implemented Kubernetes release.
///
/// # Errors
/// Fails if a source cannot be found or parsed.
pub(crate) fn run(workspace: &Workspace, checkout: &Path) -> Result<()> {
    let schemas = read_schemas(workspace)?;
    let files = [
        (SCHEMA_TABLE_PATH, schema_table::render(&schemas, &proto::read(checkout)?)?),
        (DEFINITIONS_PATH, definitions::render(&schemas)?),
    ];

    for (name, text) in files {
        write_if_changed(&workspace.root.join(name), &text)?;
        println!("codegen: {name}: {} types, {} bytes", text.lines().filter(is_type).count(), text.len());
    }

    Ok(())
}

/// Checks the generated files against k8s-openapi. Numbers and markers need a checkout, and are not checked.
///
/// # Errors
/// Fails if a file is out of date.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let schemas = read_schemas(workspace)?;
    let committed = |name: &str| fs::read_to_string(workspace.root.join(name)).with_context(|| format!("no {name}"));
    let unnumbered = schema_table::render(&schemas, &BTreeMap::new())?;

    let files = [
        (SCHEMA_TABLE_PATH, outline(&committed(SCHEMA_TABLE_PATH)?), outline(&unnumbered)),
        (DEFINITIONS_PATH, committed(DEFINITIONS_PATH)?, definitions::render(&schemas)?),
    ];
    for (name, existing, expected) in files {
        if let Some(difference) = first_difference(&existing, &expected) {
            bail!("{name} is out of date, run `cargo xtask codegen CHECKOUT` ({difference})");
        }
    }

    Ok(())
}

fn read_schemas(workspace: &Workspace) -> Result<BTreeMap<String, openapi::Schema>> {
    let module = workspace.source_of("k8s-openapi")?.join(format!("src/v1_{}", api_version::MINOR));
    openapi::read(&module).with_context(|| format!("does k8s-openapi have Kubernetes {}?", api_version::RELEASE))
}

/// Reduces a schema table to the names of its types, and the names and shapes of their fields.
fn outline(table: &str) -> String {
    let reduce = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["", field, _number, shape, ..] => format!(" {field} {shape}\n"),
        [name, ..] => format!("{name}\n"),
        [] => String::new(),
    };
    table.lines().map(reduce).collect()
}

/// Returns whether a type, such as `io.k8s.api.core.v1.Pod`, belongs to a stable API version.
fn is_stable(name: &str) -> bool {
    let version = name.rsplit('.').nth(1).unwrap_or_default();
    !version.contains("alpha") && !version.contains("beta")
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

/// Returns the files under `directory`, sorted.
fn files_under(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut pending = vec![directory.to_owned()];

    while let Some(next) = pending.pop() {
        for entry in fs::read_dir(&next).with_context(|| format!("cannot read {}", next.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                pending.push(path);
            } else {
                found.push(path);
            }
        }
    }

    found.sort();
    Ok(found)
}

/// Removes case and punctuation, so that `podIPs`, `pod_i_ps` and `PodIps` are equal. This matches the sources'
/// spellings of an upstream name.
fn normalize(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalized_names_match_across_sources() {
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
