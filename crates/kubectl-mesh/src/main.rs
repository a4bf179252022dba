//! `kubectl mesh`: the cluster commands of `mesh`, for any machine that has a kubeconfig.

use std::process::ExitCode;

use anyhow::Result;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use kubectl_mesh::args::ClusterArgs;
use kubectl_mesh::command::backup::{self, BackupCommand, SaveArgs};
use kubectl_mesh::command::check;
use kubectl_mesh::target::Target;

/// The subcommands that work only with the node on this machine.
const NODE_COMMANDS: [&str; 1] = ["unfence"];

/// What `mesh backup` and `mesh check` accept, and the plugin does not.
const MESH_ARGUMENTS: [&str; 3] = ["verify", "--pre", "--manifests"];

/// Manage a Mesh cluster from any machine that has its kubeconfig. To run or remove a node, use `mesh` on that node.
#[derive(Debug, Parser)]
#[command(name = "kubectl-mesh", bin_name = "kubectl mesh", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Cluster(kubectl_mesh::Command),
    /// Run health checks on the node that serves the request, and suggest fixes. Exits with 1 if a check fails
    Check(ClusterArgs),
    /// Back up the running cluster's state to a file. The file contains Secrets and keys unencrypted
    #[command(args_conflicts_with_subcommands = true)]
    Backup {
        #[command(subcommand)]
        command: Option<BackupCommand>,
        #[command(flatten)]
        save: SaveArgs,
    },
}

fn main() -> ExitCode {
    let matches = command_line().try_get_matches().unwrap_or_else(|error| refer_to_mesh(error).exit());
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    match run(cli.command).and_then(|()| cli_common::out::ensure_written()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            cli_common::text::print_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        match command {
            Command::Cluster(command) => command.run().await,
            Command::Check(args) => check::run(&Target::select(&args.at).await?, args.output).await,
            Command::Backup { command: Some(command), .. } => backup::run(command).await,
            Command::Backup { command: None, save } => backup::save(save).await,
        }
    })
}

fn command_line() -> clap::Command {
    kubectl_mesh::help::grouped(without_local_node(Cli::command()))
}

/// Replaces the error for something that only `mesh` offers. clap would suggest `remove` for `restore`.
fn refer_to_mesh(error: clap::Error) -> clap::Error {
    match error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg)) {
        Some(ContextValue::String(word)) if needs_mesh(word) => clap::Error::raw(
            ErrorKind::InvalidSubcommand,
            format!("`{word}` needs a node or Linux, so this plugin lacks it: run the command with `mesh`\n"),
        ),
        _ => error,
    }
}

fn needs_mesh(word: &str) -> bool {
    MESH_ARGUMENTS.contains(&word) || (kubectl_mesh::help::is_command(word) && !Command::has_subcommand(word))
}

/// Hides what needs a node on this machine, and ignores `MESH_DATA_DIR`. Like kubectl, the plugin follows the kubeconfig
/// even on a node.
fn without_local_node(command: clap::Command) -> clap::Command {
    let is_hidden = command.is_hide_set() || NODE_COMMANDS.contains(&command.get_name());

    command
        .hide(is_hidden)
        .mut_args(|arg| if arg.get_id() == "data_dir" { arg.hide(true).env(None) } else { arg })
        .mut_subcommands(without_local_node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_no_local_node(command: &mut clap::Command) {
        let help = command.render_long_help().to_string();
        assert!(!help.contains("--data-dir") && !help.contains("  unfence "), "{help}");

        command.get_subcommands_mut().for_each(assert_no_local_node);
    }

    #[test]
    fn help_offers_nothing_that_needs_a_local_node() {
        command_line().debug_assert();
        assert_no_local_node(&mut command_line());
    }

    #[test]
    fn commands_that_the_plugin_lacks_refer_to_mesh() {
        let cases = [
            ("leave", true),
            ("restore file", true),
            ("backup verify file", true),
            ("check --pre", true),
            ("stats", false),
            ("token status", false),
        ];

        for (arguments, is_referred) in cases {
            let line = format!("kubectl-mesh {arguments}");
            let error = refer_to_mesh(command_line().try_get_matches_from(line.split(' ')).unwrap_err());
            assert_eq!(error.to_string().contains("with `mesh`"), is_referred, "{arguments}: {error}");
        }
    }

    #[test]
    fn overview_lists_every_command_and_no_empty_group() {
        let help = command_line().render_help().to_string();

        for command in Cli::command().get_subcommands() {
            assert!(help.contains(&format!("\n  {} ", command.get_name())), "{help}");
        }
        assert!(!help.contains(":\n\n"), "{help}");
    }
}
