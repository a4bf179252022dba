//! `mesh dev`: multi-node test clusters on one machine. Each node is a network namespace with its own containerd and
//! `mesh`, and behaves as it would on a real machine.
//!
//! Process IDs are not recorded: a node's processes are whichever ones are in its network namespaces. Anything left by
//! a crash is therefore found, and removed or reused.

mod containerd;
mod disk;
pub(crate) mod gateway;
mod netns;
mod network;
mod node;
mod private;
pub(crate) mod processes;
mod routers;
pub(crate) mod sites;
mod subnet;
pub(crate) mod visibility;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use host_fs::cleanup::mounts;
use ipnet::IpNet;
pub(crate) use node::{Component, Node};
use node_base::data_dir::marker::NodeMarker;
use serde::{Deserialize, Serialize};
use sites::{Site, Topology};
use subnet::{Block, Subnet};

/// The directory for the nodes' persistent data.
const PERSISTENT_DIR: &str = "/var/lib/mesh-dev";

/// The directory for runtime state, which a reboot clears.
const RUN: &str = "/run/mesh-dev";

/// The file in a sandbox's directory that describes it.
const RECORD: &str = "dev.json";

/// Maximum number of nodes. Their addresses start at .11 in a /24.
const MAX_NODES: u16 = 200;

/// The number of nodes if neither `--nodes` nor `--sites` is given.
const DEFAULT_NODES: u16 = 3;

/// Maximum length of a cluster name, so that socket paths fit the 108 bytes of `sockaddr_un`.
const MAX_NAME: usize = 24;

/// A `mesh dev` cluster. Stored as `dev.json` in its directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Sandbox {
    /// The cluster's name.
    pub(crate) name: String,
    /// The number of nodes, which are named from `node-1` upwards.
    pub(crate) nodes: u16,
    /// The third byte of its /24 subnet. No two sandboxes on a machine have the same.
    subnet: u8,
    /// The first two bytes of its subnet.
    #[serde(default, skip_serializing_if = "Block::is_default")]
    block: Block,
    /// Whether the cluster was created with both IPv4 and IPv6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    dual_stack: bool,
    /// The sites, if the nodes are not on one LAN.
    #[serde(default, skip_serializing_if = "Topology::is_empty")]
    pub(crate) topology: Topology,
}

impl Sandbox {
    /// Opens the sandbox with this name, creating or growing it as needed. Whatever is not given stays as it is.
    pub(crate) fn make(name: &str, nodes: Option<u16>, dual_stack: bool, mut topology: Topology) -> Result<Self> {
        check_prerequisites(name)?;
        topology.validate()?;

        let existing = Self::find(name)?;
        match &existing {
            Some(existing) if topology.is_empty() => topology = existing.topology.clone(),
            Some(existing) => ensure!(
                !existing.topology.is_empty() && topology.sites.starts_with(&existing.topology.sites),
                "{name} was created with other sites, and sites can only be added at the end: run \
                 `mesh dev down --name {name}` first"
            ),
            None => {}
        }

        let nodes = if topology.is_empty() {
            nodes.or(existing.as_ref().map(|existing| existing.nodes)).unwrap_or(DEFAULT_NODES)
        } else {
            let total = topology.nodes();
            ensure!(nodes.is_none_or(|nodes| nodes == total), "{name} has sites: add nodes with --sites, not --nodes");
            ensure!(total <= MAX_NODES, "--sites: expected at most {MAX_NODES} nodes in all");
            total
        };
        ensure!((1..=MAX_NODES).contains(&nodes), "--nodes {nodes}: expected 1 to {MAX_NODES}");

        if let Some(existing) = existing {
            ensure!(
                existing.nodes <= nodes,
                "{name} has {} nodes and cannot shrink: run `mesh dev down --name {name}` first",
                existing.nodes
            );
            ensure!(
                existing.dual_stack || !dual_stack,
                "{name} was created without IPv6: run `mesh dev down --name {name}` first"
            );

            let grown = Self { nodes, topology, ..existing };
            grown.make_private()?;
            grown.save()?;
            return Ok(grown);
        }

        let Subnet { block, index } = Self::allocate_subnet(name, dual_stack, !topology.is_empty())?;
        let sandbox = Self { name: name.into(), nodes, subnet: index, block, dual_stack, topology };
        sandbox.save()?;
        Ok(sandbox)
    }

