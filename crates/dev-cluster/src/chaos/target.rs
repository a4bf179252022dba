//! The cluster that faults are injected into, and access to its nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_protocol::ping::PingResult;
use admin_protocol::status::Status;
use admin_protocol::{Image, Request};
use anyhow::{Context, Result, bail};
use chaos_checker::Machine;
use net_cluster::router::Via;
use nix::sys::signal::Signal;
use serde::de::DeserializeOwned;

use super::compose::{Compose, DATA_DIR};
use super::node::{NodeHandle, SiteHandle};
use crate::dev::processes::Process;
use crate::dev::{Component, Sandbox, processes};

/// How long a node may take to return its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a busy node may take to import the test image.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a node waits for the reply to a ping.
const PING_TIMEOUT_MILLIS: u64 = 2000;

/// A cluster that allows fault injection.
pub(crate) enum Target {
    /// A `mesh dev` cluster.
    Dev(Sandbox),
    /// A Docker Compose project. See [`super::compose`].
    Compose(Compose),
}

/// A node's health.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// The node is ready and reaches all other nodes.
    Healthy,
    /// The node is ready, but its data plane is down or some peers are unreachable.
    Degraded(String),
    /// The node is down or not ready.
    Unhealthy(String),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dev(sandbox) => write!(f, "the mesh dev cluster {:?}", sandbox.name),
            Self::Compose(compose) => write!(f, "the Compose project {:?}", compose.project),
        }
    }
}

impl Target {
    /// Opens the cluster selected by `--name` or `--compose`.
    ///
    /// # Errors
    /// Fails if the cluster does not exist or has not opted in to fault injection.
    pub(crate) fn choose(name: &str, compose: Option<&str>, yes_break_it: bool) -> Result<Self> {
        match compose {
            Some(project) => Ok(Self::Compose(Compose::open(project, yes_break_it)?)),
            None => Ok(Self::Dev(Sandbox::open(name)?)),
        }
    }

    /// Returns a `mesh chaos` command for this cluster, to quote in advice.
    pub(crate) fn command(&self, subcommand: &str) -> String {
        match self {
            Self::Dev(sandbox) => format!("`mesh chaos {subcommand} --name {}`", sandbox.name),
            Self::Compose(compose) => format!("`mesh chaos {subcommand} --compose {}`", compose.project),
        }
    }

    /// Returns the directory that stores the active faults.
    pub(super) fn dir(&self) -> PathBuf {
        match self {
            Self::Dev(sandbox) => sandbox.run(),
            Self::Compose(compose) => compose.dir(),
        }
    }

    /// Returns the cluster's nodes.
    pub(crate) fn nodes(&self) -> Result<Vec<NodeHandle>> {
        let sandbox = match self {
            Self::Dev(sandbox) => sandbox,
            Self::Compose(compose) => return compose.nodes(),
        };

        let handles = sandbox.nodes().map(|node| NodeHandle {
            name: node.name(),
            address: node.local_address().into(),
            site: node.site().map(|site| {
                let [router, _] = sandbox.router_files(&site);
                SiteHandle { router, public_address: node.public_address().into() }
            }),
            namespace: node.namespace_file(),
            hooks: node.hooks(),
        });
        Ok(handles.collect())
    }

    /// Returns a node's full name. A `mesh dev` node can also be given by number.
    pub(crate) fn name_of(&self, node: &str) -> Result<String> {
        match self {
            Self::Dev(sandbox) => Ok(sandbox.node(node)?.name()),
            Self::Compose(compose) => Ok(compose.handle(node)?.name),
        }
    }

    /// Returns the host's paths to a node.
    pub(super) fn machine(&self, node: &str) -> Result<Machine> {
        match self {
            Self::Dev(sandbox) => {
                sandbox.node(node).map(|node| Machine { namespace: node.namespace_file(), data_dir: node.data_dir() })
            }
            Self::Compose(compose) => compose.machine(node),
        }
    }

