//! Starts a [`Workload`] on either kind of test cluster.

use std::net::SocketAddr;

use anyhow::{Context, Result};

use super::{Load, Workload};
use crate::{Cluster, Sandbox};

impl Cluster {
    /// Starts a workload on all nodes.
    ///
    /// # Errors
    /// See [`Workload::start`].
    pub fn start_workload(&self, load: Load) -> Result<Workload> {
        let nodes: Vec<SocketAddr> = self.nodes.iter().map(|node| node.ports.api).collect();
        let first = self.nodes.first().context("the cluster has no nodes")?;
        Workload::start(&std::fs::read_to_string(self.kubeconfig(first))?, &nodes, load)
    }
}

impl Sandbox {
    /// Starts a workload on all nodes.
    ///
    /// # Errors
    /// See [`Workload::start`].
    pub fn start_workload(&self, load: Load) -> Result<Workload> {
        self.start_workload_on(&self.names(), load)
    }

    /// Starts a workload on these nodes.
    ///
    /// # Errors
    /// See [`Workload::start`].
    pub fn start_workload_on(&self, nodes: &[String], load: Load) -> Result<Workload> {
        let servers = nodes.iter().map(|node| Ok(self.access(node)?.server)).collect::<Result<Vec<_>>>()?;
        let path = self.root().join(format!("{}.kubeconfig", nodes.first().context("the sandbox has no nodes")?));
        Workload::start(&std::fs::read_to_string(path)?, &servers, load)
    }
}
