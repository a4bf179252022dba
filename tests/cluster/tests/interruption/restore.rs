//! `mesh restore` over a former member that has a volume.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use cluster::Cluster;
use testkit::interruption::{Scenario, has_file_with, interrupt_at_every_step, replace_with_copy};

use super::{check_sole_voter, cluster_with_object, first_segment, mesh_command};

const VOLUME_FILE: &str = "volumes/pvc-1/rows";

struct Restore {
    cluster: Cluster,
    file: PathBuf,
    /// A copy of the data directory from before the restore.
    original: PathBuf,
    /// The former member's log, and the keys that read it and its backups.
    old_files: Vec<Vec<u8>>,
}

#[test]
fn former_node_and_volumes_are_kept_and_the_node_leads() {
    interrupt_at_every_step(&mut Restore::prepare().unwrap()).unwrap();
}

#[test]
fn running_node_is_not_replaced() {
    let cluster = Cluster::start(1).unwrap();
    let node = &cluster.nodes[0];
    let file = cluster.root().join("cluster.backup");
    node.command("backup").arg("--output").arg(&file).run().unwrap().prints(&[]).unwrap();

    // The node would write the file again after a change of the members.
    node.pause().unwrap();
    fs::remove_file(node.dir.join("member.json")).unwrap();

    let restore = node.command("restore --config /dev/null --advertise 127.0.0.1").arg(&file).run().unwrap();
    restore.fails_with(&["a node is still running"]).unwrap();
    assert!(!node.dir.join("former").exists());
}

impl Restore {
    fn prepare() -> Result<Self> {
        let mut cluster = cluster_with_object(1)?;
        let file = cluster.root().join("cluster.backup");
        let original = cluster.root().join("original");

        // The backup has an older recovery key than the directory.
        let node = &mut cluster.nodes[0];
        node.command("backup key").run()?.prints(&[])?;
        node.command("backup").arg("--output").arg(&file).run()?.prints(&[])?;
        node.command("backup key --new").run()?.prints(&[])?;
        node.kill9()?;

        fs::remove_file(node.dir.join("member.json"))?;
        fs::create_dir_all(node.dir.join(VOLUME_FILE).with_file_name(""))?;
        fs::write(node.dir.join(VOLUME_FILE), "data")?;
        replace_with_copy(&node.dir, &original)?;

        let keys = ["disk.key", "recovery.key"].map(|name| fs::read(node.dir.join(name)));
        let mut old_files = keys.into_iter().collect::<Result<Vec<_>, _>>()?;
        old_files.push(first_segment(node)?);
        Ok(Self { cluster, file, original, old_files })
    }
}

impl Scenario for Restore {
    fn root(&self) -> &Path {
        &self.cluster.nodes[0].dir
    }

    fn reset(&mut self) -> Result<()> {
        replace_with_copy(&self.original, self.root())
    }

    fn command(&self) -> Command {
        let mut command = mesh_command("restore --name n1 --config /dev/null --advertise 127.0.0.1", self.root());
        command.arg(&self.file);
        command
    }

    fn check_always(&mut self) -> Result<()> {
        ensure!(fs::read(self.root().join(VOLUME_FILE))? == b"data", "the volume has changed");
        for (index, content) in self.old_files.iter().enumerate() {
            ensure!(has_file_with(self.root(), content)?, "old file {index} is gone");
        }
        Ok(())
    }

    fn check_finished(&mut self) -> Result<()> {
        check_sole_voter(&mut self.cluster, 0)
    }

    fn already_done(&self) -> Option<&str> {
        Some("that restore is complete")
    }
}
