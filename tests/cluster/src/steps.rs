//! Names and times the steps of a scenario.

use std::time::Instant;

use anyhow::Result;

/// Runs a step and returns its result. The name should be a sentence.
///
/// # Panics
/// Panics if the step fails. Later steps would only wait for their timeouts, and push the cause out of the nodes' logs.
#[track_caller]
pub fn step<T>(name: &str, run: impl FnOnce() -> Result<T>) -> T {
    let start = Instant::now();
    let result = run();
    let seconds = start.elapsed().as_secs_f32();

    match result {
        Ok(value) => {
            println!("  ok    {seconds:5.1} s  {name}");
            value
        }
        Err(error) => panic!("failed after {seconds:.1} s: {name}: {error:#}"),
    }
}
