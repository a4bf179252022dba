//! `mesh upgrade`: installs a new release on one node at a time, and stops at the first node that does not come back.
//!
//! Installation uses the operator's own SSH access or command, because no member may make another run a program (ADR
//! 061).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::json;
use clap::Args;
use cli_common::admin::Request;
use cli_common::admin::ping::PingResult;
use cli_common::admin::status::Status;
use membership::upgrade::MemberState;
use membership_core::Role;
use tokio::time::{Instant, sleep};

use super::leave;
use crate::admin::target::Target;
use crate::cli::{ClusterArgs, DrainArgs};

/// How often to poll a restarting node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for one ping, in milliseconds.
const PING_MILLIS: u64 = 2000;

/// The default of `--node-timeout`, which its help text repeats.
const DEFAULT_NODE_TIMEOUT_SECONDS: i64 = 300;

/// Replaces the installed binary with standard input and restarts the service. Containers keep running.
const INSTALL: &str = "set -e; to=$(command -v mesh || echo /usr/local/bin/mesh); cat > $to.new; chmod 755 $to.new; \
                       mv $to.new $to; systemctl restart mesh";

/// The flags of `mesh upgrade`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("how").required(true))]
pub(crate) struct UpgradeArgs {
    /// Upgrade only these nodes, even if they already run the new release [default: every node on another release, the
    /// leader last]
    #[arg(value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// The new mesh binary. It is copied to each node over SSH, and the systemd service is restarted
    #[arg(long, value_name = "FILE", group = "how")]
    pub(crate) binary: Option<PathBuf>,
    /// Shell command that installs this binary's release on $NODE at $ADDRESS and restarts it, such as 'ssh
    /// root@$ADDRESS apt-get install -y ./mesh.deb'
    #[arg(long, value_name = "COMMAND", group = "how")]
    pub(crate) run: Option<String>,
    /// SSH user for installing on other nodes
    #[arg(long, value_name = "USER", default_value = "root", conflicts_with = "run")]
    pub(crate) ssh_user: String,
    /// How long each node may take to come back, such as 90s or 30m [default: 5m]
    #[arg(long = "node-timeout", value_name = "DURATION", value_parser = cli_common::text::seconds)]
    limit: Option<i64>,
    /// The former name of --node-timeout
    #[arg(long = "limit", value_name = "DURATION", value_parser = cli_common::text::seconds, hide = true)]
    legacy_limit: Option<i64>,
    /// Drain each node first. By default, its pods keep running during the restart
    #[arg(long)]
    pub(crate) drain: bool,
    #[command(flatten)]
    pub(crate) draining: DrainArgs,
    #[command(flatten)]
    pub(crate) client_args: ClusterArgs,
}

impl UpgradeArgs {
    /// Returns how long each node may take to come back.
    pub(crate) fn node_timeout(&self) -> Result<Duration> {
        let seconds = crate::legacy::either(("--node-timeout", self.limit), ("--limit", self.legacy_limit))?;
        Ok(Duration::from_secs(seconds.unwrap_or(DEFAULT_NODE_TIMEOUT_SECONDS).try_into()?))
    }
}

/// Upgrades the nodes that need it.
pub(crate) async fn run(args: UpgradeArgs) -> Result<()> {
    // Reject conflicting flags before any node is changed.
    args.node_timeout()?;
    let new_release = release(args.binary.as_deref())?;

    // The install command runs on the cluster's machines, whatever the requests do.
    let target = Target::select(&args.client_args.at).await?;
    target.require_chosen()?;

    let here = match &target {
        Target::Local(_) => Some(serving_node(&target).await?),
        Target::Remote(_) => None,
    };

    let plan = plan(&members(&target).await?, &args.nodes, &new_release)?;
    if plan.is_empty() {
        let message = format!("all nodes run {new_release}; to reinstall it, name the nodes: mesh upgrade NODE...");
        return args.client_args.output.print(&json!({ "release": new_release, "nodes": [] }), message);
    }

    eprintln!("upgrading to {new_release}, one node at a time: {}", plan.join(", "));
    for (index, node) in plan.iter().enumerate() {
        if let Err(error) = upgrade(&args, &target, node, here.as_deref(), &new_release).await {
            let remaining = plan[index..].join(" ");
            let error = error.context(format!("node {node} was not upgraded, and later nodes were not changed"));
            return Err(error.context(format!(
                "upgrade stopped; once the node is healthy, repeat the command (remaining nodes: {remaining})"
            )));
        }
    }

    let message = format!("{} nodes run {new_release}", plan.len());
    args.client_args.output.print(&json!({ "release": new_release, "nodes": plan }), message)
}

