//! `mesh uninstall` on a stopped node that has a volume.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use cluster::Cluster;
use testkit::interruption::{Scenario, interrupt_at_every_step, replace_with_copy};

use super::mesh_command;

const VOLUME_FILE: &str = "volumes/pvc-1/orders";

struct Uninstall {
    cluster: Cluster,
    /// A copy of the data directory from before the command.
    original: PathBuf,
    /// The content of the marker beside the directory.
    marker: Vec<u8>,
}

#[test]
fn state_is_removed_and_the_volume_is_kept() {
    let mut cluster = Cluster::start(1).unwrap();
    cluster.nodes[0].kill9().unwrap();

    let dir = &cluster.nodes[0].dir;
    fs::create_dir_all(dir.join("volumes/pvc-1")).unwrap();
    fs::write(dir.join(VOLUME_FILE), "tea").unwrap();

    let original = cluster.root().join("original");
    replace_with_copy(dir, &original).unwrap();
    let marker = fs::read(dir.with_extension("node")).unwrap();

    interrupt_at_every_step(&mut Uninstall { cluster, original, marker }).unwrap();
}

impl Scenario for Uninstall {
    fn root(&self) -> &Path {
        &self.cluster.nodes[0].dir
    }

    fn reset(&mut self) -> Result<()> {
        fs::write(self.root().with_extension("node"), &self.marker)?;
        replace_with_copy(&self.original, self.root())
    }

    fn command(&self) -> Command {
        mesh_command("uninstall --yes", self.root())
    }

    fn check_always(&mut self) -> Result<()> {
        ensure!(fs::read(self.root().join(VOLUME_FILE))? == b"tea", "the volume has changed");
        Ok(())
    }

    fn check_finished(&mut self) -> Result<()> {
        ensure!(!self.root().with_extension("node").exists(), "the marker is left");

        for entry in fs::read_dir(self.root())? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            ensure!(
                ["begun", "volumes"].contains(&name.as_str()) || name.starts_with("recovery.key"),
                "{name} is left"
            );
        }
        Ok(())
    }
}
