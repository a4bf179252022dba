//! Works around a race in rustic 0.13.
//!
//! After walking the trees, rustic takes its index back from worker threads that it never joins. It waits 100 ms for
//! them to exit, and panics if a busy machine has not run them by then. A caller cannot wait for those threads.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The start of that panic's message.
const MESSAGE: &str = "index still in use";

const ATTEMPTS_MAX: usize = 4;

/// Runs a step that only reads the repository, and repeats it if it lost that race. Any other panic continues.
pub(super) fn guard<T>(step: impl Fn() -> T) -> T {
    for _ in 1..ATTEMPTS_MAX {
        match catch_unwind(AssertUnwindSafe(&step)) {
            Ok(result) => return result,
            Err(panic) if panic.downcast_ref::<String>().is_some_and(|text| text.starts_with(MESSAGE)) => {}
            Err(panic) => resume_unwind(panic),
        }
    }

    step()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn only_that_panic_is_repeated() {
        for (message, succeeds) in [(MESSAGE, true), ("damaged", false)] {
            let has_run = AtomicBool::new(false);
            let step = || assert!(has_run.swap(true, Ordering::Relaxed), "{message}: details");

            assert_eq!(catch_unwind(|| guard(step)).is_ok(), succeeds);
        }
    }
}