/// Returns the version to install: that of `binary`, or this binary's own with `--run`.
fn release(binary: Option<&Path>) -> Result<String> {
    let Some(binary) = binary else { return Ok(env!("CARGO_PKG_VERSION").to_owned()) };
    let path = std::path::absolute(binary)?;
    let output = Command::new(&path).arg("--version").output().with_context(|| path.display().to_string())?;

    let output = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let release = output.strip_prefix("mesh ").with_context(|| format!("{} is not a mesh binary", path.display()))?;
    Ok(release.to_owned())
}

/// Returns the name of the node that receives the requests. Behind a stable address, it can change.
async fn serving_node(target: &Target) -> Result<String> {
    let status: Status = target.call(&Request::Status { wait_seconds: None }).await?;
    Ok(status.name)
}

async fn members(target: &Target) -> Result<Vec<MemberState>> {
    let response = target.call(&Request::Members).await;
    response.context("cannot list the members (see docs/operate/upgrade.md)")
}

/// Returns the nodes to upgrade, in order. The leader is last, so that leadership moves only once, to an upgraded node.
fn plan(members: &[MemberState], named: &[String], new_release: &str) -> Result<Vec<String>> {
    if let Some(unknown) = named.iter().find(|name| members.iter().all(|member| member.name != **name)) {
        bail!("member {unknown:?} not found: run `mesh status` to list the members");
    }

    let needs_upgrade = |member: &&MemberState| {
        if named.is_empty() { member.release.as_deref() != Some(new_release) } else { named.contains(&member.name) }
    };

    let mut pending: Vec<&MemberState> = members.iter().filter(needs_upgrade).collect();
    pending.sort_by_key(|member| (member.is_leader, member.role == Role::Voter));
    Ok(pending.into_iter().map(|member| member.name.clone()).collect())
}

/// Upgrades one node, and waits until it is back. Fails if the restart would cost a quorum that three or more voters
/// could keep. `here` is the name of the node on this machine, if the command uses one.
async fn upgrade(args: &UpgradeArgs, target: &Target, name: &str, here: Option<&str>, new_release: &str) -> Result<()> {
    let began = Instant::now();
    let members = members(target).await?;
    let node = members.iter().find(|member| member.name == name).context("it is no longer a member")?;

    let voters = members.iter().filter(|member| member.role == Role::Voter);
    let voter_count = voters.clone().count();
    let other_voters = voters.filter(|voter| voter.is_reachable && voter.name != name).count();
    if node.role == Role::Voter && other_voters * 2 <= voter_count {
        // One or two voters never survive a restart, so waiting for a better moment would not help.
        ensure!(
            voter_count <= 2,
            "restarting it would lose quorum: only {other_voters} of {voter_count} voters would be reachable"
        );
        eprintln!(
            "{name}: the API is unavailable during the restart: the cluster has {voter_count} voters, and needs three \
             to tolerate losing one"
        );
    }

    if node.is_leader && other_voters > 0 {
        eprintln!("{name}: transferring leadership");
        let _: api_json::Value = target.call(&Request::MoveLeader { node: None }).await?;
    }
    if args.drain {
        eprintln!("{name}: draining");
        leave::drain(&args.draining, target, Some(name)).await?;
    }

    install(args, node, here)?;
    eprintln!("{name}: installed, waiting for it to start");
    let state = wait_until_back(args, target, name, new_release).await?;
    if args.drain {
        let _: api_json::Value = target.call(&Request::Uncordon { node: name.to_owned() }).await?;
    }

    match state.release {
        Some(release) => eprintln!("{name}: back with {release} after {} s", began.elapsed().as_secs()),
        None => eprintln!("warning: {name} is back, but its release is unknown: run `mesh version` on it"),
    }
    Ok(())
}

