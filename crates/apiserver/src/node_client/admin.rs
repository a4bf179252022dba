//! The interface through which the API server hands cluster commands to its node (ADR 147).

use std::net::IpAddr;
use std::sync::Arc;

pub use admin_protocol::Operation;
use auth::{Attributes, User};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::io::DuplexStream;

use super::images::GROUP;
use crate::credentials::presented::PresentedCredential;

/// Returns what a user must be authorized to do for an operation.
pub(crate) fn attributes(operation: Operation, user: &User) -> Attributes<'_> {
    Attributes { version: "v1", ..Attributes::resource(user, operation.verb, GROUP, operation.resource, "", "") }
}

/// A request that has passed the filter chain.
#[derive(Debug)]
pub struct AdminCall {
    /// The operation that was authorized. The backend must reject a body that belongs to another.
    pub operation: Operation,
    /// The authenticated user.
    pub user: User,
    /// The credential that authenticated `user`.
    pub credential: Arc<PresentedCredential>,
    /// The user that `user` acts as.
    pub impersonated: Option<User>,
    /// The address of the client's connection.
    pub address: Option<IpAddr>,
    /// The command, in a format that only the backend knows.
    pub body: Bytes,
}

/// The outcome of an [`AdminCall`].
#[derive(Debug)]
pub enum AdminReply {
    /// The command succeeded with this JSON value.
    Json(Vec<u8>),
    /// The command succeeded, and its result is too large to buffer.
    Stream(DuplexStream),
    /// The body is not a request of the authorized operation.
    Invalid,
    /// Too many commands are running.
    Busy,
    /// The command failed with this message for the user.
    Failed(String),
}

/// Carries out cluster commands.
pub trait AdminBackend: std::fmt::Debug + Send + Sync {
    /// Runs one command, and records it in the audit log even if the future is dropped.
    fn call(&self, call: AdminCall) -> BoxFuture<'_, AdminReply>;
}
