//! `--service`: runs the node as a systemd service, now and at boot.
//!
//! The command's flags are written to the unit's environment file. Join parameters are passed in a temporary file.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use actors::{Config, StartMode};
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::welcome::{MemberOrigin, Welcome};
use crate::admin::status::Status;
use crate::admin::{Request, client};
use crate::cli::NodeArgs;
use crate::text::Output;

/// The systemd unit.
const UNIT: &str = "mesh.service";

/// The file that passes the join parameters to the service. Only root can read it, and a reboot removes it.
const JOIN_FILE: &str = "/run/mesh-join.json";

/// How long the node may take to start. A busy cluster can keep a joining node waiting for a minute.
const START_TIMEOUT: Duration = Duration::from_secs(90);

/// The lifetime of the join token printed for a new cluster: the default of one day.
const TOKEN_SECONDS: i64 = 86_400;

/// The unit's environment file.
const SETTINGS: &str = "/etc/default/mesh";

/// The variable in that file that holds the node's flags.
const FLAGS: &str = "NODE_FLAGS=";

/// Checks that the unit exists and writes the flags for it. Runs before anything is started.
fn prepare(args: &NodeArgs) -> Result<()> {
    let default_dir = Config::default().data_dir;
    let elsewhere = args.data_dir.as_ref().is_some_and(|dir| *dir != default_dir);
    ensure!(!elsewhere, "--service always uses the data directory {}: omit --data-dir", default_dir.display());
    let output = Command::new("systemctl").args(["cat", "mesh.service"]).output();
    ensure!(
        output.is_ok_and(|output| output.status.success()),
        "--service needs mesh.service, which is not installed; the packages provide it (see \
         docs/install/packages.md)"
    );
    let flags = flags(args);
    if let Some(value) = flags.iter().find(|flag| flag.contains(char::is_whitespace)) {
        bail!("--service does not support values with whitespace, because systemd would split {value:?}");
    }
    if flags.is_empty() {
        return Ok(());
    }
    let old = fs::read_to_string(SETTINGS).unwrap_or_default();
    write(Path::new(SETTINGS), &with_flags(&old, &flags.join(" ")))
}

/// The join parameters for the service.
#[derive(Debug, Serialize, Deserialize)]
struct JoinParameters {
    addresses: Vec<SocketAddr>,
    token: String,
    replace: bool,
}

/// Starts the unit, waits for the node, and prints the same message as `mesh up` or `mesh join`.
pub(super) fn run(start_mode: &StartMode, output: Output, args: &NodeArgs) -> Result<()> {
    prepare(args)?;
    let data_dir = Config::default().data_dir;
    let runtime = super::super::cli_runtime()?;
    if !is_active() {
        runtime.block_on(super::ensure_not_running(&data_dir))?;
    }
    let was_member = data_dir.join("member.json").exists();
    if let StartMode::Join { addresses, token, replace } = start_mode {
        let parameters = JoinParameters { addresses: addresses.clone(), token: token.to_string(), replace: *replace };
        let _ = fs::remove_file(JOIN_FILE);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(JOIN_FILE).context(JOIN_FILE)?;
        serde_json::to_writer(file, &parameters)?;
    }
    systemctl(&["enable", "--quiet", "--now", UNIT])?;
    eprintln!("starting {UNIT}; follow its log with: journalctl -fu mesh");
    let wait = Request::Status { wait_seconds: Some(START_TIMEOUT.as_secs()) };
    let up = runtime.block_on(client::call_when_running::<Status>(&data_dir, &wait, START_TIMEOUT));
    let _ = fs::remove_file(JOIN_FILE);
    let status = match up {
        Ok(status) => status,
        Err(error) => {
            systemctl(&["disable", "--quiet", "--now", UNIT])?;
            return Err(error.context(
                "the node failed to start, so the service was stopped and disabled (see journalctl -u mesh)",
            ));
        }
    };
    let (came, join) = match start_mode {
        StartMode::Up if !was_member => {
            let token = Request::CreateToken { ttl_seconds: TOKEN_SECONDS, once: false };
            let line: String = runtime.block_on(client::call(&data_dir, &token))?;
            (MemberOrigin::Bootstrapped, Some(format!("{line} --service")))
        }
        StartMode::Up => (MemberOrigin::Resumed, None),
        StartMode::Join { .. } if was_member => (MemberOrigin::Member, None),
        StartMode::Join { .. } => (MemberOrigin::Joined, None),
    };
    let end = "The node runs in the background and starts at boot. Check it with `mesh status`.";
    let pods = status.dataplane.is_some();
    Welcome { name: status.name, origin: came, join, pods, data_dir_flag: String::new(), end }.print(output)
}

/// Returns whether the service is already running, in which case only its flags can change.
fn is_active() -> bool {
    Command::new("systemctl").args(["is-active", "--quiet", UNIT]).status().is_ok_and(|status| status.success())
}

/// Returns how to start: by joining, if `mesh join --service` left join parameters, and otherwise as `mesh up`.
pub(super) fn start_mode(config: &Config) -> Result<StartMode> {
    if config.data_dir != Config::default().data_dir || !Path::new(JOIN_FILE).exists() {
        return Ok(StartMode::Up);
    }
    let parameters: JoinParameters = serde_json::from_slice(&fs::read(JOIN_FILE)?).context(JOIN_FILE)?;
    let token = parameters.token.parse()?;
    Ok(StartMode::Join { addresses: parameters.addresses, token, replace: parameters.replace })
}

fn systemctl(arguments: &[&str]) -> Result<()> {
    let status = Command::new("systemctl").args(arguments).status().context("cannot run systemctl")?;
    ensure!(status.success(), "systemctl {} failed: see journalctl -u mesh", arguments.join(" "));
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| path.display().to_string())
}

/// Returns the environment file with the flags replaced.
fn with_flags(old: &str, flags: &str) -> String {
    let others: String = old.lines().filter(|line| !line.starts_with(FLAGS)).map(|line| format!("{line}\n")).collect();
    format!("{others}{FLAGS}\"{flags}\"\n")
}

/// Converts the arguments back into command-line flags.
fn flags(args: &NodeArgs) -> Vec<String> {
    let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let text = |value: Option<&dyn ToString>| value.map(ToString::to_string);
    let with_value = [
        ("--config", path(&args.config)),
        // Write the old name of `--raft-dir`, so that the unit still starts after a rollback to 0.1.0.
        ("--log-dir", path(&args.log_dir).or(path(&args.legacy_log_dir))),
        ("--name", args.name.clone()),
        ("--listen", text(args.listen.as_ref().map(|one| one as _))),
        ("--api-listen", text(args.api_listen.as_ref().map(|one| one as _))),
        ("--pods-listen", text(args.pods_listen.as_ref().map(|one| one as _))),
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