/// Runs the operator's install command, or copies the binary, over SSH if the node is remote.
fn install(args: &UpgradeArgs, node: &MemberState, here: Option<&str>) -> Result<()> {
    let mut command = match (&args.run, here == Some(&node.name)) {
        (Some(line), _) => shell(line),
        (None, true) => shell(INSTALL),
        (None, false) => {
            let mut ssh = Command::new("ssh");
            ssh.arg(format!("{}@{}", args.ssh_user, node.address)).arg(INSTALL);
            ssh
        }
    };

    let input = match &args.binary {
        Some(binary) => File::open(binary).with_context(|| binary.display().to_string())?.into(),
        None => Stdio::null(),
    };

    let status = command.env("NODE", &node.name).env("ADDRESS", &node.address).stdin(input).status();
    let program = command.get_program().to_string_lossy().into_owned();
    let status = status.with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "the install command failed: {status}");
    Ok(())
}

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// Waits until a node is reachable, ready and on the new version.
async fn wait_until_back(args: &UpgradeArgs, target: &Target, name: &str, new_release: &str) -> Result<MemberState> {
    let limit = args.node_timeout()?;
    let deadline = Instant::now() + limit;
    loop {
        let why = match current_state(target, name).await {
            Ok(state) => match pending_reason(&state, new_release) {
                Some(why) => why,
                None => return Ok(state),
            },
            Err(error) => format!("{error:#}"),
        };

        if Instant::now() >= deadline {
            return Err(anyhow!("after {} s {why}; see its log: journalctl -u mesh", limit.as_secs()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn current_state(target: &Target, name: &str) -> Result<MemberState> {
    // The old process has exited, so any response comes from the new one. The restarting node may be the local one.
    ping_node(target, name).await.context("it is not responding")?;

    members(target).await?.into_iter().find(|member| member.name == name).context("it is no longer a member")
}

/// Pings the node's control endpoint, and its pod endpoint if it has one.
async fn ping_node(target: &Target, name: &str) -> Result<()> {
    if serving_node(target).await? == name {
        return Ok(());
    }

    let ping = Request::Ping { node: name.to_owned(), limit_millis: PING_MILLIS };
    let pinged: PingResult = target.call(&ping).await?;
    let outcome = pinged.control.and(pinged.pods.unwrap_or(Ok(0)));
    outcome.map(|_| ()).map_err(|why| anyhow!(why))
}

/// Returns why a node does not yet count as upgraded.
fn pending_reason(state: &MemberState, new_release: &str) -> Option<String> {
    if !state.is_reachable {
        return Some("it is unreachable".into());
    }
    if state.ready == Some(false) {
        return Some("it is not ready".into());
    }

    // An unknown release does not hold up the upgrade.
    let release = state.release.as_deref()?;
    (release != new_release).then(|| format!("it runs {release}, not {new_release}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, role: Role, release: &str) -> MemberState {
        let release = Some(release.to_owned());
        let address = "10.0.0.1".to_owned();
        MemberState {
            name: name.into(),
            address,
            role,
            is_leader: false,
            is_reachable: true,
            release,
            ready: Some(true),
        }
    }

    #[test]
    fn upgrades_leader_last_and_skips_upgraded_nodes() {
        let mut members = ["a", "b", "c"].map(|name| member(name, Role::Voter, "0.1.0")).to_vec();
        members[0].is_leader = true;
        members.push(member("d", Role::Worker, "0.1.0"));
        members.push(member("e", Role::Voter, "0.2.0"));
        assert_eq!(plan(&members, &[], "0.2.0").expect("a plan"), ["d", "b", "c", "a"]);
        assert_eq!(plan(&members, &["e".into()], "0.2.0").expect("a plan"), ["e"]);
        assert!(plan(&members, &["x".into()], "0.2.0").is_err());
    }

    #[test]
    fn node_is_back_when_reachable_ready_and_upgraded() {
        let new = member("a", Role::Voter, "0.2.0");
        let check = |now: MemberState, part: Option<&str>| match (pending_reason(&now, "0.2.0"), part) {
            (None, None) => {}
            (Some(why), Some(part)) => assert!(why.contains(part), "{why}"),
            (why, part) => panic!("{why:?}, not {part:?}"),
        };
        check(new.clone(), None);
        check(MemberState { is_reachable: false, ..new.clone() }, Some("is unreachable"));
        check(MemberState { ready: Some(false), ..new.clone() }, Some("not ready"));
        check(MemberState { release: Some("0.1.0".into()), ..new.clone() }, Some("runs 0.1.0"));
        // A node without pods has no Node object, and a voter on 0.2.0 does not ask for its release.
        check(MemberState { release: None, ready: None, ..new }, None);
    }
}
