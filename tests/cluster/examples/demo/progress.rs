//! Prints the steps of a long command as a checklist, with the duration of each.

use std::io::{IsTerminal, Write, stdout};
use std::time::Instant;

use anyhow::{Context, Result};

/// Prints a line when a step finishes, and on a terminal also while it runs.
#[derive(Debug)]
pub(crate) struct Progress {
    started: Instant,
}

impl Progress {
    /// Starts the clock.
    pub(crate) fn start() -> Self {
        Self { started: Instant::now() }
    }

    /// Runs a step and appends the text that it returns to its line.
    ///
    /// # Errors
    /// Returns the step's error, with the step's name as context.
    pub(crate) fn step(&self, name: &str, run: impl FnOnce() -> Result<String>) -> Result<()> {
        let began = Instant::now();
        let live = stdout().is_terminal();
        if live {
            print!("  ... {name}");
            // A failed flush only affects the in-progress line.
            let _ = stdout().flush();
        }
        let ended = run();
        let clear = if live { "\r\x1b[2K" } else { "" };
        match ended {
            Ok(detail) => {
                let detail = if detail.is_empty() { detail } else { format!(": {detail}") };
                println!("{clear}  [x] {name}{detail} ({:.1} s)", began.elapsed().as_secs_f32());
                Ok(())
            }
            Err(error) => {
                println!("{clear}  [ ] {name}: FAILED after {:.1} s", began.elapsed().as_secs_f32());
                Err(error).with_context(|| name.to_owned())
            }
        }
    }

    /// Like [`Progress::step`], for a step that prints its own progress.
    ///
    /// # Errors
    /// See [`Progress::step`].
    pub(crate) fn verbose_step(&self, name: &str, run: impl FnOnce() -> Result<String>) -> Result<()> {
        println!("  ... {name}");
        self.step(name, run)
    }

    /// Seconds since the start.
    pub(crate) fn seconds(&self) -> f32 {
        self.started.elapsed().as_secs_f32()
    }
}
