//! Downloads a file, and checks it against its published checksum.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail, ensure};

use crate::system::output;

/// Returns Go's name for one of Rust's architectures.
pub(super) fn go_architecture(architecture: &str) -> Result<&'static str> {
    match architecture {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => bail!("no download is known for {other}"),
    }
}

/// Saves `url` as `file`, unless its SHA-256 is missing from the list at `checksums_url`.
pub(super) fn verified(url: &str, checksums_url: &str, file: &Path) -> Result<()> {
    let partial = file.with_extension("partial");
    let checksums = output(curl().arg(checksums_url))?;
    output(curl().arg("--output").arg(&partial).arg(url))?;

    let actual = output(Command::new("sha256sum").stdin(fs::File::open(&partial)?))?;
    let actual = actual.split_whitespace().next();
    ensure!(checksums.split_whitespace().any(|word| Some(word) == actual), "{url} has the wrong checksum");

    Ok(fs::rename(&partial, file)?)
}

fn curl() -> Command {
    let mut command = Command::new("curl");
    command.args(["--fail", "--location", "--silent", "--show-error", "--connect-timeout", "30"]);
    command
}
