//! The Kubernetes version that this server reports.

/// The Kubernetes version reported by `/version`.
pub const GIT_VERSION: &str = concat!("v1.36.0+mesh.", env!("CARGO_PKG_VERSION"));
