//! Standard output that does not panic.
//!
//! A closed pipe (`mesh status | head -1`) stops neither a command nor a node. Any other write error is reported at
//! exit with a failure status, so that a kubeconfig truncated by a full disk does not look like success.

use std::fmt::Arguments;
use std::io::{ErrorKind, Write, stdout};
use std::sync::OnceLock;

/// The first write error.
static FAILURE: OnceLock<std::io::Error> = OnceLock::new();

/// Like `std::println!`, but records a write error instead of panicking.
#[macro_export]
macro_rules! println {
    () => { $crate::out::write(format_args!("\n")) };
    ($($arguments:tt)*) => {{
        $crate::out::write(format_args!($($arguments)*));
        $crate::out::write(format_args!("\n"));
    }};
}

/// Like `std::print!`, but records a write error instead of panicking.
#[macro_export]
macro_rules! print {
    ($($arguments:tt)*) => { $crate::out::write(format_args!($($arguments)*)) };
}

/// Writes and flushes, so that an error is detected immediately.
pub fn write(text: Arguments<'_>) {
    let mut out = stdout().lock();
    if let Err(error) = out.write_fmt(text).and_then(|()| out.flush()) {
        // Keep only the first error, which causes the later ones.
        let _ = FAILURE.set(error);
    }
}

/// Returns whether output is being lost. A command that prints until it is interrupted must then stop.
pub fn is_broken() -> bool {
    FAILURE.get().is_some()
}

/// Fails if a write has failed, unless that was because of a closed pipe.
pub fn ensure_written() -> anyhow::Result<()> {
    match FAILURE.get().filter(|error| error.kind() != ErrorKind::BrokenPipe) {
        Some(error) => anyhow::bail!("failed to write to standard output: {error}"),
        None => Ok(()),
    }
}
