//! Saves a command's flags in the unit's environment file.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::cli::NodeArgs;

/// The unit's environment file.
pub(super) const FILE: &str = "/etc/default/mesh";

/// The variable in that file that holds the node's flags.
const FLAGS: &str = "NODE_FLAGS=";

/// A change to the environment file.
pub(super) struct Edit {
    old: String,
    new: String,
}

impl Edit {
    /// Returns `None` if the command has no flags, or those that are saved already.
    pub(super) fn plan(args: &NodeArgs) -> Result<Option<Self>> {
        let flags = flags(args);
        let is_special = |letter: char| letter.is_whitespace() || matches!(letter, '"' | '\'' | '\\');
        if let Some(value) = flags.iter().find(|flag| flag.contains(is_special)) {
            bail!(
                "--service does not support whitespace, quotes or backslashes, because systemd would alter {value:?}"
            );
        }
        if flags.is_empty() {
            return Ok(None);
        }

        let old = host_fs::if_exists(fs::read_to_string(FILE)).context(FILE)?.unwrap_or_default();
        let flags = flags.join(" ");
        let saved = old.lines().rev().find_map(|line| line.strip_prefix(FLAGS));
        if saved.is_some_and(|saved| saved.trim_matches('"') == flags) {
            return Ok(None);
        }

        Ok(Some(Self { new: with_flags(&old, &flags), old }))
    }

    pub(super) fn apply(&self) -> Result<()> {
        write(&self.new)
    }

    pub(super) fn revert(&self) -> Result<()> {
        write(&self.old)
    }
}

/// Keeps the mode and any symlink that the operator has chosen. The file may hold a proxy's password.
fn write(text: &str) -> Result<()> {
    let path = fs::canonicalize(FILE).unwrap_or_else(|_| FILE.into());
    let mode = fs::metadata(&path).map_or(0o644, |metadata| metadata.mode() & 0o777);
    host_fs::atomic::write(&path, text.as_bytes(), mode).context(FILE)
}

/// Returns the environment file with the flags replaced.
fn with_flags(old: &str, flags: &str) -> String {
    let others: String = old.lines().filter(|line| !line.starts_with(FLAGS)).map(|line| format!("{line}\n")).collect();
    format!("{others}{FLAGS}\"{flags}\"\n")
}

/// Converts the arguments back into command-line flags.
fn flags(args: &NodeArgs) -> Vec<String> {
    // The service has another working directory.
    let absolute = |path: &Path| path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string();
    let path = |path: &Option<PathBuf>| path.as_deref().map(absolute);
    let text = |value: Option<&dyn ToString>| value.map(ToString::to_string);
    let with_value = [
        ("--config", path(&args.config)),
        // Write the old name of `--raft-dir`, so that the unit still starts after a rollback to 0.1.0.
        ("--log-dir", path(&args.log_dir).or(path(&args.legacy_log_dir))),
        ("--name", args.name.clone()),
        ("--listen", text(args.listen.as_ref().map(|address| address as _))),
        ("--api-listen", text(args.api_listen.as_ref().map(|address| address as _))),
        ("--pods-listen", text(args.pods_listen.as_ref().map(|address| address as _))),
        ("--state-dir", path(&args.state_dir)),
        ("--containerd-socket", path(&args.containerd_socket)),
        ("--zone", args.zone.clone()),
        ("--voter", args.voter.clone()),
        ("--cloud-provider", args.cloud_provider.clone()),
        ("--provider-id", args.provider_id.clone()),
        ("--chaos-hooks", path(&args.chaos_hooks)),
    ];

    let given = with_value.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
    let mut flags: Vec<String> = given.flatten().collect();
    flags.extend(args.advertise.iter().flat_map(|address| ["--advertise".to_owned(), address.to_string()]));
    flags.extend(args.tls_san.iter().flat_map(|name| ["--tls-san".to_owned(), name.clone()]));
    flags.extend(args.metered.then(|| "--metered".to_owned()));
    flags.extend(args.no_pods.then(|| "--no-pods".to_owned()));
    flags
}

#[cfg(test)]
mod tests {
    use clap::{Args, Parser};

    use super::*;
    use crate::cli::{Cli, Command};

    #[test]
    fn passes_given_flags_to_unit() {
        let line = "--config /etc/m.yaml --name n1 --listen 0.0.0.0:1 --zone a --advertise 10.0.0.1 --advertise fd00::1 \
                    --tls-san a.test --no-pods";
        let Command::Up { node, .. } = Cli::parse_from(format!("mesh up {line}").split(' ')).command else { panic!() };
        assert_eq!(flags(&node).join(" "), line);
        assert_eq!(with_flags("# mine\nNODE_FLAGS=\nA=b\n", "--name n1"), "# mine\nA=b\nNODE_FLAGS=\"--name n1\"\n");
    }

    #[test]
    fn every_node_flag_is_passed_to_unit() {
        let output = NodeArgs::augment_args(clap::Command::new("x"));
        // `--data-dir` is not passed, because the unit always uses the default.
        assert_eq!(output.get_arguments().count(), 19, "add the new node flag to `flags` as well");
    }
}
