//! Finds and reads files, with errors that name them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;

#[derive(Debug, clap::Args)]
pub(crate) struct Workspace {
    /// The workspace root
    #[arg(long = "workspace", env = "COMPARE_WORKSPACE", default_value = ".", hide = true)]
    pub(crate) root: PathBuf,
}

impl Workspace {
    /// Returns the directory with a suite's scripts, inputs and deliberate differences.
    pub(crate) fn data(&self, suite: &str) -> PathBuf {
        self.root.join("tests/compare/data").join(suite)
    }
}

pub(crate) fn read_text(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

pub(crate) fn read_yaml<T: DeserializeOwned>(path: &Path) -> Result<T> {
    serde_saphyr::from_str(&read_text(path)?).with_context(|| format!("cannot parse {}", path.display()))
}
