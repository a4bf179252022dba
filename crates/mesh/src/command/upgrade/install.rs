//! Installs the new release on one node.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use container_runtime::pushed::Digest;
use membership::upgrade::MemberState;

/// Replaces the installed binary with standard input, and restarts the service. Containers keep running.
///
/// A broken connection looks like the end of the input, so only the checksum shows that the copy is whole. Each run has
/// its own temporary file, because the session of an interrupted run may still be writing to another.
const SCRIPT: &str = include_str!("install.sh");

/// Stands for the binary's checksum in [`SCRIPT`].
const CHECKSUM: &str = "@SHA256@";

/// A release, and the way to install it.
pub(super) struct Installer {
    pub(super) release: String,
    method: Method,
}

enum Method {
    /// The operator's shell command.
    Run(String),
    Copy {
        binary: PathBuf,
        script: String,
        ssh_user: String,
    },
}

impl Installer {
    /// Installs this binary's release with the operator's command.
    pub(super) fn running(line: &str) -> Self {
        Self { release: env!("CARGO_PKG_VERSION").to_owned(), method: Method::Run(line.to_owned()) }
    }

    /// Copies a binary. Fails if it does not run here.
    pub(super) fn copying(binary: &Path, ssh_user: &str) -> Result<Self> {
        let binary = std::path::absolute(binary)?;
        let path = binary.display().to_string();
        let script = script_for(&std::fs::read(&binary).context(path.clone())?);

        let output = Command::new(&binary).arg("--version").output().context(path.clone())?;
        let version = String::from_utf8_lossy(&output.stdout);
        let release = version.trim().strip_prefix("mesh ").filter(|_| output.status.success());
        let release = release.with_context(|| format!("{path} is not a working mesh binary"))?.to_owned();

        Ok(Self { release, method: Method::Copy { binary, script, ssh_user: ssh_user.to_owned() } })
    }

    /// Installs the release and restarts the node. Uses SSH for a copy, unless the node `is_local`.
    pub(super) fn install(&self, node: &MemberState, is_local: bool) -> Result<()> {
        let (mut command, input) = match &self.method {
            Method::Run(line) => (shell(line), Stdio::null()),
            Method::Copy { binary, script, ssh_user } => {
                let command = if is_local { shell(script) } else { ssh(ssh_user, &node.address, script) };
                (command, File::open(binary).with_context(|| binary.display().to_string())?.into())
            }
        };

        let status = command.env("NODE", &node.name).env("ADDRESS", &node.address).stdin(input).status();
        let status = status.with_context(|| format!("cannot run {}", command.get_program().display()))?;
        ensure!(status.success(), "the install command failed: {status}");
        Ok(())
    }
}

fn script_for(binary: &[u8]) -> String {
    SCRIPT.replace(CHECKSUM, Digest::of(binary).hex())
}

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

fn ssh(user: &str, address: &str, script: &str) -> Command {
    let mut command = Command::new("ssh");
    command.arg(format!("{user}@{address}")).arg(script);
    command
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_a_whole_binary_that_runs_is_installed() {
        let good = b"#!/bin/sh\nexit 0\n".as_slice();
        let failing = b"#!/bin/sh\nexit 1\n".as_slice();
        // The binary, the bytes that arrive, and the error.
        let cases = [
            (good, good, ""),
            (good, &good[..10], "incomplete"),
            (good, &good[..0], "incomplete"),
            (failing, failing, "does not run"),
        ];

        for (binary, received, error) in cases {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().join(name);
            symlink("/bin/false", path("mesh")).unwrap();
            symlink("/bin/echo", path("systemctl")).unwrap();
            fs::write(path("input"), received).unwrap();

            let mut command = shell(&script_for(binary));
            command.env("PATH", format!("{}:/usr/bin:/bin", dir.path().display()));
            let output = command.stdin(File::open(path("input")).unwrap()).output().unwrap();

            let is_installed = error.is_empty();
            assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
            assert_eq!(output.status.success(), is_installed, "{output:?}");
            assert_eq!(output.stdout == b"restart mesh\n", is_installed, "{output:?}");
            assert_eq!(path("mesh").is_symlink(), !is_installed);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3, "a temporary file is left");
        }
    }
}
