//! Each command that tells people something has `-o json`. What comes of it is seen by `tests/cluster/tests/json.rs`.

use clap::{Command, CommandFactory};

use super::Cli;

/// Commands that have it not, each with the reason.
const OTHERWISE: &[(&str, &str)] = &[
    ("mesh backup", "-o names its file; `mesh backup verify` tells what it is of"),
    ("mesh chaos forward", "internal: started by `mesh chaos delay` and `bandwidth`"),
    ("mesh completion", "a script for a shell"),
    ("mesh manual", "writes files"),
    ("mesh dataplane", "runs, and tells its log"),
];

/// Commands that do something by themselves, with their whole names.
fn leaves(command: &Command, before: &str, found: &mut Vec<(String, bool)>) {
    let name = format!("{before}{}", command.get_name());
    if !command.has_subcommands() || !command.is_subcommand_required_set() && !before.is_empty() {
        let output = command.get_arguments().find(|argument| argument.get_long() == Some("output"));
        let values = output.map(clap::Arg::get_possible_values).unwrap_or_default();
        found.push((name.clone(), values.iter().any(|value| value.get_name() == "json")));
    }
    command
        .get_subcommands()
        .filter(|one| one.get_name() != "help")
        .for_each(|one| leaves(one, &format!("{name} "), found));
}

#[test]
fn every_command_answers_programs_or_says_why_not() {
    let (mut found, mut cli) = (Vec::new(), Cli::command());
    cli.build();
    leaves(&cli, "", &mut found);
    assert!(found.len() > 40, "only {} commands: {found:?}", found.len());
    for (name, has_json) in &found {
        let reason = OTHERWISE.iter().find(|(other, _)| other == name);
        assert_eq!(*has_json, reason.is_none(), "{name}: give it -o json, or a reason in the table");
    }
    let gone = OTHERWISE.iter().find(|(other, _)| found.iter().all(|(name, _)| name != other));
    assert_eq!(gone, None, "no such command");
}
