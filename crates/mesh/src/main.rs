//! The `mesh` binary. Parses the command line and dispatches to one module per command.

// Its print macros replace the standard ones, which panic if standard output is closed.
#[macro_use]
extern crate cli_common;

mod admin;
mod check;
mod cli;
mod command;
mod config;
mod daemon;
mod guard;
mod host_paths;
mod kernel_settings;
mod legacy;
mod memory;
mod systemd;
mod telemetry;
mod throwaway;

use cli_common::{out, text};

use crate::cli::{Cli, Command};

#[global_allocator]
static ALLOCATOR: malloc_tuning::Allocator = malloc_tuning::Allocator;

fn main() -> std::process::ExitCode {
    // Mesh starts its helper processes from this binary. They skip the command line parser and the log setup below.
    if let Some(code) = container_runtime::helper_main()
        .or_else(import::agent_main)
        .or_else(chaos_checker::agent_main)
        .or_else(guard::guard_main)
        .or_else(systemd::drop_in::update_main)
    {
        return code;
    }

    malloc_tuning::tune_allocator();
    let cli = Cli::from_arguments();

    let is_daemon = matches!(cli.command, Command::Up { .. } | Command::Join { .. } | Command::Dataplane { .. });
    if is_daemon {
        telemetry::start_queue();
    }
    let is_quiet = matches!(cli.command, Command::Test(_) | Command::Check { .. });
    telemetry::install(&cli.log, is_quiet);

    let result = command::run(cli).and_then(|()| out::ensure_written());

    telemetry::flush();
    match result {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            text::print_error(&error);
            systemd::exit_code(&error)
        }
    }
}
