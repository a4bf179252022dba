//! Opens the configured container runtime.

use std::sync::Arc;

use container_runtime::{ContainerRuntime, Containerd, ContainerdConfig};
use node_base::config::Config;
use node_base::errors::error_chain;

use super::StartError;

/// The runtime's subdirectory of the state directory.
const STATE: &str = "containers";

/// Returns the runtime if this node runs pods. It does not connect yet, so the node starts and serves the API even if
/// containerd is down.
pub(crate) fn open(config: &Config) -> Result<Option<Arc<dyn ContainerRuntime>>, StartError> {
    if !config.pods {
        return Ok(None);
    }
    if let Some(machine) = &config.machine {
        return Ok(Some(machine.runtime.clone()));
    }

    // The same binary provides the container helpers `mesh logger` and `mesh pause`.
    let helper = std::env::current_exe().map_err(|error| StartError::Runtime(error_chain(&error)))?;
    let containerd = ContainerdConfig {
        socket: config.containerd.socket.clone(),
        namespace: config.containerd.namespace.clone(),
        snapshotter: config.containerd.snapshotter.clone(),
        registries: config.containerd.registry_sources(),
        config: config.containerd.config.clone(),
        state: config.state_dir.join(STATE),
        helper,
    };

    let containerd = Containerd::open(containerd).map_err(|error| StartError::Runtime(error_chain(&error)))?;
    Ok(Some(Arc::new(containerd)))
}
