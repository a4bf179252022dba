//! Helper processes that outlive Mesh. The binary that uses this crate runs them as subcommands through
//! [`helper_main`].

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use crate::linux::{freezer, user_namespace};
use crate::{log, pause};

/// Runs a helper if the command line names one. Call this first in `main`. The helpers are started by Mesh, not by
/// users.
#[must_use]
pub fn helper_main() -> Option<ExitCode> {
    let mut args = std::env::args_os();
    let (name, subcommand) = (args.next()?, args.next());
    let argument = args.next().unwrap_or_default();
    match run(&name, subcommand, &argument, args.next())? {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("error: {error}");
            Some(ExitCode::FAILURE)
        }
    }
}

fn run(
    name: &OsString,
    subcommand: Option<OsString>,
    argument: &OsString,
    more: Option<OsString>,
) -> Option<Result<(), String>> {
    if name == pause::NAME {
        return Some(pause::run_init().map_err(|error| error.to_string()));
    }
    match subcommand?.to_str()? {
        log::SUBCOMMAND => Some(log::logger_main(&argument.to_string_lossy()).map_err(|error| error.to_string())),
        pause::SUBCOMMAND => Some(
            pause::spawn_init(Path::new(argument), more.as_deref().map(Path::new)).map_err(|error| error.to_string()),
        ),
        user_namespace::SUBCOMMAND => {
            Some(user_namespace::run_helper(Path::new(argument)).map_err(|error| error.to_string()))
        }
        freezer::SUBCOMMAND => Some(freezer::run_helper(std::env::args_os().skip(2))),
        _ => None,
    }
}