    /// Chooses and claims a subnet that neither the host nor another sandbox uses.
    fn allocate_subnet(name: &str, dual_stack: bool, has_sites: bool) -> Result<Subnet> {
        let networks = node_base::host_networks::read().context("cannot list this machine's networks")?;
        let candidates = subnet::rank(&networks, |subnet| subnet.ranges(dual_stack, has_sites))?;

        // A reboot clears the claims, but a stopped sandbox still needs its addresses.
        let others = Self::all()?.into_iter().filter_map(|other| Self::read(&other).ok().flatten());
        let reserved: Vec<u8> = others.map(|other| other.subnet).collect();

        for subnet in candidates {
            let is_free = !reserved.contains(&subnet.index) && !network::link_exists(&subnet.uplink());
            if is_free && subnet::claim(Path::new(RUN), name, subnet.index)? {
                return Ok(subnet);
            }
        }
        bail!("all subnets are in use: delete a cluster with `mesh dev down --name NAME`")
    }

    /// Returns the subnet in which the host reaches the nodes.
    fn lan(&self) -> Subnet {
        Subnet { block: self.block, index: self.subnet }
    }

    /// Returns the ranges that the host routes to this sandbox.
    fn ranges(&self) -> Vec<IpNet> {
        self.lan().ranges(self.dual_stack, !self.topology.is_empty())
    }

    /// Claims the subnet of a sandbox that is about to start. The host's networks may have changed since it was chosen.
    fn reclaim_subnet(&self) -> Result<()> {
        let name = &self.name;
        let advice = format!("or delete the cluster with `mesh dev down --name {name}` and create it again");
        ensure!(
            subnet::claim(Path::new(RUN), name, self.subnet)?,
            "another dev cluster has taken the addresses of {name}: delete that one, {advice}"
        );

        let networks = node_base::host_networks::read().context("cannot list this machine's networks")?;
        match subnet::hidden_routes(&self.ranges(), &networks) {
            Ok(hidden) => {
                for overlap in hidden {
                    eprintln!("warning: {overlap}. While {name} runs, these addresses lead to its nodes");
                }
                Ok(())
            }
            Err(conflict) => {
                bail!("{name} cannot start, because its range {conflict}: disconnect that network, {advice}")
            }
        }
    }

    /// Opens an existing sandbox.
    pub(crate) fn open(name: &str) -> Result<Self> {
        check_prerequisites(name)?;
        Self::find(name)?.with_context(|| {
            let choose = |names| format!(", or choose one of {names} with --name");
            let alternative = Self::list_names().map(choose).unwrap_or_default();
            format!("dev cluster {name:?} not found: create it with `mesh dev up --name {name}`{alternative}")
        })
    }

    /// Lists the sandboxes for a message, or returns `None` if there are none.
    pub(crate) fn list_names() -> Option<String> {
        let names = Self::all().ok().filter(|names| !names.is_empty())?;
        Some(names.join(", "))
    }

    fn find(name: &str) -> Result<Option<Self>> {
        let Some(sandbox) = Self::read(name)? else { return Ok(None) };
        sandbox.nodes().try_for_each(|node| node.ensure_visible())?;
        Ok(Some(sandbox))
    }

    /// Reads a sandbox's record, without looking at its nodes.
    fn read(name: &str) -> Result<Option<Self>> {
        let path = Path::new(PERSISTENT_DIR).join(name).join(RECORD);
        let bytes = host_fs::if_exists(fs::read(&path)).with_context(|| path.display().to_string())?;
        bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose().with_context(|| path.display().to_string())
    }

    /// Removes the sandbox with this name. Returns how many processes were killed, or `None` if it does not exist.
    pub(crate) fn remove_named(name: &str) -> Result<Option<usize>> {
        check_name(name)?;
        let dir = Path::new(PERSISTENT_DIR).join(name);
        if !dir.try_exists().with_context(|| dir.display().to_string())? {
            return Ok(None);
        }

        check_prerequisites(name)?;
        if let Some(sandbox) = Self::find(name)? {
            return sandbox.remove().map(Some);
        }

        // An interrupted command leaves a directory without a record, but no network.
        let first_node = netns::namespace_path(&format!("mesh-{name}-node-1"));
        ensure!(
            !first_node.exists(),
            "{} is missing, and the nodes may still run: put the file back, or reboot and repeat this command",
            dir.join(RECORD).display()
        );
        mounts::remove_all(&dir)?;
        Ok(Some(0))
    }

