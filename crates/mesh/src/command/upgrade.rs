//! `mesh upgrade`: one node after the other gets the new release; the first that does not come back ends it. What installs is the operator's
//! own: no member can have another run a program (ADR 061).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use actors::membership::upgrade::MemberState;
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use membership::Role;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::leave;
use crate::admin::{Request, client, ping::Pinged, status::Status};
use crate::cli::{Ask, DrainArgs};

/// Between two looks at a node that starts anew; it cannot be told of.
const LOOK_PERIOD: Duration = Duration::from_millis(500);

/// How long an answer may take.
const PING_MILLIS: u64 = 2000;

/// The default of `--node-timeout`, which its help text repeats.
const DEFAULT_NODE_TIMEOUT_SECONDS: i64 = 300;

/// Puts the program that it reads in the place of the one that is there, and starts the node anew. Containers run on meanwhile.
const INSTALL: &str = "set -e; to=$(command -v mesh || echo /usr/local/bin/mesh); cat > $to.new; chmod 755 $to.new; \
                       mv $to.new $to; systemctl restart mesh";

/// How nodes get a new release.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("how").required(true))]
pub(crate) struct UpgradeArgs {
    /// Only these, also where they run it already [default: all that run another release, who leads last]
    #[arg(value_name = "NODE")]
    pub(crate) nodes: Vec<String>,
    /// The new program: it is copied to each machine by ssh, and started by systemd
    #[arg(long, value_name = "FILE", group = "how")]
    pub(crate) binary: Option<PathBuf>,
    /// What installs the release of this program on $NODE at $ADDRESS and starts it there, e.g. 'ssh root@$ADDRESS apt-get install -y mesh'
    #[arg(long, value_name = "COMMAND", group = "how")]
    pub(crate) run: Option<String>,
    /// Who may install at the other machines
    #[arg(long, value_name = "USER", default_value = "root", conflicts_with = "run")]
    pub(crate) ssh_user: String,
    /// How long a node may take to come back: 90s, 30m
    #[arg(long = "node-timeout", value_name = "DURATION", value_parser = crate::text::seconds)]
    limit: Option<i64>,
    /// The former name of --node-timeout
    #[arg(long = "limit", value_name = "DURATION", value_parser = crate::text::seconds, hide = true)]
    legacy_limit: Option<i64>,
    /// Move each node's pods away first; without, they run on while it restarts
    #[arg(long)]
    pub(crate) drain: bool,
    #[command(flatten)]
    pub(crate) draining: DrainArgs,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

impl UpgradeArgs {
    /// Returns how long each node may take to come back.
    pub(crate) fn node_timeout(&self) -> Result<Duration> {
        let seconds = crate::legacy::either(("--node-timeout", self.limit), ("--limit", self.legacy_limit))?;
        Ok(Duration::from_secs(seconds.unwrap_or(DEFAULT_NODE_TIMEOUT_SECONDS).try_into()?))
    }
}

/// Upgrades who needs it.
pub(crate) async fn run(args: UpgradeArgs) -> Result<()> {
    // Reject conflicting flags before any node is changed.
    args.node_timeout()?;
    let wanted = release(args.binary.as_deref())?;
    let here: Status = client::ask(&args.ask.at.data_dir, &Request::Status { wait_seconds: None }).await?;
    let plan = plan(&members(&args).await?, &args.nodes, &wanted)?;
    if plan.is_empty() {
        let words = format!("all nodes run {wanted}; to install it again name them: mesh upgrade NODE...");
        return args.ask.output.tell(&json!({ "release": wanted, "nodes": [] }), words);
    }
    eprintln!("to {wanted}, one at a time: {}", plan.join(", "));
    for (at, node) in plan.iter().enumerate() {
        if let Err(error) = upgrade(&args, node, &here.name, &wanted).await {
            let left = plan[at..].join(" ");
            let error = error.context(format!("node {node} is not upgraded, and nothing else was begun"));
            return Err(error.context(format!("stopped; once it is well, go on with the same command, or for: {left}")));
        }
    }
    let words = format!("{} nodes run {wanted}", plan.len());
    args.ask.output.tell(&json!({ "release": wanted, "nodes": plan }), words)
}

/// What is to be installed: what the file says of itself; this program, where packages are.
fn release(binary: Option<&Path>) -> Result<String> {
    let Some(binary) = binary else { return Ok(env!("CARGO_PKG_VERSION").to_owned()) };
    let path = std::path::absolute(binary)?;
    let said = Command::new(&path).arg("--version").output().with_context(|| path.display().to_string())?;
    let said = String::from_utf8_lossy(&said.stdout).trim().to_owned();
    let release = said.strip_prefix("mesh ").with_context(|| format!("{} is no mesh", path.display()))?;
    Ok(release.to_owned())
}

async fn members(args: &UpgradeArgs) -> Result<Vec<MemberState>> {
    let asked = client::ask(&args.ask.at.data_dir, &Request::Members).await;
    asked.context("this machine's node must run this release already: upgrade it first, see docs/upgrade.md")
}

/// Who is upgraded, in order: who leads comes last, so that leadership moves once, to a node that is new already.
fn plan(members: &[MemberState], named: &[String], wanted: &str) -> Result<Vec<String>> {
    if let Some(unknown) = named.iter().find(|name| members.iter().all(|member| member.name != **name)) {
        bail!("there is no member {unknown:?}: `mesh status` lists them");
    }
    let old = |member: &&MemberState| match named.is_empty() {
        true => member.release.as_deref() != Some(wanted),
        false => named.contains(&member.name),
    };
    let mut going: Vec<&MemberState> = members.iter().filter(old).collect();
    going.sort_by_key(|member| (member.leads, member.role == Role::Voter));
    Ok(going.into_iter().map(|member| member.name.clone()).collect())
}

async fn upgrade(args: &UpgradeArgs, name: &str, here: &str, wanted: &str) -> Result<()> {
    let began = Instant::now();
    let members = members(args).await?;
    let node = members.iter().find(|member| member.name == name).context("it is no member any more")?;
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    let (all, others) = (voters.clone().count(), voters.filter(|one| one.heard && one.name != name).count());
    if node.role == Role::Voter && others * 2 <= all {
        ensure!(all <= 2, "without it too few voters are left: {others} of {all} are heard");
        eprintln!(
            "{name}: the API pauses while it restarts: the cluster has {all} voters, and three bear the loss of one"
        );
    }
    if node.leads && others > 0 {
        eprintln!("{name}: hands leadership on");
        let _: serde_json::Value = client::ask(&args.ask.at.data_dir, &Request::MoveLeader { node: None }).await?;
    }
    if args.drain {
        eprintln!("{name}: moves its pods away");
        leave::drain(&args.draining, &args.ask.at.data_dir, Some(name)).await?;
    }
    install(args, node, here)?;
    eprintln!("{name}: installed, starts");
    is_back(args, name, here, wanted).await?;
    if args.drain {
        let _: serde_json::Value =
            client::ask(&args.ask.at.data_dir, &Request::Uncordon { node: name.to_owned() }).await?;
    }
    eprintln!("{name}: back with {wanted} after {} s", began.elapsed().as_secs());
    Ok(())
}

/// Has the operator's own way do it. A file goes to other machines by ssh.
fn install(args: &UpgradeArgs, node: &MemberState, here: &str) -> Result<()> {
    let mut command = match (&args.run, node.name == here) {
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
    let ended = command.env("NODE", &node.name).env("ADDRESS", &node.address).stdin(input).status();
    let program = command.get_program().to_string_lossy().into_owned();
    let ended = ended.with_context(|| format!("cannot run {program}"))?;
    ensure!(ended.success(), "what was to install the new release failed: {ended}");
    Ok(())
}

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// Waits until a node has started, runs what it should, and is ready.
async fn is_back(args: &UpgradeArgs, name: &str, here: &str, wanted: &str) -> Result<()> {
    let limit = args.node_timeout()?;
    let deadline = Instant::now() + limit;
    loop {
        // The former process has ended: who answers is the new one. This machine's own node may be the one that starts.
        let why = match answers(args, name, here).await {
            Ok(()) => match members(args).await {
                Ok(members) => match members.iter().find(|member| member.name == name) {
                    Some(now) => why_not(now, wanted),
                    None => Some("it is no member any more".to_owned()),
                },
                Err(error) => Some(format!("{error:#}")),
            },
            Err(error) => Some(format!("it does not answer: {error:#}")),
        };
        let Some(why) = why else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(anyhow!("after {} s {why}; its log says more: journalctl -u mesh", limit.as_secs()));
        }
        sleep(LOOK_PERIOD).await;
    }
}

/// Asks the node itself, and its pods' endpoint where it has one.
async fn answers(args: &UpgradeArgs, name: &str, here: &str) -> Result<()> {
    if name == here {
        return client::ask(&args.ask.at.data_dir, &Request::Status { wait_seconds: None }).await.map(|_: Status| ());
    }
    let ping = Request::Ping { node: name.to_owned(), limit_millis: PING_MILLIS };
    let pinged: Pinged = client::ask(&args.ask.at.data_dir, &ping).await?;
    let answered = pinged.control.and(pinged.pods.unwrap_or(Ok(0)));
    answered.map(|_| ()).map_err(|why| anyhow!(why))
}

/// Why a node does not count as upgraded yet.
fn why_not(now: &MemberState, wanted: &str) -> Option<String> {
    let release = now.release.as_deref();
    match now {
        _ if !now.heard => Some("it is not heard".into()),
        _ if now.ready == Some(false) => Some("it is not ready".into()),
        _ if release.is_some_and(|release| release != wanted) => {
            Some(format!("it runs {}, not {wanted}", release.unwrap_or_default()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, role: Role, release: &str) -> MemberState {
        let (release, address) = (Some(release.to_owned()), "10.0.0.1".to_owned());
        MemberState { name: name.into(), address, role, leads: false, heard: true, release, ready: Some(true) }
    }

    #[test]
    fn who_leads_comes_last_and_who_is_new_is_left_alone() {
        let mut members = ["a", "b", "c"].map(|name| member(name, Role::Voter, "0.1.0")).to_vec();
        members[0].leads = true;
        members.push(member("d", Role::Worker, "0.1.0"));
        members.push(member("e", Role::Voter, "0.2.0"));
        assert_eq!(plan(&members, &[], "0.2.0").expect("a plan"), ["d", "b", "c", "a"]);
        assert_eq!(plan(&members, &["e".into()], "0.2.0").expect("a plan"), ["e"]);
        assert!(plan(&members, &["x".into()], "0.2.0").is_err());
    }

    #[test]
    fn a_node_is_back_once_it_is_heard_ready_and_new() {
        let new = member("a", Role::Voter, "0.2.0");
        let check = |now: MemberState, part: Option<&str>| match (why_not(&now, "0.2.0"), part) {
            (None, None) => {}
            (Some(why), Some(part)) => assert!(why.contains(part), "{why}"),
            (why, part) => panic!("{why:?}, not {part:?}"),
        };
        check(new.clone(), None);
        check(MemberState { heard: false, ..new.clone() }, Some("not heard"));
        check(MemberState { ready: Some(false), ..new.clone() }, Some("not ready"));
        check(MemberState { release: Some("0.1.0".into()), ..new.clone() }, Some("runs 0.1.0"));
        // One that runs no pods is known by gossip alone.
        check(MemberState { release: None, ready: None, ..new }, None);
    }
}
