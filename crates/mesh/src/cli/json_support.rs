//! Checks that every command that prints a result supports `-o json`. `tests/cluster/tests/json.rs` checks the output
//! itself.

use clap::{Command, CommandFactory};

use super::Cli;

/// Commands without `-o json`, each with the reason.
const EXEMPT: &[(&str, &str)] = &[
    ("mesh backup", "-o is the output file; `mesh backup verify` describes a backup"),
    ("mesh backup key", "prints one line, which is saved to a file"),
    ("mesh chaos forward", "internal: started by `mesh chaos delay` and `bandwidth`"),
    ("mesh completion", "prints a shell script"),
    ("mesh dev gateway", "internal: started by `mesh dev up`"),
    ("mesh import", "an interactive procedure that reports its progress"),
    ("mesh test", "prints a kubeconfig, or runs a command"),
    ("mesh machine-state", "prints one word for shell scripts"),
    ("mesh manual", "writes files"),
    ("mesh dataplane", "a long-running process that only logs"),
];

/// Collects the full name of each runnable command, and whether it supports `-o json`.
pub(super) fn leaves(command: &Command, prefix: &str, commands: &mut Vec<(String, bool)>) {
    let name = format!("{prefix}{}", command.get_name());
    if !command.has_subcommands() || !command.is_subcommand_required_set() && !prefix.is_empty() {
        let output = command.get_arguments().find(|argument| argument.get_long() == Some("output"));
        let values = output.map(clap::Arg::get_possible_values).unwrap_or_default();
        commands.push((name.clone(), values.iter().any(|value| value.get_name() == "json")));
    }

    command
        .get_subcommands()
        .filter(|subcommand| subcommand.get_name() != "help")
        .for_each(|subcommand| leaves(subcommand, &format!("{name} "), commands));
}

#[test]
fn every_command_supports_json_or_is_exempt() {
    let mut commands = Vec::new();
    let mut cli = Cli::command();
    cli.build();
    leaves(&cli, "", &mut commands);
    assert!(commands.len() > 40, "only {} commands: {commands:?}", commands.len());

    for (name, has_json) in &commands {
        let reason = EXEMPT.iter().find(|(other, _)| other == name);
        assert_eq!(*has_json, reason.is_none(), "{name}: add -o json, or add an exemption to the table");
    }

    let gone = EXEMPT.iter().find(|(other, _)| commands.iter().all(|(name, _)| name != other));
    assert_eq!(gone, None, "no such command");
}
