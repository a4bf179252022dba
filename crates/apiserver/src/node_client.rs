//! The interfaces through which the API server calls nodes. The node process implements them.

pub mod admin;
pub mod images;
pub mod kubelet;
pub mod monitoring;
