//! The Kubernetes version that this server reports.

/// The API level served, as `/version` tells it.
pub const GIT_VERSION: &str = concat!("v1.36.0+mesh.", env!("CARGO_PKG_VERSION"));
