//! The shims, which are the parents of the containers' processes.

pub(super) mod groups;
pub(super) mod processes;
