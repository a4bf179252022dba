//! Runs many small checks against one expensive cluster.

use std::time::Instant;

use anyhow::Result;

/// Runs named steps, continues after failures, and reports them all at the end.
#[derive(Debug, Default)]
pub struct Steps {
    failed: Vec<String>,
}

impl Steps {
    /// Creates an empty run.
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs a step and returns whether it succeeded. The name should be a sentence.
    pub fn step(&mut self, name: &str, run: impl FnOnce() -> Result<()>) -> bool {
        let start = Instant::now();
        let result = run();
        let seconds = start.elapsed().as_secs_f32();
        match &result {
            Ok(()) => println!("  ok    {seconds:5.1} s  {name}"),
            Err(error) => {
                println!("  FAIL  {seconds:5.1} s  {name}: {error:#}");
                self.failed.push(format!("{name}: {error:#}"));
            }
        }
        result.is_ok()
    }

    /// Adds the failures of another run.
    pub fn extend(&mut self, mut other: Self) {
        self.failed.append(&mut other.failed);
    }

    /// Finishes the test.
    ///
    /// # Panics
    /// Panics with the list of failures if any step failed.
    pub fn end(self) {
        assert!(self.failed.is_empty(), "{} steps failed:\n- {}", self.failed.len(), self.failed.join("\n- "));
    }
}