    /// Returns the names of all sandboxes on this machine.
    pub(crate) fn all() -> Result<Vec<String>> {
        let Ok(entries) = fs::read_dir(PERSISTENT_DIR) else { return Ok(Vec::new()) };
        let mut names: Vec<_> =
            entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        Ok(names)
    }

    fn save(&self) -> Result<()> {
        let dir = self.persistent_dir();
        private::ensure_dir(Path::new(PERSISTENT_DIR), private::OPEN_DIR)?;
        private::ensure_dir(&dir, private::OPEN_DIR)?;

        let path = dir.join(RECORD);
        let saved = host_fs::atomic::write(&path, &serde_json::to_vec_pretty(self)?, 0o644);
        saved.with_context(|| path.display().to_string())
    }

    /// Hides the files of an existing sandbox from other accounts.
    fn make_private(&self) -> Result<()> {
        private::restrict(&self.kubeconfig())?;
        private::restrict(&self.config())?;
        self.nodes().try_for_each(|node| node.make_private())
    }

    /// Returns the directory for persistent data.
    pub(crate) fn persistent_dir(&self) -> PathBuf {
        Path::new(PERSISTENT_DIR).join(&self.name)
    }

    /// Returns the directory of the disk images. It exists only if the nodes have their own disks.
    fn disks_dir(&self) -> PathBuf {
        self.persistent_dir().join("disks")
    }

    /// Returns whether each node has its own disk.
    pub(crate) fn has_disks(&self) -> bool {
        self.disks_dir().exists()
    }

    /// Gives each node of a new sandbox its own disk.
    pub(crate) fn enable_disks(&self) -> Result<()> {
        let name = &self.name;
        ensure!(
            self.has_disks() || !self.nodes().any(|node| node.data_dir().exists()),
            "{name} was created without --disks: run `mesh dev down --name {name}` first"
        );
        ensure!(is_installed("mkfs.ext4"), "mkfs.ext4 missing; run: apt-get install -y e2fsprogs");

        Ok(fs::create_dir_all(self.disks_dir())?)
    }

    /// Returns the directory for runtime state.
    pub(crate) fn run(&self) -> PathBuf {
        Path::new(RUN).join(&self.name)
    }

