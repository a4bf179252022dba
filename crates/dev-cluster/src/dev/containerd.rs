//! Configures a node's containerd and cleans up what it leaves outside its directories.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// Writes containerd's configuration. The CRI plugin is disabled, because Mesh uses containerd's own API.
pub(super) fn configure(file: &Path, root: &Path, state: &Path, socket: &Path) -> Result<()> {
    let text = format!(
        "version = 2\n\
         root = {root:?}\n\
         state = {state:?}\n\
         disabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n\
         [grpc]\n  address = {socket:?}\n\
         [ttrpc]\n  address = \"{}.ttrpc\"\n",
        socket.display()
    );
    fs::write(file, text).with_context(|| file.display().to_string())
}

/// Removes the sockets of killed shims. All containerd instances on a machine share the directory that holds them.
pub(super) fn remove_shim_sockets(state: &Path) {
    let tasks = state.join("io.containerd.runtime.v2.task");
    let bundles = dirs(&tasks).into_iter().flat_map(|namespace| dirs(&namespace));
    for bundle in bundles {
        if let Some(socket) = shim_address(&bundle).unwrap_or_default().trim().strip_prefix("unix://") {
            // The socket may already be gone.
            let _ = fs::remove_file(socket);
        }
    }
}

/// Reads a shim's address from `bootstrap.json` (containerd 2) or `address` (containerd 1).
fn shim_address(bundle: &Path) -> Option<String> {
    let Ok(json) = fs::read(bundle.join("bootstrap.json")) else {
        return fs::read_to_string(bundle.join("address")).ok();
    };
    serde_json::from_slice::<api_json::Value>(&json).ok()?["address"].as_str().map(str::to_owned)
}

fn dirs(path: &Path) -> Vec<std::path::PathBuf> {
    fs::read_dir(path).map(|entries| entries.flatten().map(|entry| entry.path()).collect()).unwrap_or_default()
}
