//! `mesh completion` and `mesh manual`: generate shell completions and man pages.

use std::path::Path;

use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;

use crate::cli::Cli;

/// Prints the completion script for a shell.
pub(crate) fn complete(shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "mesh", &mut script);
    print!("{}", String::from_utf8(script)?);
    Ok(())
}

/// Writes one man page per command into `dir`.
pub(crate) fn manual(dir: &Path) -> Result<()> {
    clap_mangen::generate_to(Cli::command(), dir).with_context(|| format!("cannot write to {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn every_shell_completes_every_command() {
        for shell in Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "mesh", &mut script);
            let script = String::from_utf8(script).expect("text");

            let missing = Cli::command()
                .get_subcommands()
                .find(|command| !command.is_hide_set() && !script.contains(command.get_name()))
                .cloned();
            assert!(missing.is_none(), "{shell}: {missing:?}");
        }
    }

    #[test]
    fn generates_man_page_per_command() {
        let dir = tempfile::tempdir().expect("a directory");
        manual(dir.path()).expect("written");
        let page = std::fs::read_to_string(dir.path().join("mesh-token-create.1")).expect("a page");
        assert!(page.contains("\\-\\-ttl"), "{page}");
    }
}
