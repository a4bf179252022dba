//! Gives the API server access to the logs, exec and port forwarding of pods on any node.
//!
//! The local runtime serves this node's pods (`LocalStreams`). Other nodes' pods are requested over `mesh/rpc/2`
//! (`remote`) and handled there by `serve`. Only voters may make these calls, because they have authorized the user.

mod remote;
mod serve;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use apiserver::streams::{Command, Duplex, Kubelets, LogOptions, PodTarget, Process, StreamError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use membership::ping;
use net_cluster::{Endpoint, NodeId};
use node_base::handles::pod_streams::LocalStreams;
use node_base::handles::{LocalNode, Members};

pub(crate) use serve::register;

/// Timeout of the ping that checks the connection to a node. The request is sent even if the ping fails.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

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
    async fn locate(&self, target: &PodTarget) -> Result<PodLocation, StreamError> {
        if target.node == self.node.name {
            return Ok(PodLocation::Local);
        }

        let peers = self.members.peers.load();
        let node = peers.iter().find(|peer| peer.name == target.node).map(|peer| peer.id);
        let missing = || StreamError::Unreachable(format!("node {:?} is not a member of this cluster", target.node));
        let node = node.ok_or_else(missing)?;

        // A connection to a process that has exited appears open until its successor rejects a packet. Ping first, so
        // that the rejected packet is not a command, which must not be retried.
        let _ = ping::ping(&self.endpoint, node, PING_TIMEOUT).await;
        Ok(PodLocation::Remote(node))
    }
}

#[async_trait]
impl Kubelets for NodeStreams {
    async fn logs(&self, target: &PodTarget, options: &LogOptions) -> Result<BoxStream<'static, Bytes>, StreamError> {
        match self.locate(target).await? {
            PodLocation::Local => self.streams.logs(target, options).await,
            PodLocation::Remote(node) => remote::logs(&self.endpoint, node, target, options).await,
        }
    }

    async fn exec(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        match self.locate(target).await? {
            PodLocation::Local => self.streams.exec(target, command).await,
            PodLocation::Remote(node) => remote::exec(&self.endpoint, node, target, command).await,
        }
    }

    async fn attach(&self, target: &PodTarget, command: &Command) -> Result<Process, StreamError> {
        match self.locate(target).await? {
            PodLocation::Local => self.streams.attach(target, command).await,
            PodLocation::Remote(node) => remote::attach(&self.endpoint, node, target, command).await,
        }
    }

    async fn port_forward(&self, target: &PodTarget, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        match self.locate(target).await? {
            PodLocation::Local => self.streams.port_forward(target, port).await,
            PodLocation::Remote(node) => remote::port_forward(&self.endpoint, node, target, port).await,
        }
    }
}
