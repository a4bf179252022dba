//! The container helpers as a standalone binary for this crate's tests. In production they run as `mesh logger` and
//! `mesh pause`.

use std::process::ExitCode;

fn main() -> ExitCode {
    container_runtime::helper_main().unwrap_or_else(|| {
        eprintln!("usage: container-helper logger CONFIG, or container-helper pause DIR");
        ExitCode::FAILURE
    })
}
