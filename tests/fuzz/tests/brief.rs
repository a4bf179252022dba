//! Runs every fuzz target briefly. `FUZZ_SECONDS` sets the time per target and `FUZZ_START` the random seed.

use std::time::Duration;

use fuzz::{TARGETS, run};

/// The default time per target. It catches shallow bugs and keeps the total to a few seconds.
const MOMENT: Duration = Duration::from_millis(300);

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

#[test]
fn no_input_breaks_a_parser() {
    let time = setting("FUZZ_SECONDS").map_or(MOMENT, Duration::from_secs);
    for target in TARGETS {
        let count = run(target, setting("FUZZ_START").unwrap_or_default(), time);
        println!("{:>10} executions  {}", count, target.name);
        assert!(count > 1, "{} ran", target.name);
    }
}
