//! Finds the installed kubectl versions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result};

use crate::program::Program;

/// The oldest supported minor version, as stated in the README.
const OLDEST: u32 = 27;

/// A kubectl binary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The minor version: 27 is Kubernetes 1.27.
    pub minor: u32,
    /// The path of the binary.
    pub path: PathBuf,
}

/// Returns the oldest and newest kubectl on this machine, or the only one.
///
/// # Panics
/// Panics if there is none. `cargo xtask test` provides one.
pub fn clients() -> &'static [Client] {
    static CLIENTS: OnceLock<Vec<Client>> = OnceLock::new();
    CLIENTS.get_or_init(|| {
        let mut all = search(&dirs());
        let newest = all.pop_last().expect("a kubectl is on the PATH or in target/tools; run `cargo xtask test`");
        let oldest_and_newest = all.pop_first().into_iter().chain([newest]);
        oldest_and_newest.map(|(minor, path)| Client { minor, path }).collect()
    })
}

/// Returns the directories to search: `PATH`, the targets of kubectl symlinks in it, and where `cargo xtask test`
/// unpacks one.
fn dirs() -> Vec<PathBuf> {
    let mut dirs: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    let real = |dir: &PathBuf| Some(dir.join("kubectl").canonicalize().ok()?.parent()?.to_owned());
    let linked: Vec<_> = dirs.iter().filter_map(real).collect();
    dirs.extend(linked);
    dirs.push(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/usr/bin"));
    dirs
}

/// Finds binaries by minor version. `kubectl.1.NN` is identified by name, and plain `kubectl` by its version output.
fn search(dirs: &[PathBuf]) -> BTreeMap<u32, PathBuf> {
    let mut found = BTreeMap::new();
    for entry in dirs.iter().filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let minor = match name.strip_prefix("kubectl.1.") {
            Some(minor) => minor.parse().ok(),
            None if name == "kubectl" => version(&entry.path()).ok(),
            None => None,
        };
        if let Some(minor) = minor.filter(|minor| *minor >= OLDEST) {
            found.entry(minor).or_insert_with(|| entry.path());
        }
    }
    found
}

fn version(path: &Path) -> Result<u32> {
    let output = Program::new(path, "version --client -o json").run()?.prints(&[])?;
    let output: serde_json::Value = serde_json::from_str(&output)?;
    let minor = output["clientVersion"]["minor"].as_str().context("no minor version")?;
    Ok(minor.trim_end_matches('+').parse()?)
}
