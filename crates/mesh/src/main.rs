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

#[global_allocator]
static ALLOCATOR: malloc_tuning::Allocator = malloc_tuning::Allocator;

fn main() -> std::process::ExitCode {
    if let Some(code) = container_runtime::helper_main()
        .or_else(import::agent_main)
        .or_else(chaos_checker::agent_main)
        .or_else(guard::guard_main)
    {
        return code;
    }
    malloc_tuning::tune_allocator();
    let cli = cli::Cli::from_arguments();
    if matches!(cli.command, cli::Command::Up { .. } | cli::Command::Join { .. } | cli::Command::Dataplane { .. }) {
        telemetry::start_queue();
    }
    telemetry::install(&cli.log, matches!(cli.command, cli::Command::Test(_) | cli::Command::Check { .. }));
    let written =
        || out::failure().map_or(Ok(()), |error| Err(anyhow::anyhow!("failed to write to standard output: {error}")));
    let result = command::run(cli).and_then(|()| written());

    telemetry::flush();
    match result {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", text::printable(&telemetry::chain(&error)));
            systemd::exit_code(&error)
        }
    }
}
