//! Parses `cargo metadata` for this workspace.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use testkit::build::cargo;
use testkit::system;

/// The workspace, its packages and how they depend on each other, as resolved in `Cargo.lock`.
#[derive(Debug)]
pub(crate) struct Workspace {
    /// The directory of the root `Cargo.toml`.
    pub root: PathBuf,
    /// All packages by ID, including external ones.
    pub packages: BTreeMap<String, Package>,
    /// The IDs of the workspace members.
    pub members: Vec<String>,
    /// Resolved dependencies by package id.
    pub nodes: BTreeMap<String, Node>,
}

/// One package.
#[derive(Debug, Deserialize)]
pub(crate) struct Package {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its `Cargo.toml`.
    pub manifest_path: PathBuf,
}

/// A package's resolved dependencies and features.
#[derive(Debug, Deserialize)]
pub(crate) struct Node {
    /// The package's id.
    pub id: String,
    /// Its dependencies.
    pub deps: Vec<Dependency>,
    /// Its enabled features.
    pub features: Vec<String>,
}

/// A dependency edge.
#[derive(Debug, Deserialize)]
pub(crate) struct Dependency {
    /// The name by which code refers to the dependency.
    pub name: String,
    /// The dependency's package ID.
    pub pkg: String,
    /// The dependency kinds.
    pub dep_kinds: Vec<DependencyKind>,
}

/// A dependency kind: normal (`None`), `dev` or `build`.
#[derive(Debug, Deserialize)]
pub(crate) struct DependencyKind {
    /// `None` for a normal dependency.
    pub kind: Option<String>,
    /// The platforms that it is limited to, as a `cfg` expression.
    pub target: Option<String>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_members: Vec<String>,
    workspace_root: PathBuf,
    resolve: Resolve,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

/// Returns the directory of the root `Cargo.toml`. Unlike [`Workspace::load`], this downloads nothing.
///
/// # Errors
/// Fails outside the workspace.
pub(crate) fn root() -> Result<PathBuf> {
    let manifest = system::output(&mut cargo(&["locate-project", "--workspace", "--message-format", "plain"]))?;
    Path::new(manifest.trim_end()).parent().map(PathBuf::from).context("the manifest has no parent directory")
}

impl Workspace {
    /// Runs `cargo metadata`, which downloads missing sources.
    ///
    /// # Errors
    /// Fails if cargo fails. Its message goes to standard error.
    pub(crate) fn load() -> Result<Self> {
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.args(["metadata", "--format-version", "1", "--locked"]);

        let output = command.stderr(std::process::Stdio::inherit()).output().context("cannot run cargo metadata")?;
        ensure!(output.status.success(), "cargo metadata failed ({})", output.status);

        Self::from_metadata(&output.stdout)
    }

    /// Parses the output of `cargo metadata`.
    ///
    /// # Errors
    /// Fails if it has an unexpected format.
    pub(crate) fn from_metadata(json: &[u8]) -> Result<Self> {
        let metadata: Metadata = serde_json::from_slice(json).context("cannot parse the output of cargo metadata")?;
        Ok(Self {
            root: metadata.workspace_root,
            packages: metadata.packages.into_iter().map(|package| (package.id.clone(), package)).collect(),
            members: metadata.workspace_members,
            nodes: metadata.resolve.nodes.into_iter().map(|node| (node.id.clone(), node)).collect(),
        })
    }

    /// Returns the source directory of the package `name`.
    ///
    /// # Errors
    /// Fails if the package is not in the resolved graph.
    pub(crate) fn source_of(&self, name: &str) -> Result<PathBuf> {
        let package = self.packages.values().find(|package| package.name == name);
        let manifest = package.with_context(|| format!("{name} is not among the dependencies"))?.manifest_path.clone();
        manifest.parent().map(PathBuf::from).context("the manifest has no parent directory")
    }
}
