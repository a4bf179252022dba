//! Fuzz targets for every parser that reads untrusted input or possibly corrupt disk data. Each entry of [`TARGETS`] is
//! a function of bytes that must return for any input.
//!
//! [`run`] feeds a target deterministic mutations of its seeds. It is not coverage-guided, but a guided fuzzer can call
//! the same functions. Third-party parsers are not covered: TLS, QUIC and HTTP below our handlers (rustls, quinn,
//! hyper), and gossip messages (chitchat).

mod mutate;
mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

pub use targets::TARGETS;

/// The number of executions between clock checks.
const STRIDE: usize = 16;

/// The number of bytes of a failing input that are printed.
const SHOWN: usize = 4096;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The target's name.
    pub name: &'static str,
    /// Parses the bytes. It may reject them, but must not panic, hang or use unbounded memory.
    pub run: fn(&[u8]),
    /// Returns valid inputs to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// Runs the seeds, then mutations of them for `time`. Returns the number of executions.
///
/// # Panics
/// If the target panics, prints the input and resumes the panic.
pub fn run(target: &Target, start: u64, time: Duration) -> u64 {
    let seeds = (target.seeds)();
    let began = Instant::now();
    let mut count = 0;
    let mut execute = |input: &[u8]| {
        count += 1;
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (target.run)(input))) {
            let shown = &input[..input.len().min(SHOWN)];
            eprintln!("{}: start {start}, execution {count}, {} bytes: {shown:02x?}", target.name, input.len());
            resume_unwind(panic);
        }
    };

    seeds.iter().for_each(|seed| execute(seed));

    let mut mutations = mutate::Mutations::new(start, seeds);
    while began.elapsed() < time {
        (0..STRIDE).for_each(|_| execute(mutations.next()));
    }

    count
}