    /// Imports an image archive of the host into a node.
    pub(super) async fn import_image(&self, node: &str, archive: &Path) -> Result<Vec<Image>> {
        let data_dir = self.machine(node)?.data_dir;
        let import = async |path| {
            admin_socket::call_with_timeout(&data_dir, &Request::ImportImages { path }, IMPORT_TIMEOUT).await
        };
        if matches!(self, Self::Dev(_)) {
            return import(archive.to_owned()).await;
        }

        // The node opens the file itself, and a container does not see the host's files.
        let copy = tempfile::NamedTempFile::new_in(&data_dir)?;
        std::fs::copy(archive, &copy)?;
        import(Path::new("/").join(DATA_DIR).join(copy.path().strip_prefix(&data_dir)?)).await
    }

    /// Blocks every write to a node's disk.
    pub(super) fn freeze_disk(&self, node: &str) -> Result<()> {
        match self {
            Self::Dev(sandbox) => sandbox.node(node)?.freeze_disk(),
            Self::Compose(_) => bail!("hang-disk works only with `mesh dev up --disks`"),
        }
    }

    /// Reverts [`Self::freeze_disk`].
    pub(super) fn thaw_disk(&self, node: &str) -> Result<()> {
        if let Self::Dev(sandbox) = self { sandbox.node(node)?.thaw_disk() } else { Ok(()) }
    }

    /// Makes [`Self::power_on`] start the release that the node runs now. A container does that anyway.
    pub(super) fn remember_binary(&self, node: &str) -> Result<()> {
        if let Self::Dev(sandbox) = self { sandbox.node(node)?.remember_binary() } else { Ok(()) }
    }

    /// Kills a node, or one of its processes.
    pub(super) fn power_off(&self, node: &str, only: Option<Component>) -> Result<()> {
        match (self, only) {
            (Self::Dev(sandbox), Some(component)) => sandbox.node(node)?.kill(component).map(drop),
            (Self::Dev(sandbox), None) => sandbox.node(node)?.kill_all().map(drop),
            (Self::Compose(_), Some(_)) => self.signal(node, only, Signal::SIGKILL).map(drop),
            (Self::Compose(compose), None) => compose.kill(node),
        }
    }

    /// Returns whether the nodes have disks that can lose unsynced writes.
    pub(super) fn can_cut_power(&self) -> bool {
        matches!(self, Self::Dev(sandbox) if sandbox.has_disks())
    }

    /// Kills a node and discards its unsynced writes.
    pub(super) fn cut_power(&self, node: &str) -> Result<()> {
        match self {
            Self::Dev(sandbox) => sandbox.node(node)?.cut_power(),
            Self::Compose(_) => bail!("power-cut works only with `mesh dev up --disks`"),
        }
    }

    /// Starts those of a node's processes that are not running.
    pub(super) fn power_on(&self, node: &str) -> Result<()> {
        match self {
            Self::Dev(sandbox) => sandbox.node(node)?.restart(),
            Self::Compose(compose) => compose.start(node),
        }
    }

    /// Returns whether the nodes' IP addresses can be changed.
    pub(super) fn can_readdress(&self) -> bool {
        matches!(self, Self::Dev(sandbox) if sandbox.nodes().all(|node| node.spare_address().is_ok()))
    }

    /// Moves a node to its spare address, or back.
    pub(super) fn readdress(&self, node: &str, to_spare: bool) -> Result<()> {
        match self {
            Self::Dev(sandbox) => sandbox.node(node)?.readdress(to_spare),
            Self::Compose(_) if to_spare => {
                bail!("readdress works only with `mesh dev`, because Docker assigns container addresses")
            }
            Self::Compose(_) => Ok(()),
        }
    }

    /// Returns the nodes behind a NAT that can be reset.
    pub(super) fn behind_nat(&self) -> Vec<String> {
        let Self::Dev(sandbox) = self else { return Vec::new() };
        let nodes = sandbox.nodes().filter(|node| node.site().is_some_and(|site| site.kind.masquerades()));
        nodes.map(|node| node.name()).collect()
    }

