//! Checks that a seed reproduces the same run in another process, and that another seed does not.

use std::path::Path;

use sim::child;
use sim::plan::Scenario;

#[test]
fn same_seed_produces_same_trace() {
    let run = |seed| child::run(Path::new(env!("CARGO_BIN_EXE_sim")), seed, Scenario::Standard).trace;
    let first = run(1);
    assert!(!first.is_empty(), "the run did not end");
    assert_eq!(first, run(1));
    assert_ne!(first, run(2));
}
