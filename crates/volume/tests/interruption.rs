//! Kills the steps that replace or delete a volume's directory, and fills the disk, at each system call that they
//! persist. Each step is then repeated, as the leader would do.
//!
//! The model test interrupts whole tasks. Here each test starts a copy of itself, which runs one step under strace.

#![cfg(test)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io, thread};

use anyhow::{Result, ensure};
use testkit::interruption::{Scenario, has_file_with, interrupt_at_every_step};
use volume::disk::Disk;
use volume::erase::{Data, erase};
use volume_core::deletion::Order;
use volume_core::survey::Kind;
use volume_data::job::Job;
use volume_data::volume_dir::VolumeDir;

/// Names the data directory in the copy of a test.
const DATA_DIR: &str = "INTERRUPTED_DATA_DIR";

const OPERATION: u64 = 7;
const GENERATION: u64 = 9;

/// The files of each copy. All have the copy's name as their content.
const FILES: [&str; 2] = ["index", "rows"];

const OLD: &str = "old";
const NEW: &str = "new";

struct Case {
    /// Changes a disk whose volume is the copy [`OLD`].
    prepare: fn(&Disk) -> io::Result<()>,
    step: fn(&Disk) -> io::Result<()>,
    /// The copies that an operator can find, complete, at any moment.
    preserved: &'static [&'static str],
    is_finished: fn(&Disk) -> bool,
}

struct Run {
    case: Case,
    disk: Disk,
}

#[test]
fn move_or_restore_installs_its_copy() {
    run(Case {
        prepare: receive,
        step: |disk| volume(disk).install(OPERATION, GENERATION).map(drop),
        preserved: &[OLD, NEW],
        is_finished: has_installed,
    });
}

#[test]
fn failover_promotes_the_replica() {
    run(Case {
        prepare: |disk| write_copy(&volume(disk).replica().tree(), NEW),
        step: |disk| {
            volume(disk).take_replica(OPERATION)?;
            volume(disk).install(OPERATION, GENERATION).map(drop)
        },
        preserved: &[OLD, NEW],
        is_finished: |disk| has_installed(disk) && !volume(disk).replica().0.exists(),
    });
}

#[test]
fn adoption_takes_a_directory() {
    run(Case {
        prepare: |disk| write_copy(&disk.0.join("volumes/other"), NEW),
        step: |disk| {
            let source = Some(disk.0.join("volumes/other")).filter(|path| path.exists());
            volume(disk).adopt(OPERATION, GENERATION, source.as_deref()).map(drop)
        },
        preserved: &[OLD, NEW],
        is_finished: has_installed,
    });
}

#[test]
fn dump_is_added_beside_the_files() {
    run(Case {
        prepare: receive,
        step: |disk| volume(disk).install_beside(OPERATION, GENERATION, "dump", false, &Job::default()),
        preserved: &[OLD],
        is_finished: |disk| is_copy(&volume(disk).live(), OLD) && is_copy(&volume(disk).live().join("dump"), NEW),
    });
}

#[test]
fn move_detaches_the_volume() {
    run(Case {
        prepare: |_| Ok(()),
        step: |disk| volume(disk).detach(OPERATION),
        preserved: &[OLD],
        is_finished: |disk| !volume(disk).live().exists(),
    });
}

#[test]
fn cancelled_move_reattaches_the_volume() {
    run(Case {
        prepare: |disk| volume(disk).detach(OPERATION),
        step: |disk| volume(disk).reattach(OPERATION).map(drop),
        preserved: &[OLD],
        is_finished: |disk| is_copy(&volume(disk).live(), OLD),
    });
}

#[test]
fn moved_copy_is_never_offered_in_part() {
    run(Case {
        prepare: |disk| volume(disk).detach(OPERATION),
        step: |disk| erase(Data::MovedCopy(&volume(disk), OPERATION), &Order::DeleteClaim.into()),
        preserved: &[],
        is_finished: |disk| !has_file_with(&disk.0, OLD.as_bytes()).unwrap(),
    });
}

#[test]
fn removed_replica_is_never_offered_in_part() {
    run(Case {
        prepare: |disk| write_copy(&volume(disk).replica().tree(), NEW),
        step: |disk| erase(Data::Replica(&volume(disk)), &Order::DeleteClaim.into()),
        preserved: &[OLD],
        is_finished: |disk| !has_file_with(&disk.0, NEW.as_bytes()).unwrap(),
    });
}

