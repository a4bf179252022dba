//! Checks that every command is either harmless, or held against the rules for dangerous commands.

use std::fs;
use std::path::Path;

use clap::CommandFactory;

use super::Cli;
use super::json_support::leaves;

const PAGE: &str = "docs/internals/dangerous-commands.md";

/// The commands that delete, replace, remove or lock out nothing, without `mesh`.
const HARMLESS: &[&str] = &[
    "audit",
    "backup list",
    "backup now",
    "backup verify",
    "check",
    "completion",
    "dataplane",
    "dev gateway",
    "dev kubeconfig",
    "dev start",
    "dev status",
    "dev up",
    "down",
    "events",
    "image list",
    "inspect",
    "kubeconfig",
    "leader move",
    "logs",
    "machine-state",
    "manual",
    "ping",
    "pod-range add",
    "pod-range list",
    "rotate status",
    "status",
    "test",
    "token create",
    "token generate",
    "token list",
    "ui",
    "version",
    "volume backup",
    "volume backups",
    "volume dismiss-lost-writes",
    "volume dismiss-vanished-backups",
    "volume list",
    "volume verify",
];

/// Returns the commands in the first column of the page's table, without their flags.
fn commands_in_table(page: &str) -> Vec<&str> {
    let first_cells = page.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let code = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    code.filter_map(|code| code.strip_prefix("mesh ")?.split(" --").next()).collect()
}

/// Returns whether an entry names a command. `chaos *` names all subcommands of `chaos`.
fn names(entry: &str, command: &str) -> bool {
    entry.strip_suffix('*').map_or(entry == command, |group| command.starts_with(group))
}

#[test]
fn every_command_is_harmless_or_in_the_table() {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(PAGE)).unwrap();
    let entries = [&commands_in_table(&page), HARMLESS].concat();

    let mut cli = Cli::command();
    cli.build();
    let mut runnable = Vec::new();
    leaves(&cli, "", &mut runnable);
    let commands: Vec<&str> = runnable.iter().filter_map(|(name, _)| name.strip_prefix("mesh ")).collect();
    assert!(commands.len() > 40, "only {} commands: {commands:?}", commands.len());

    let missing: Vec<_> =
        commands.iter().filter(|command| !entries.iter().any(|entry| names(entry, command))).collect();
    assert!(missing.is_empty(), "add {missing:?} to the table in {PAGE}, or to the harmless commands");

    let gone: Vec<_> = entries.iter().filter(|entry| !commands.iter().any(|command| names(entry, command))).collect();
    assert!(gone.is_empty(), "no such commands: {gone:?}");
}
