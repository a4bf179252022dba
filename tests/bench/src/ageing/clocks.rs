//! Moves the wall clock and the monotonic clocks of a node together, so that it sees time pass and no step.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use cluster::mesh;
use tempfile::TempDir;

use crate::output_of;

/// Runs `mesh` with the library that is next to it.
const LAUNCHER: &str = r#"#!/bin/sh
dir=$(dirname "$0")
export LD_PRELOAD="$dir/clocks.so" AGEING_OFFSETS="$dir/offsets"
exec "$(readlink "$dir/mesh")" "$@"
"#;

/// The clocks of the processes that [`Clocks::launcher`] starts, and of their descendants except Go programs.
pub(super) struct Clocks {
    dir: TempDir,
    offsets: File,
    /// How far in the past the wall clock has started.
    start: Duration,
    advanced: Duration,
}

impl Clocks {
    /// Starts the wall clock in the past. Clients have the real time, and would reject certificates from the future.
    pub(super) fn starting_ago(start: Duration) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let path = |name: &str| dir.path().join(name);

        fs::write(path("clocks.c"), include_str!("clocks.c"))?;
        let flags = ["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o", "clocks.so", "clocks.c", "-ldl"];
        output_of(Command::new("cc").args(flags).current_dir(&dir))?;

        std::os::unix::fs::symlink(mesh().canonicalize()?, path("mesh"))?;
        fs::write(path("launcher"), LAUNCHER)?;
        fs::set_permissions(path("launcher"), Permissions::from_mode(0o755))?;

        let mut clocks = Self { offsets: File::create(path("offsets"))?, dir, start, advanced: Duration::ZERO };
        clocks.advance(Duration::ZERO)?;
        Ok(clocks)
    }

    /// Returns a program that behaves like `mesh`.
    pub(super) fn launcher(&self) -> PathBuf {
        self.dir.path().join("launcher")
    }

    pub(super) fn advance(&mut self, time: Duration) -> Result<()> {
        self.advanced += time;

        let monotonic = self.advanced.as_secs().cast_signed();
        let wall = monotonic - self.start.as_secs().cast_signed();
        Ok(self.offsets.write_all_at(&[wall.to_ne_bytes(), monotonic.to_ne_bytes()].concat(), 0)?)
    }
}
