//! Gives the API server access to the logs, exec and port forwarding of pods on any node.
//!
//! The local runtime serves this node's pods ([`LocalStreams`]). Other nodes' pods are requested over `mesh/rpc/1`
//! (`remote`) and handled there by `serve`. Only voters may make these calls, because they have authorized the user.

mod remote;
mod serve;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use apiserver::streams::{Command, Duplex, Kubelets, LogOptions, Place, Process, StreamError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use net_cluster::NodeId;

pub use serve::serve;
pub use wire::METHODS;

use crate::context::Context;
use crate::membership::echo;

/// Timeout of the ping that checks the connection to a node. The request is sent even if the ping fails.
const ECHO_LIMIT: Duration = Duration::from_secs(1);

/// Routes stream requests to the node that runs the pod.
pub struct Nodes {
    context: Arc<Context>,
}

/// Where a pod runs.
enum Way {
    Here,
    There(NodeId),
}

impl Nodes {
    /// Creates a router for this node.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context }
    }

    async fn way(&self, place: &Place) -> Result<Way, StreamError> {
        if place.node == self.context.name {
            return Ok(Way::Here);
        }
        let peers = self.context.peers.load();
        let node = peers.iter().find(|peer| peer.name == place.node).map(|peer| peer.id);
        let missing = || StreamError::Unreachable(format!("node {:?} is not a member of this cluster", place.node));
        let node = node.ok_or_else(missing)?;
        // A connection to a process that has exited appears open until its successor rejects a packet. Ping first, so
        // that the rejected packet is not a command, which must not be retried.
        let _ = echo::ask(&self.context, node, ECHO_LIMIT).await;
        Ok(Way::There(node))
    }
}

#[async_trait]
impl Kubelets for Nodes {
    async fn logs(&self, place: &Place, options: &LogOptions) -> Result<BoxStream<'static, Bytes>, StreamError> {
        match self.way(place).await? {
            Way::Here => self.context.streams.logs(place, options).await,
            Way::There(node) => remote::logs(&self.context.endpoint, node, place, options).await,
        }
    }

    async fn exec(&self, place: &Place, command: &Command) -> Result<Process, StreamError> {
        match self.way(place).await? {
            Way::Here => self.context.streams.exec(place, command).await,
            Way::There(node) => remote::exec(&self.context.endpoint, node, place, command).await,
        }
    }

    async fn attach(&self, place: &Place, command: &Command) -> Result<Process, StreamError> {
        match self.way(place).await? {
            Way::Here => self.context.streams.attach(place, command).await,
            Way::There(node) => remote::attach(&self.context.endpoint, node, place, command).await,
        }
    }

    async fn port_forward(&self, place: &Place, port: u16) -> Result<Box<dyn Duplex>, StreamError> {
        match self.way(place).await? {
            Way::Here => self.context.streams.port_forward(place, port).await,
            Way::There(node) => remote::port_forward(&self.context.endpoint, node, place, port).await,
        }
    }
}
