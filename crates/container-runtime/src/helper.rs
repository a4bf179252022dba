//! Helper processes that outlive Mesh. The binary that uses this crate runs them as subcommands through
//! [`helper_main`].

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use crate::linux::{freezer, user_namespace};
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
        _ => return None,
    };
    Some(result.map_err(Box::from))
}
