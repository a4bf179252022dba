//! A node's own disk: an ext4 file system on a loop device.
//!
//! The image file holds exactly what the file system has written to the device. Unsynced writes exist only in the page
//! cache above it, so a copy of the image is what a power cut would leave.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use host_fs::cleanup::mounts;
use nix::sys::stat::{major, minor};

/// The image is sparse, so it uses only the space that the node has written.
const DISK_BYTES: u64 = 32 << 30;

/// How often the image is copied before giving up. Writeback ends soon after the node's processes stop.
const COPIES_MAX: usize = 20;

/// The position of the number of requests in flight, in a block device's `stat` file.
const IN_FLIGHT_FIELD: usize = 8;

pub(super) struct Disk {
    pub(super) image: PathBuf,
    pub(super) mount_point: PathBuf,
}

impl Disk {
    /// Creates and mounts the disk, unless that is already done.
    pub(super) fn mount(&self) -> Result<()> {
        if self.is_mounted()? {
            return Ok(());
        }

        if !self.image.exists() {
            // The image will hold the node's keys.
            let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(self.next_image())?;
            file.set_len(DISK_BYTES)?;
            run(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_journal_init"]).arg(self.next_image()))?;
            // Only a complete file system gets the final name.
            fs::rename(self.next_image(), &self.image)?;
        }

        fs::create_dir_all(&self.mount_point)?;
        run(Command::new("mount").args(["-o", "loop,noinit_itable"]).arg(&self.image).arg(&self.mount_point))
    }

    fn is_mounted(&self) -> Result<bool> {
        Ok(mounts::below(&self.mount_point)?.contains(&self.mount_point))
    }

    /// Blocks every write until [`Self::thaw`].
    pub(super) fn freeze(&self) -> Result<()> {
        // On a plain directory, the command would freeze the host's file system.
        ensure!(self.is_mounted()?, "{} is not mounted", self.mount_point.display());
        self.thaw()?;

        // The marker comes first, so that an interrupted command never leaves a frozen disk without one.
        fs::write(self.frozen_marker(), "")?;
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.mount_point))
    }

    /// Does nothing unless [`Self::freeze`] was called.
    pub(super) fn thaw(&self) -> Result<()> {
        if !self.frozen_marker().exists() {
            return Ok(());
        }

        if self.is_mounted()? {
            // The command fails if the disk is not frozen. It has no exit code if Ctrl-C killed it.
            let output = Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount_point).output();
            ensure!(output.context("cannot run fsfreeze")?.status.code().is_some(), "fsfreeze was interrupted");
        }
        Ok(fs::remove_file(self.frozen_marker())?)
    }

    fn frozen_marker(&self) -> PathBuf {
        self.image.with_extension("frozen")
    }

    /// Copies what has reached the disk. The node's processes must be stopped.
    pub(super) fn capture(&self) -> Result<()> {
        self.mount()?;
        let device = fs::metadata(&self.mount_point)?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let io_counters = || fs::read_to_string(&path).with_context(|| path.clone());

        // A copy that overlaps a write could hold a state that the disk never had.
        for _ in 0..COPIES_MAX {
            let before = io_counters()?;
            run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(self.next_image()))?;

            let was_idle = before.split_whitespace().nth(IN_FLIGHT_FIELD) == Some("0");
            if was_idle && io_counters()? == before {
                return Ok(());
            }
        }

        bail!("a process outside the node keeps using {}: stop it and try again", self.mount_point.display())
    }

    /// Replaces the disk with the copy from [`Self::capture`]. Mounting it replays the journal, as a boot would.
    pub(super) fn revert_to_capture(&self) -> Result<()> {
        mounts::unmount_below(&self.mount_point)?;
        fs::rename(self.next_image(), &self.image)?;
        self.mount()
    }

    /// Unmounts what the node has mounted on the disk.
    pub(super) fn unmount_nested(&self) -> Result<()> {
        let all = mounts::below(&self.mount_point)?;
        all.iter().rev().filter(|path| **path != self.mount_point).try_for_each(|path| Ok(mounts::unmount(path)?))
    }

    fn next_image(&self) -> PathBuf {
        self.image.with_extension("next")
    }
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
