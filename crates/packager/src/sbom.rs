//! The software bill of materials: every crate in the binary with its version and licence. See
//! <https://cyclonedx.org/docs/1.6/json/>.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::Release;

/// Builds the SBOM of `mesh` from `cargo metadata`.
pub(crate) fn of(root: &Path, release: &Release) -> Result<Vec<u8>> {
    let target = format!("{}-unknown-linux-gnu", release.processor);
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["metadata", "--locked", "--format-version", "1", "--filter-platform", &target]);
    let output = cargo.current_dir(root).output().context("cannot run cargo")?;
    ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));

    let bill = bill(&serde_json::from_slice(&output.stdout)?, &release.version)
        .context("cargo metadata has no package named mesh")?;
    Ok(serde_json::to_vec_pretty(&bill)?)
}

fn bill(metadata: &Value, version: &str) -> Option<Value> {
    let packages = metadata["packages"].as_array()?;
    let mesh = packages.iter().find(|package| package["name"] == "mesh")?["id"].as_str()?;
    let needed = needed(metadata, mesh)?;

    let is_third_party = |package: &&Value| {
        package["source"].is_string() && package["id"].as_str().is_some_and(|id| needed.contains(id))
    };
    let components: Vec<Value> = packages.iter().filter(is_third_party).map(component).collect();
    Some(json!({
        "bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1,
        "metadata": { "component": { "type": "application", "name": "mesh", "version": version } },
        "components": components,
    }))
}

/// Returns a package and its transitive dependencies, excluding build and dev dependencies.
fn needed<'a>(metadata: &'a Value, id: &'a str) -> Option<BTreeSet<&'a str>> {
    let nodes = metadata["resolve"]["nodes"].as_array()?;
    let mut needed = BTreeSet::new();
    let mut pending = vec![id];
    while let Some(id) = pending.pop() {
        let node = nodes.iter().find(|node| node["id"] == id).filter(|_| needed.insert(id));
        let edges = node.and_then(|node| node["deps"].as_array()).into_iter().flatten();
        let linked = edges.filter(|edge| {
            edge["dep_kinds"].as_array().is_some_and(|kinds| kinds.iter().any(|kind| kind["kind"].is_null()))
        });
        pending.extend(linked.filter_map(|edge| edge["pkg"].as_str()));
    }

    Some(needed)
}

fn component(package: &Value) -> Value {
    let name = package["name"].as_str().unwrap_or_default();
    let version = package["version"].as_str().unwrap_or_default();
    json!({
        "type": "library", "name": name, "version": version, "purl": format!("pkg:cargo/{name}@{version}"),
        "licenses": [{ "expression": package["license"] }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_dev_dependencies() {
        let package = |name: &str, source: Value| json!({ "id": name, "name": name, "version": "1.0.0", "license": "MIT", "source": source });
        let edge = |name: &str, kind: Value| json!({ "pkg": name, "dep_kinds": [{ "kind": kind }] });
        let metadata = json!({
            "packages": [package("mesh", Value::Null), package("net", Value::Null), package("tokio", json!("registry")), package("proptest", json!("registry"))],
            "resolve": { "nodes": [
                { "id": "mesh", "deps": [edge("net", Value::Null), edge("proptest", json!("dev"))] },
                { "id": "net", "deps": [edge("tokio", Value::Null)] },
                { "id": "tokio", "deps": [] }, { "id": "proptest", "deps": [] },
            ] },
        });
        let bill = bill(&metadata, "0.1.0").expect("an SBOM");
        assert_eq!(bill["components"].as_array().map(Vec::len), Some(1));
        assert_eq!(bill["components"][0]["purl"], "pkg:cargo/tokio@1.0.0");
    }
}
