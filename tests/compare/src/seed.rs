//! Derives random generators from a run's seed.

use cluster::SeededRng;

/// Returns the generator for one case, so that a case does not depend on which others run.
pub(crate) fn case_rng(seed: u64, case: &str) -> SeededRng {
    SeededRng::new(case.bytes().fold(seed, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)))
}
