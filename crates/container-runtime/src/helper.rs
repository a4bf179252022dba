//! Helper processes that outlive Mesh. The binary that uses this crate runs them as subcommands through
//! [`helper_main`].

use std::error::Error;
use std::os::fd::RawFd;
use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};

use crate::linux::{freezer, user_namespace, watchdog};
use crate::{log, pause};

/// Runs a helper if the command line names one. Call this first in `main`. The helpers are started by Mesh, not by
/// users.
#[must_use]
pub fn helper_main() -> Option<ExitCode> {
    match run()? {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("error: {error}");
            Some(ExitCode::FAILURE)
        }
    }
}

/// Returns `None` if the command line names no helper.
fn run() -> Option<Result<(), Box<dyn Error>>> {
    let mut args = std::env::args_os();
    // A pod's init process is recognized by its program name instead of a subcommand.
    if args.next()? == pause::NAME {
        return Some(pause::run_init().map_err(Box::from));
    }

    let subcommand = args.next()?;
    if subcommand == freezer::SUBCOMMAND {
        return Some(freezer::run_helper(args).map_err(Box::from));
    }

    let argument = args.next().unwrap_or_default();
    let result = match subcommand.to_str()? {
        log::SUBCOMMAND => log::logger_main(&argument.to_string_lossy()),
        pause::SUBCOMMAND => pause::spawn_init(Path::new(&argument), args.next().as_deref().map(Path::new)),
        user_namespace::SUBCOMMAND => user_namespace::run_helper(Path::new(&argument)),
        watchdog::process::SUBCOMMAND => watchdog::process::run(Path::new(&argument)),
        _ => return None,
    };
    Some(result.map_err(Box::from))
}

/// Closes any descriptor that leaked from the parent, so that this process holds none of its ports or locks.
pub(crate) fn close_inherited() -> io::Result<()> {
    let entries = fs::read_dir("/proc/self/fd")?.flatten();
    // Collect the list first, because reading the directory needs one of the descriptors.
    let open: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();

    for descriptor in open.into_iter().filter(|descriptor| *descriptor > nix::libc::STDERR_FILENO) {
        // One of them was the directory's, and is closed already.
        let _ = nix::unistd::close(descriptor);
    }

    Ok(())
}
