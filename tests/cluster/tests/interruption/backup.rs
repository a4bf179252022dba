//! `mesh backup` over an earlier backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use cluster::{Cluster, Program, mesh};
use testkit::interruption::{Scenario, interrupt_at_every_step};

use super::mesh_command;

const EARLIER: &[u8] = b"the earlier backup";

struct Backup {
    cluster: Cluster,
    dir: PathBuf,
    /// Whether the file exists, and is replaced with `--force`.
    replaces: bool,
}

#[test]
fn file_is_never_incomplete() {
    let cluster = Cluster::start(1).unwrap();
    let mut backup = Backup { dir: cluster.root().join("output"), cluster, replaces: false };
    interrupt_at_every_step(&mut backup).unwrap();

    backup.replaces = true;
    interrupt_at_every_step(&mut backup).unwrap();
}

impl Backup {
    fn file(&self) -> PathBuf {
        self.dir.join("cluster.backup")
    }

    fn verify(&self) -> Result<()> {
        Program::new(mesh(), "backup verify").arg(self.file()).run()?.prints(&[]).map(drop)
    }
}

impl Scenario for Backup {
    fn root(&self) -> &Path {
        &self.dir
    }

    fn reset(&mut self) -> Result<()> {
        if self.dir.exists() {
            fs::remove_dir_all(&self.dir)?;
        }

        fs::create_dir(&self.dir)?;
        if self.replaces {
            fs::write(self.file(), EARLIER)?;
        }
        Ok(())
    }

    fn command(&self) -> Command {
        let arguments = if self.replaces { "backup --force" } else { "backup" };
        let mut command = mesh_command(arguments, &self.cluster.nodes[0].dir);
        command.arg("--output").arg(self.file());
        command
    }

    fn check_always(&mut self) -> Result<()> {
        let is_unchanged = if self.replaces { fs::read(self.file())? == EARLIER } else { !self.file().exists() };
        if is_unchanged { Ok(()) } else { self.verify() }
    }

    fn check_finished(&mut self) -> Result<()> {
        // A partial file would hold Secrets too.
        ensure!(fs::read_dir(&self.dir)?.count() == 1, "a temporary file is left");
        self.verify()
    }

    fn already_done(&self) -> Option<&str> {
        Some("cluster.backup exists")
    }
}
