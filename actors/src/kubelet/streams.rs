//! Gives the API server access to the logs, exec and port forwarding of pods on any node.
//!
//! The local runtime serves this node's pods (`LocalStreams`). Other nodes' pods are requested with calls (`remote`),
//! which `serve` handles there. Only voters may make these calls, because they have authorized the user. A user's
//! stream cannot be repeated, so it uses a durable connection.

mod remote;
mod serve;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use apiserver::streams::{Command, Duplex, Kubelets, Log, LogOptions, PodTarget, Process, StreamError};
use async_trait::async_trait;
use membership::ping;
use net_cluster::{Endpoint, NodeId};
use node_base::handles::pod_streams::LocalStreams;
use node_base::handles::{LocalNode, Members};

pub(crate) use serve::register;

/// Timeout of the ping that checks the connection to a node. The request is sent even if the ping fails.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a forwarded connection waits for its node. kubectl exits if one of them fails, so this outlasts a network
/// drop of 8 s.
const FORWARD_REDIAL_PERIOD: Duration = Duration::from_secs(10);

/// Routes stream requests to the node that runs the pod.
#[derive(Clone)]
pub(crate) struct NodeStreams {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) streams: Arc<LocalStreams>,
}

/// Where a pod runs.
enum PodLocation {
    Local,
    Remote(NodeId),
}

impl NodeStreams {
    fn locate(&self, target: &PodTarget) -> Result<PodLocation, StreamError> {
        if target.node == self.node.name {
            return Ok(PodLocation::Local);
        }

        let peers = self.members.peers.load();
        let node = peers.iter().find(|peer| peer.name == target.node).map(|peer| peer.id);
        let missing = || StreamError::Unreachable(format!("node {:?} is not a member of this cluster", target.node));
        node.map(PodLocation::Remote).ok_or_else(missing)
    }
}

#[async_trait]
impl Kubelets for NodeStreams {
    async fn logs(&self, target: &PodTarget, options: &LogOptions) -> Result<Log, StreamError> {
        match self.locate(target)? {
            PodLocation::Local => self.streams.logs(target, options).await,
            PodLocation::Remote(node) => remote::logs(&self.endpoint.durable(), node, target, options).await,
        }
    }

    async fn exec(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        match self.locate(target)? {
            PodLocation::Local => self.streams.exec(target, command).await,
            PodLocation::Remote(node) => remote::exec(&self.endpoint.durable(), node, target, command).await,
        }
    }

    async fn attach(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        match self.locate(target)? {
            PodLocation::Local => self.streams.attach(target, command).await,
            PodLocation::Remote(node) => remote::attach(&self.endpoint.durable(), node, target, command).await,
        }
    }

    async fn port_forward(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        match self.locate(target)? {
            PodLocation::Local => self.streams.port_forward(target, port).await,
            PodLocation::Remote(node) => {
                let dial = self.endpoint.durable().redialing_for(FORWARD_REDIAL_PERIOD);
                remote::port_forward(&dial, node, target, port).await
            }
        }
    }

    async fn connect(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        match self.locate(target)? {
            PodLocation::Local => self.streams.port_forward(target, port).await,
            PodLocation::Remote(node) => {
                // A pooled connection to a process that has exited appears open until its successor rejects a packet.
                // Ping first, so that the rejected packet is not the request, which may not be safe to retry.
                let _ = ping::ping(&self.endpoint, node, PING_TIMEOUT).await;
                remote::port_forward(&self.endpoint, node, target, port).await
            }
        }
    }
}
