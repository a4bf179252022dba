//! Provides the Kubernetes client for Python, without changing the machine's Python.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::system;

/// Version 36 returns logs as the text of a Python literal (kubernetes-client/python#2596).
const REQUIREMENT: &str = "kubernetes==35.0.0";

/// Installs the client into `tools/python` if it is missing.
///
/// # Errors
/// Fails if it cannot be downloaded.
pub fn install(tools: &Path) -> Result<()> {
    let dir = tools.join("python");
    if dir.join("kubernetes").is_dir() {
        return Ok(());
    }

    println!("Downloading the Python package {REQUIREMENT} into {}", dir.display());

    // The rename keeps an interrupted download from looking complete.
    let partial = dir.with_extension("partial");
    let mut pip = Command::new("python3");
    pip.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--no-compile",
        "--disable-pip-version-check",
        "--no-warn-conflicts",
        "--target",
    ]);
    system::run(pip.arg(&partial).arg(REQUIREMENT)).with_context(|| format!("cannot download {REQUIREMENT}"))?;

    std::fs::rename(&partial, &dir).with_context(|| format!("cannot create {}", dir.display()))
}
