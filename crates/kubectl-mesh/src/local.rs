//! The interface to the node on this machine. `mesh` provides it, and `kubectl mesh` does not.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::status::Status;
use anyhow::{Context, Result};
use api_json::Value;
use async_trait::async_trait;

use crate::target::Frames;

static NODE: OnceLock<&dyn LocalNode> = OnceLock::new();

/// What this user can see of a node in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Running,
    /// A member is stopped, or the machine waits for its cluster. A command must not go to another cluster meanwhile.
    Stopped,
    /// The data directory belongs to another user.
    Inaccessible,
    Absent,
}

/// Reaches the node in a data directory.
#[async_trait(?Send)]
pub trait LocalNode: Sync {
    async fn presence(&self, data_dir: &Path) -> Presence;

    /// Returns why no node is running, if the data directory has had one.
    fn explain_absence(&self, data_dir: &Path) -> Option<String>;

    /// Sends a request, and waits up to `limit` for its response.
    async fn call(&self, data_dir: &Path, request: &Request, limit: Duration) -> Result<Value>;

    /// Sends a request, and returns its response and the frames that follow it.
    async fn stream(&self, data_dir: &Path, request: &Request) -> Result<(Value, Frames)>;

    /// Waits for the node to start and to become ready, and returns its last status.
    async fn wait_until_ready(&self, data_dir: &Path, seconds: u64) -> Result<Status>;
}

/// Lets the commands of this process reach a local node. Only the first call has an effect.
pub fn register(node: &'static dyn LocalNode) {
    NODE.get_or_init(|| node);
}

/// Returns the registered interface, or `None` in `kubectl mesh`.
pub(crate) fn registered() -> Option<&'static dyn LocalNode> {
    NODE.get().copied()
}

pub(crate) fn require() -> Result<&'static dyn LocalNode> {
    registered()
        .context("`kubectl mesh` cannot reach the node on this machine: run this command with `mesh` on the node")
}
