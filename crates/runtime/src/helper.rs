//! Helper processes that outlive Mesh. The binary that uses this crate runs them as subcommands through
//! [`helper_main`].

use std::{ffi::OsString, path::Path, process::ExitCode};

use crate::{log, pause, users};

/// Runs a helper if the command line names one. Call this first in `main`. The helpers are started by containerd and
/// Mesh, not by users.
#[must_use]
pub fn helper_main() -> Option<ExitCode> {
    let mut words = std::env::args_os();
    let (name, word) = (words.next()?, words.next());
    let argument = words.next().unwrap_or_default();
    match run(&name, word, &argument, words.next())? {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("error: {error}");
            Some(ExitCode::FAILURE)
        }
    }
}

fn run(
    name: &OsString,
    word: Option<OsString>,
    argument: &OsString,
    more: Option<OsString>,
) -> Option<Result<(), String>> {
    if name == pause::NAME {
        return Some(pause::first().map_err(|error| error.to_string()));
    }
    match word?.to_str()? {
        log::WORD => Some(log::logger_main(&argument.to_string_lossy()).map_err(|error| error.to_string())),
        pause::WORD => {
            Some(pause::hold(Path::new(argument), more.as_deref().map(Path::new)).map_err(|error| error.to_string()))
        }
        users::WORD => Some(users::help(Path::new(argument)).map_err(|error| error.to_string())),
        _ => None,
    }
}
