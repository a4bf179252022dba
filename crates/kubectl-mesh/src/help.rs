//! The overview that `mesh --help` prints. clap can list subcommands only under one heading.

use clap::Command;

/// Commands that are listed together.
struct Group {
    heading: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: &[Group] = &[
    Group { heading: "Run this machine", commands: &["up", "join", "down", "leave", "uninstall"] },
    Group { heading: "Manage the cluster", commands: &["token", "remove", "upgrade", "pod-range"] },
    Group { heading: "Grant and revoke access", commands: &["kubeconfig", "ui", "revoke", "rotate", "audit"] },
    Group { heading: "Applications", commands: &["image", "volume", "import"] },
    Group { heading: "Diagnose", commands: &["status", "check", "logs", "events", "inspect", "ping"] },
    Group { heading: "Back up and recover", commands: &["backup", "restore", "recover"] },
    Group { heading: "Try and test", commands: &["dev", "test", "chaos"] },
    Group { heading: "Other commands", commands: &["leader", "snapshot", "dataplane", "version", "completion"] },
];

/// Makes the help of `root` list its subcommands by topic.
pub fn grouped(root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let width = GROUPS.iter().flat_map(|group| group.commands).map(|name| name.len()).max().unwrap_or(0);

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for Group { heading, commands } in GROUPS {
        let present: Vec<&Command> = commands.iter().filter_map(|name| root.find_subcommand(name)).collect();
        if present.is_empty() {
            continue;
        }

        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in present {
            template += &format!("  {literal}{:width$}{literal:#}  {}\n", command.get_name(), first_sentence(command));
        }
    }

    root.help_template(format!("{template}\n{header}Options:{header:#}\n{{options}}{{after-help}}"))
}

/// Returns whether `mesh` has a command of this name.
pub fn is_command(name: &str) -> bool {
    GROUPS.iter().any(|group| group.commands.contains(&name))
}

fn first_sentence(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    about.split(". ").next().unwrap_or_default().to_owned()
}
