//! Blocking access to the nodes, for the checker and for planning faults.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use admin_protocol::Request;
use admin_protocol::status::{MemberStatus, Status};
use anyhow::{Context, Result};
use chaos_checker::{Checker, Cluster, Lan, Machine, Problem, Settings};
use membership_core::Role;
use tokio::runtime::Handle;

use super::repertoire::Topology;
use crate::chaos::{Chaos, Health, Target};
use crate::dev::sites::{Site, SiteKind};

pub(super) struct Access {
    pub(super) chaos: Chaos,
    pub(super) nodes: Vec<String>,
    runtime: Handle,
    interrupted: Arc<AtomicBool>,
}

impl Access {
    pub(super) fn new(chaos: Chaos, runtime: Handle, interrupted: Arc<AtomicBool>) -> Result<Self> {
        let nodes = chaos.target().nodes()?.into_iter().map(|node| node.name).collect();
        Ok(Self { chaos, nodes, runtime, interrupted })
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    pub(super) fn health(&self, node: &str) -> Health {
        self.runtime.block_on(self.chaos.target().health(node))
    }

    pub(super) fn settings(self: &Arc<Self>, timeline: Option<PathBuf>) -> Result<Settings> {
        let first = self.nodes.first().context("the cluster has no nodes")?;
        let api_address = match self.chaos.target() {
            Target::Dev(sandbox) => sandbox.node(first)?.address().into(),
            Target::Compose(compose) => compose.handle(first)?.address,
        };

        Ok(Settings {
            cluster: self.clone(),
            nodes: self.nodes.clone(),
            api_address,
            binary: std::env::current_exe()?,
            has_sites: self.has_sites(),
            lan: self.lan(),
            upstream_name: None,
            priority_class: None,
            timeline,
            interrupted: self.interrupted.clone(),
        })
    }

    fn has_sites(&self) -> bool {
        matches!(self.chaos.target(), Target::Dev(sandbox) if !sandbox.topology.is_empty())
    }

    /// Returns the LAN from which the checker calls the pool and API addresses. Without sites, the client is the host.
    /// With sites, the host is on no node's LAN, so the client is the router of the largest LAN.
    fn lan(&self) -> Option<Lan> {
        let sandbox = match self.chaos.target() {
            Target::Dev(sandbox) if self.has_sites() => sandbox,
            _ => return Some(Lan { namespace: "/proc/self/ns/net".into(), nodes: self.nodes.clone() }),
        };

        let lan_of = |site: &Site| {
            let [namespace, _] = sandbox.router_files(site);
            let nodes = sandbox.nodes().filter(|node| node.site().as_ref() == Some(site));
            Lan { namespace, nodes: nodes.map(|node| node.name()).collect() }
        };
        sandbox
            .sites()
            .iter()
            .filter(|site| site.kind != SiteKind::Public)
            .map(lan_of)
            .max_by_key(|lan| lan.nodes.len())
    }

    /// Returns the current roles, which faults change.
    pub(super) fn topology(&self, checker: &Checker) -> Result<Topology> {
        let target = self.chaos.target();
        let status = self.nodes.iter().find_map(|node| self.runtime.block_on(target.status(node)).ok());
        let Status { members, leader, .. } = status.context("no node responds to `mesh status`")?;

        let names = |selected: fn(&MemberStatus) -> bool| -> Vec<String> {
            members.iter().filter(|member| selected(member)).map(|member| member.name.clone()).collect()
        };
        let behind_nat = target.behind_nat();

        Ok(Topology {
            nodes: self.nodes.clone(),
            voters: names(|member| member.role == Role::Voter),
            relays: if behind_nat.is_empty() { self.nodes.clone() } else { names(|member| member.relay) },
            busy_relay: behind_nat.last().and_then(|node| self.runtime.block_on(target.relay_of(node, None)).ok()),
            behind_nat,
            leader,
            pool_holder: checker.pool_holder(),
            api_holder: checker.api_holder(),
            volume_node: checker.failover_node(),
            has_disks: target.can_cut_power(),
            can_readdress: target.can_readdress(),
            is_compose: matches!(target, Target::Compose(_)),
        })
    }
}

impl Cluster for Access {
    fn machine(&self, node: &str) -> io::Result<Machine> {
        self.chaos.target().machine(node).map_err(io::Error::other)
    }

    fn problems(&self, node: &str) -> Option<Vec<Problem>> {
        self.runtime.block_on(self.chaos.target().call(node, &Request::Problems)).ok()
    }

    fn import_image(&self, node: &str, archive: &Path) -> io::Result<()> {
        let imported = self.runtime.block_on(self.chaos.target().import_image(node, archive)).map(drop);
        imported.with_context(|| format!("cannot import the test image into {node}")).map_err(io::Error::other)
    }
}
