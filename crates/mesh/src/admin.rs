//! Serves the requests of CLI commands.
//!
//! [`admin_protocol`] defines the requests. They arrive through the admin socket, through the API, or from another
//! member (ADR 147).

pub(crate) mod actor_tree;
mod addresses;
mod api_backend;
pub(crate) mod api_probe;
mod audit;
mod backup;
mod backup_key;
mod caller;
pub(crate) mod credentials;
mod dispatch;
mod forward;
mod images;
mod issuance;
mod leave;
pub(crate) mod local;
mod paths;
pub(crate) mod ping;
mod pod_ranges;
mod raft;
pub(crate) mod revocation;
mod root_kubeconfig;
mod secrets;
pub(crate) mod server;
pub(crate) mod status;
mod tokens;
mod volumes;

use std::time::Duration;

/// Maximum request size in bytes.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent requests from one class of remote callers.
const COMMANDS_MAX: usize = 32;