    /// Makes the NAT in front of a node forget its mappings.
    pub(crate) fn reset_nat(&self, node: &str) -> Result<()> {
        match self {
            Self::Dev(sandbox) => sandbox.node(node)?.reset_nat(),
            Self::Compose(_) => bail!("reset-nat works only with `mesh dev up --sites`"),
        }
    }

    /// Sends a signal to one or all of a node's processes. Returns how many were signaled.
    pub(super) fn signal(&self, node: &str, only: Option<Component>, signal: Signal) -> Result<usize> {
        let chosen = self.processes(node, only)?;
        processes::signal(&chosen, signal);
        Ok(chosen.len())
    }

    /// Returns the processes of a node, or of one of its components.
    pub(super) fn processes(&self, node: &str, only: Option<Component>) -> Result<Vec<Process>> {
        let all = match self {
            Self::Dev(sandbox) => sandbox.node(node)?.processes()?,
            Self::Compose(compose) => {
                let namespace = processes::namespace(&compose.machine(node)?.namespace);
                processes::within(&BTreeSet::from_iter(namespace))?
            }
        };

        Ok(all.into_iter().filter(|process| only.is_none_or(|component| component.is(process))).collect())
    }

    /// Returns a node's health.
    pub(crate) async fn health(&self, node: &str) -> Health {
        match self.status(node).await {
            Err(error) => Health::Unhealthy(error.to_string()),
            Ok(Status { why_not_ready: Some(why), .. }) => Health::Unhealthy(why),
            Ok(status) => degraded_reason(&status).map_or(Health::Healthy, Health::Degraded),
        }
    }

    /// Returns the relay on a node's path to `peer`. Without a peer, returns the relay of the node's first relayed
    /// path, or else any relay that it could use.
    pub(crate) async fn relay_of(&self, node: &str, peer: Option<&str>) -> Result<String> {
        let mut members = self.status(node).await?.members;
        members.retain(|member| member.name != node && member.reachable);

        for member in members.iter().filter(|member| peer.is_none_or(|peer| peer == member.name)) {
            let request = Request::Ping { node: member.name.clone(), limit_millis: PING_TIMEOUT_MILLIS };
            let ping: PingResult = self.call(node, &request).await?;

            let mut paths = [ping.pods_path, ping.control_path].into_iter().flatten();
            if let Some(relay) =
                paths.find_map(|used| members.iter().find(|relay| used.path.via == Via::Relay(relay.id)))
            {
                return Ok(relay.name.clone());
            }
        }

        if let Some(peer) = peer {
            bail!("the path from {node} to {peer} is not relayed: see `mesh ping {peer}` on {node}");
        }

        let relay = members.into_iter().find(|member| member.relay);
        relay.map(|relay| relay.name).with_context(|| format!("{node} reaches no relay"))
    }

    pub(super) async fn status(&self, node: &str) -> Result<Status> {
        self.call(node, &Request::Status { wait_seconds: None }).await
    }

    pub(super) async fn call<T: DeserializeOwned>(&self, node: &str, request: &Request) -> Result<T> {
        let data_dir = self.machine(node)?.data_dir;
        admin_socket::call_with_timeout(&data_dir, request, STATUS_TIMEOUT).await
    }
}

fn degraded_reason(status: &Status) -> Option<String> {
    use admin_protocol::status::DataplaneStatus::{Down, Up};

    let unreachable: Vec<_> =
        status.members.iter().filter(|member| !member.reachable).map(|member| member.name.as_str()).collect();
    if !unreachable.is_empty() {
        return Some(format!("cannot reach {}", unreachable.join(", ")));
    }

    match &status.dataplane {
        Some(Down(why)) => Some(format!("its data plane is down: {why}")),
        Some(Up(state)) if state.peers_reached < state.peers => {
            Some(format!("its pods reach {} of {} peers", state.peers_reached, state.peers))
        }
        _ => None,
    }
}
