//! `mesh recover` on one of three voters.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use cluster::{Cluster, Launch};
use testkit::interruption::{Scenario, has_file_with, interrupt_at_every_step, replace_with_copy};

use super::{check_sole_voter, cluster_with_object, first_segment, mesh_command};

struct Recover {
    cluster: Cluster,
    /// A copy of the data directory from before the recovery.
    original: PathBuf,
    old_log: Vec<u8>,
}

#[test]
fn old_log_is_kept_and_the_node_leads() {
    interrupt_at_every_step(&mut Recover::prepare().unwrap()).unwrap();
}

#[test]
fn new_authorities_match_the_new_log() {
    let mut recover = Recover::prepare().unwrap();
    fs::remove_file(recover.original.join("cluster.key")).unwrap();

    interrupt_at_every_step(&mut recover).unwrap();
}

impl Recover {
    fn prepare() -> Result<Self> {
        let mut cluster = cluster_with_object(3)?;
        for node in &mut cluster.nodes {
            node.kill9()?;
        }

        let original = cluster.root().join("original");
        replace_with_copy(&cluster.nodes[0].dir, &original)?;
        Ok(Self { old_log: first_segment(&cluster.nodes[0])?, original, cluster })
    }
}

impl Scenario for Recover {
    fn root(&self) -> &Path {
        &self.cluster.nodes[0].dir
    }

    fn reset(&mut self) -> Result<()> {
        replace_with_copy(&self.original, self.root())
    }

    fn command(&self) -> Command {
        mesh_command("recover --yes-lose-data", self.root())
    }

    fn check_always(&mut self) -> Result<()> {
        ensure!(has_file_with(self.root(), &self.old_log)?, "the old log is gone");

        // A node must not run with the files of two histories.
        let node = &self.cluster.nodes[0];
        let has_old_log = first_segment(node).is_ok_and(|segment| segment == self.old_log);
        let has_old_members = fs::read(node.dir.join("member.json"))? == fs::read(self.original.join("member.json"))?;
        if has_old_log != has_old_members {
            node.program(Launch::Up, "").run()?.fails_with(&["run `mesh recover` again"])?;
        }
        Ok(())
    }

    fn check_finished(&mut self) -> Result<()> {
        check_sole_voter(&mut self.cluster, 0)
    }
}