#[test]
fn former_node_sets_its_copies_aside() {
    run(Case {
        prepare: receive,
        step: |disk| volume(disk).retire(OPERATION).map(drop),
        preserved: &[OLD, NEW],
        is_finished: |disk| disk.survey().unwrap().items.iter().all(|item| item.kind == Kind::SetAside),
    });
}

#[test]
fn former_node_keeps_only_the_claim_of_a_copy_that_is_set_aside() {
    run(Case {
        prepare: |disk| volume(disk).retire(OPERATION).map(drop),
        step: |disk| volume(disk).remove_markers(),
        preserved: &[OLD],
        is_finished: |disk| volume(disk).claim().is_some() && volume(disk).work().read_dir().unwrap().count() == 1,
    });
}

#[test]
fn former_node_without_a_copy_keeps_nothing() {
    run(Case {
        prepare: |disk| volume(disk).retire(OPERATION)?.iter().try_for_each(fs::remove_dir_all),
        step: |disk| volume(disk).remove_markers(),
        preserved: &[],
        is_finished: |disk| !volume(disk).work().exists(),
    });
}

#[test]
fn deleted_volume_goes_to_the_trash() {
    run(Case {
        prepare: |_| Ok(()),
        step: |disk| disk.trash().put(&volume(disk), Duration::from_secs(3600)),
        // A disk that has no room for the trash erases the volume at once.
        preserved: &[],
        is_finished: |disk| !volume(disk).live().exists() && !volume(disk).work().exists(),
    });
}

fn run(case: Case) {
    if let Some(path) = env::var_os(DATA_DIR) {
        return (case.step)(&Disk(path.into())).unwrap_or_else(|error| panic!("{error}"));
    }

    let dir = tempfile::tempdir().unwrap();
    interrupt_at_every_step(&mut Run { case, disk: Disk(dir.path().join("data")) }).unwrap();
}

impl Scenario for Run {
    fn root(&self) -> &Path {
        &self.disk.0
    }

    fn reset(&mut self) -> Result<()> {
        volume_data::remove::remove(self.root())?;

        let volume = volume(&self.disk);
        write_copy(&volume.live(), OLD)?;
        volume.mark(1)?;
        volume.note_claim("shop/data")?;
        Ok((self.case.prepare)(&self.disk)?)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env::current_exe().unwrap());
        // A test's thread has the name of the test.
        command.args(["--exact", "--nocapture", thread::current().name().unwrap()]).env(DATA_DIR, self.root());
        command
    }

    fn check_always(&mut self) -> Result<()> {
        let items = self.disk.survey()?.items;
        let paths: Vec<PathBuf> = items.iter().map(|item| self.root().join(&item.path)).collect();

        for name in self.case.preserved {
            ensure!(paths.iter().any(|path| is_copy(path, name)), "the {name} copy is not among {paths:?}");
        }
        for path in &paths {
            ensure!(is_copy(path, OLD) || is_copy(path, NEW), "{} is offered, but incomplete", path.display());
        }
        Ok(())
    }

    fn check_finished(&mut self) -> Result<()> {
        ensure!((self.case.is_finished)(&self.disk), "it has not finished: {:?}", self.disk.survey()?);
        Ok(())
    }
}

fn volume(disk: &Disk) -> VolumeDir {
    disk.volume("v").unwrap()
}

fn receive(disk: &Disk) -> io::Result<()> {
    write_copy(&volume(disk).incoming(OPERATION, false)?, NEW)?;
    volume(disk).mark_complete(OPERATION)
}

fn has_installed(disk: &Disk) -> bool {
    let volume = volume(disk);
    is_copy(&volume.live(), NEW)
        && volume.generation().unwrap() == Some(GENERATION)
        && volume.is_finished(OPERATION).unwrap()
}

fn write_copy(dir: &Path, name: &str) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    FILES.iter().try_for_each(|file| fs::write(dir.join(file), name))
}

fn is_copy(dir: &Path, name: &str) -> bool {
    FILES.iter().all(|file| fs::read_to_string(dir.join(file)).is_ok_and(|content| content == name))
}
