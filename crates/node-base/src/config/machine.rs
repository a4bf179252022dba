//! A simulated machine, for running many nodes in one process as `examples/swarm` does.

use std::fmt;
use std::sync::Arc;

use container_runtime::ContainerRuntime;
use net_pod::interface::Network;

/// A node's simulated container runtime and pod network.
#[derive(Clone)]
pub struct Machine {
    /// Replaces containerd.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Replaces the kernel's network namespaces.
    pub network: Arc<dyn Network>,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Machine")
    }
}
