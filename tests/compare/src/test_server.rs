//! A throwaway Mesh API server, from `mesh test`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::process::Process;
use crate::server::Server;

/// A running `mesh test`. The fields are in the order in which they must stop.
pub(crate) struct TestServer {
    _process: Process,
    directory: TempDir,
}

impl TestServer {
    /// Starts the server with this value of `--controllers`, and waits until it is ready.
    pub(crate) fn start(controllers: &str, log: Stdio) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut command = Command::new(cluster::mesh());
        command.args(["test", &format!("--controllers={controllers}")]);
        command.env("TMPDIR", directory.path()).stdout(Stdio::piped()).stderr(log);
        let mut process = Process(command.spawn().context("cannot start `mesh test`")?);

        let output = process.0.stdout.take().context("`mesh test` has no output")?;
        fs::write(directory.path().join("kubeconfig"), std::io::read_to_string(output)?)?;
        Ok(Self { _process: process, directory })
    }

    /// Returns the temporary directory, which has an administrator's `kubeconfig`.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn connect(&self) -> Result<Server> {
        Server::connect(&self.directory().join("kubeconfig")).context("cannot connect to `mesh test`")
    }
}