    /// Returns all nodes.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Node<'_>> + Clone {
        (1..=self.nodes).map(|number| Node { sandbox: self, number })
    }

    /// Returns the sites. A sandbox on one LAN has none.
    pub(crate) fn sites(&self) -> Vec<Site> {
        self.topology.layout(self.subnet)
    }

    /// Returns the network namespaces of the router next to a site's nodes and of the one next to the internet. They
    /// differ only for a double NAT.
    pub(crate) fn router_files(&self, site: &Site) -> [PathBuf; 2] {
        [self.router(site), self.edge_router(site)].map(|router| netns::namespace_path(&router))
    }

    /// Returns the node with this name or number.
    pub(crate) fn node(&self, name: &str) -> Result<Node<'_>> {
        self.nodes()
            .find(|node| node.name() == name || node.number.to_string() == name)
            .with_context(|| format!("{} has no node {name:?}; its nodes are node-1 to node-{}", self.name, self.nodes))
    }

    /// Returns the path of the optional configuration file that all nodes share.
    pub(crate) fn config(&self) -> PathBuf {
        self.persistent_dir().join("config.yaml")
    }

    /// Copies the configuration file for all nodes, which may hold passwords.
    pub(crate) fn set_config(&self, source: &Path) -> Result<()> {
        private::write(&self.config(), &fs::read(source).with_context(|| source.display().to_string())?)
    }

    /// Saves the administrator's kubeconfig for the user who ran sudo.
    pub(crate) fn save_kubeconfig(&self, text: &str) -> Result<()> {
        private::write(&self.kubeconfig(), text.as_bytes())
    }

    /// Returns the path of the kubeconfig that `mesh dev up` wrote.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.persistent_dir().join("kubeconfig")
    }

    /// Returns whether the sandbox has a network. It has none after `mesh dev stop` or a reboot.
    pub(crate) fn is_wired(&self) -> bool {
        netns::namespace_path(&self.switch()).exists()
    }

    /// Creates any missing network namespaces and links, starts the gateway, and mounts the nodes' disks.
    pub(crate) fn wire(&self) -> Result<()> {
        if !self.is_wired() {
            self.reclaim_subnet()?;
        }

        self.nodes().try_for_each(|node| node.mount_disk())?;
        network::wire(self)?;
        gateway::ensure_running(self)
    }

    /// Leaves only the sandbox's files, as a reboot does. Returns how many of the nodes' processes were killed.
    pub(crate) fn stop(&self) -> Result<usize> {
        let killed = self.power_off()?;
        mounts::unmount_below(&self.persistent_dir())?;
        Ok(killed)
    }

    /// Kills the nodes, and removes the network and the runtime state. Returns how many processes were killed.
    fn power_off(&self) -> Result<usize> {
        // Otherwise the last nodes could notice that the first are gone, and evict their pods.
        self.nodes().try_for_each(|node| node.unplug())?;

        let mut killed = 0;
        for node in self.nodes() {
            killed += node.kill_all()?;
        }

        gateway::stop(self)?;
        network::remove(self)?;
        mounts::remove_all(&self.run())?;
        Ok(killed)
    }

    /// Removes the sandbox completely. Returns how many processes were killed.
    fn remove(&self) -> Result<usize> {
        let killed = self.power_off()?;
        for node in self.nodes() {
            // A node with its own disk keeps this outside the sandbox, where it would block the next one of that name.
            NodeMarker::remove(&node.data_dir());
        }

        if !self.has_lost_subnet() {
            subnet::free(Path::new(RUN), self.subnet)?;
        }

        // The record goes last, so that a second run can finish the job.
        let dir = self.persistent_dir();
        mounts::unmount_below(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if !path.ends_with(RECORD) {
                host_fs::remove_tree(&path).with_context(|| path.display().to_string())?;
            }
        }
        mounts::remove_all(&dir)?;

        for dir in [RUN, PERSISTENT_DIR] {
            // This succeeds only after the last sandbox is removed.
            let _ = fs::remove_dir(dir);
        }
        Ok(killed)
    }

    /// Returns whether another sandbox has taken this one's subnet, as release 0.4.0 could after a reboot.
    fn has_lost_subnet(&self) -> bool {
        subnet::holder(Path::new(RUN), self.subnet).is_some_and(|holder| holder != self.name)
    }
}

fn check_name(name: &str) -> Result<()> {
    let errors = api::names::dns1123_label(name);
    ensure!(
        errors.is_empty() && name.len() <= MAX_NAME,
        "--name {name:?}: expected up to {MAX_NAME} lower case letters, digits and '-'"
    );
    Ok(())
}

/// Checks the name, root privileges and the required binaries.
fn check_prerequisites(name: &str) -> Result<()> {
    check_name(name)?;
    ensure!(nix::unistd::geteuid().is_root(), "mesh dev creates network namespaces: run it as root");

    let missing: Vec<_> = PROGRAMS.iter().filter(|(program, _)| !is_installed(program)).collect();
    if missing.is_empty() {
        return Ok(());
    }

    let programs: Vec<_> = missing.iter().map(|(program, _)| *program).collect();
    let mut packages: Vec<_> = missing.iter().map(|(_, package)| *package).collect();
    packages.dedup();
    bail!("{} missing; run: apt-get install -y {}", programs.join(", "), packages.join(" "))
}

/// The required binaries and their Debian packages.
const PROGRAMS: &[(&str, &str)] = &[
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("containerd", "containerd"),
    ("runc", "runc"),
    ("nsenter", "util-linux"),
    ("setsid", "util-linux"),
    ("unshare", "util-linux"),
];

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandbox_without_sites_is_stored_as_in_earlier_releases() {
        let stored = r#"{"name":"dev","nodes":3,"subnet":1}"#;
        let sandbox: Sandbox = serde_json::from_str(stored).unwrap();
        assert_eq!(sandbox.node("2").unwrap().site(), None);
        assert_eq!(serde_json::to_string(&sandbox).unwrap(), stored);
        assert_eq!(sandbox.lan().node(2).to_string(), "10.89.1.12");
    }

    #[test]
    fn a_sandbox_in_another_block_keeps_its_addresses() {
        let stored = r#"{"name":"dev","nodes":3,"subnet":128,"block":[172,16]}"#;
        let sandbox: Sandbox = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&sandbox).unwrap(), stored);
        assert_eq!(sandbox.lan().node(2).to_string(), "172.16.128.12");
    }
}
