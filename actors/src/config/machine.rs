//! What stands in for a machine where many nodes share one process: `examples/swarm`. Main type: [`Machine`].

use std::fmt;
use std::sync::Arc;

use kubelet_agent::network::Network;
use runtime::ContainerRuntime;

/// Who runs a node's containers, and who attaches its pods.
#[derive(Clone)]
pub struct Machine {
    /// In place of containerd.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// In place of the kernel's namespaces.
    pub network: Arc<dyn Network>,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Machine")
    }
}
