//! `mesh upgrade`: installs a new release on one node at a time, and stops at the first node that does not come back.
//!
//! Installation uses the operator's own SSH access or command, because no member may make another run a program (ADR
//! 061).

mod install;
mod plan;

use std::path::PathBuf;
use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::ping::PingResult;
use admin_protocol::status::Status;
use anyhow::{Context, Result, anyhow, bail};
use api_json::json;
use clap::Args;
use membership::upgrade::{Cordon, MemberState};
use tokio::time::{Instant, sleep};

use self::install::Installer;
use self::plan::{Impact, check_restart, is_healthy_voter, pending_reason, plan};
use super::leave;
use crate::cli::{ClusterArgs, DrainArgs};
use kubectl_mesh::target::Target;

/// How often to poll a restarting node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for one ping, in milliseconds.
const PING_MILLIS: u64 = 2000;

/// The default of `--node-timeout`, which its help text repeats.
const DEFAULT_NODE_TIMEOUT_SECONDS: i64 = 300;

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
    let installer = match &args.binary {
        Some(binary) => Installer::copying(binary, &args.ssh_user)?,
        None => Installer::running(args.run.as_deref().context("pass --binary or --run")?),
    };

    // The install command runs on the cluster's machines, whatever the requests do.
    let target = Target::select(&args.client_args.at).await?;
    target.require_chosen()?;

    let local_node = match &target {
        Target::Local(_) => Some(serving_node(&target).await?),
        Target::Remote(_) => None,
    };
    Upgrade { args, target, installer, local_node }.run().await
}

/// One run of the command.
struct Upgrade {
    args: UpgradeArgs,
    target: Target,
    installer: Installer,
    /// The name of the node on this machine, if the command uses one.
    local_node: Option<String>,
}

impl Upgrade {
    async fn run(&self) -> Result<()> {
        let release = &self.installer.release;
        let plan = plan(&members(&self.target).await?, &self.args.nodes, release)?;

        for node in &plan.to_finish {
            eprintln!("{node}: already has {release}, waiting for it to be ready");
            self.finish(node, false).await.with_context(|| {
                format!(
                    "upgrade stopped at node {node}; once it is healthy, repeat the command, or name the other nodes to \
                     upgrade only those"
                )
            })?;
        }

        let nodes = &plan.to_install;
        if !nodes.is_empty() {
            eprintln!("upgrading to {release}, one node at a time: {}", nodes.join(", "));
        }
        for (index, node) in nodes.iter().enumerate() {
            if let Err(error) = self.upgrade(node).await {
                let remaining = nodes[index..].join(" ");
                let error = error.context(format!("node {node} was not upgraded, and later nodes were not changed"));
                if self.args.drain {
                    eprintln!("warning: {node} may be cordoned until you repeat the command");
                }
                return Err(error.context(format!(
                    "upgrade stopped; once the cluster is healthy, repeat the command (remaining nodes: {remaining})"
                )));
            }
        }

        // This includes the cordon of an interrupted run that a voter of release 0.4.0 served.
        for MemberState { name, .. } in members(&self.target).await?.iter().filter(|member| member.cordon.is_some()) {
            eprintln!("warning: {name} is cordoned; unless that is intended, run `kubectl uncordon {name}`");
        }

        let message = match nodes.len() {
            0 => format!("all nodes run {release}; to reinstall it, name the nodes: mesh upgrade NODE..."),
            1 => format!("1 node runs {release}"),
            count => format!("{count} nodes run {release}"),
        };
        self.args.client_args.output.print(&json!({ "release": release, "nodes": nodes }), message)
    }

    /// Upgrades one node, and waits until it is back.
    async fn upgrade(&self, name: &str) -> Result<()> {
        let began = Instant::now();

        let mut has_cordoned = false;
        if self.args.drain {
            has_cordoned = self.check(name).await?.node.cordon.is_none();
            eprintln!("{name}: draining");
            leave::drain(&self.args.draining, &self.target, Some(name)).await?;
        }

        // A drain can take hours, so the check comes after it.
        let restart = self.check(name).await?;
        if restart.moves_leader {
            eprintln!("{name}: transferring leadership");
            let _: api_json::Value = self.target.call(&Request::MoveLeader { node: None }).await?;
        }
        if restart.impact == Impact::ApiOutage {
            eprintln!(
                "{name}: the API is unavailable during the restart: a cluster needs three voters to tolerate that"
            );
        }

        self.installer.install(&restart.node, self.local_node.as_deref() == Some(name))?;
        eprintln!("{name}: installed, waiting for it to start");
        self.finish(name, has_cordoned).await?;

        let release = &self.installer.release;
        if self.args.run.is_some() && restart.node.release.as_ref() == Some(release) {
            eprintln!("{name}: runs {release} as before, so nothing confirms that the command has restarted it");
        } else {
            eprintln!("{name}: back with {release} after {} s", began.elapsed().as_secs());
        }
        Ok(())
    }

    /// Fails unless the node can be restarted now.
    async fn check(&self, name: &str) -> Result<Restart> {
        let members = members(&self.target).await?;
        let node = members.iter().find(|member| member.name == name).context("it is no longer a member")?;
        let impact = check_restart(&members, node, &self.installer.release)?;

        let can_lead = |member: &MemberState| is_healthy_voter(member) && member.name != name;
        Ok(Restart { node: node.clone(), impact, moves_leader: node.is_leader && members.iter().any(can_lead) })
    }

    /// Waits until a node is back, and removes the cordon of this run or of an earlier one.
    async fn finish(&self, name: &str, has_cordoned: bool) -> Result<()> {
        let state = self.wait_until_back(name).await?;

        // A member that runs no pods has no Node, and a voter of release 0.4.0 fails to uncordon it.
        let has_node = state.ready.is_some();
        if has_cordoned && has_node || state.cordon == Some(Cordon::Upgrade) {
            let _: api_json::Value = self.target.call(&Request::Uncordon { node: name.to_owned() }).await?;
            eprintln!("{name}: uncordoned");
        }
        Ok(())
    }

    /// Waits until a node is reachable, ready and on the new version.
    async fn wait_until_back(&self, name: &str) -> Result<MemberState> {
        let limit = self.args.node_timeout()?;
        let deadline = Instant::now() + limit;
        loop {
            let why = match current_state(&self.target, name).await {
                Ok(state) => match pending_reason(&state, &self.installer.release) {
                    Some(why) => why,
                    None => return Ok(state),
                },
                Err(error) => format!("{error:#}"),
            };

            if Instant::now() >= deadline {
                bail!("after {} s {why}; see its log: journalctl -u mesh", limit.as_secs());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A restart that the cluster tolerates.
struct Restart {
    node: MemberState,
    impact: Impact,
    moves_leader: bool,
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
