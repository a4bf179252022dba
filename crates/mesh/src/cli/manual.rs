//! Checks that every `mesh ...` command line in the documentation uses commands and flags that exist. `tests/cluster`
//! tests what the commands do.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory};

use super::Cli;

/// The documentation files and directories to check.
const PAGES: &[&str] = &["README.md", "CONTRIBUTING.md", "SECURITY.md", "docs", "examples", "packaging"];

fn pages(path: &Path, found: &mut Vec<PathBuf>) {
    if !path.is_dir() {
        return found.push(path.to_owned());
    }

    for entry in fs::read_dir(path).expect("a directory").flatten() {
        // ADRs are historical and may name commands that no longer exist.
        if entry.file_name() != "adr" && entry.file_name() != "internals" {
            pages(&entry.path(), found);
        }
    }
}

/// Extracts `mesh` commands from inline code and fenced code blocks.
fn commands(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut fenced = false;
    for line in text.lines().map(str::trim_start) {
        if line.starts_with("```") {
            fenced = !fenced;
        } else if fenced {
            let code = line.split(" #").next().unwrap_or_default();
            found.extend(code.split(['|', '(', ')', ';']).map(|part| part.trim_start_matches("$ ").trim().to_owned()));
        } else {
            found.extend(line.split('`').skip(1).step_by(2).map(|code| code.replace("\\|", "|")));
        }
    }

    found.retain(|code| {
        code.starts_with("mesh ") && !["mesh ...", "mesh does "].iter().any(|prefix| code.starts_with(prefix))
    });
    found
}

/// Returns the first unknown command or flag in a command line.
fn first_unknown(root: &Command, line: &str) -> Option<String> {
    let mut command = root.clone();
    let mut alternatives = Vec::new();

    for word in line.split_whitespace().skip(1).map(|word| word.trim_matches(&['[', ']', ',', '.', '\''][..])) {
        let flag = word.split('=').next().unwrap_or_default();
        if let Some(name) = flag.strip_prefix("--").filter(|name| !name.is_empty()) {
            let has_name = |argument: &clap::Arg| {
                argument.get_long() == Some(name)
                    || argument.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
            };
            let known = |command: &Command| command.get_arguments().any(has_name);
            let general = ["help", "version", "log"].contains(&name);
            if !general && !known(&command) && !alternatives.iter().any(known) {
                return Some(format!("{word} of {}", command.get_name()));
            }
            continue;
        }

        if !command.has_subcommands() || word.starts_with('-') || word.chars().any(char::is_uppercase) {
            continue;
        }

        // The documentation writes alternatives as `a|b`.
        alternatives = word.split('|').filter_map(|name| command.find_subcommand(name).cloned()).collect();
        if alternatives.len() != word.split('|').count() {
            let optional = command.get_name() == "backup" && alternatives.is_empty();
            return (!optional).then(|| word.to_owned());
        }
        command = alternatives[0].clone();
    }
    None
}

#[test]
fn documented_commands_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut files = Vec::new();
    PAGES.iter().for_each(|page| pages(&root.join(page), &mut files));

    let cli = Cli::command();
    let mut seen = 0;
    let mut errors = Vec::new();
    for file in files.iter().filter(|file| file.extension().is_some_and(|ending| ending == "md")) {
        for line in commands(&fs::read_to_string(file).expect("a page")) {
            seen += 1;
            errors.extend(first_unknown(&cli, &line).map(|what| format!("{}: `{line}`: {what}", file.display())));
        }
    }

    assert!(seen > 100, "only {seen} commands were found");
    assert!(errors.is_empty(), "unknown commands or flags:\n{}", errors.join("\n"));
}

#[test]
fn detects_unknown_commands_and_flags() {
    let cli = Cli::command();
    for (line, expect) in [
        ("mesh token create|list|revoke", None),
        ("mesh join ADDRESS:PORT... --token-file FILE", None),
        ("mesh leader move [NODE]", None),
        ("mesh check --pre", None),
        ("mesh tokn create", Some("tokn")),
        ("mesh status --wiat", Some("--wiat of status")),
    ] {
        assert_eq!(first_unknown(&cli, line).as_deref(), expect, "{line}");
    }
}
