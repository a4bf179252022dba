//! Runs the commands that a pod's annotations request before and after a backup of its volumes.

use std::io;
use std::time::Duration;

use api::kinds::pod::is_terminal;
use api::kinds::read::items;
use api::meta;
use api_json::Value;
use container_runtime::ContainerState;
use kubelet::context::KubeletContext;
use kubelet::prober::Prober;
use kubelet_core::probe::Check;
use tokio::time::timeout;

use super::Worker;

/// The annotations with the commands.
pub(super) const PRE: &str = "local.mesh.dev/pre-backup-hook";
pub(super) const POST: &str = "local.mesh.dev/post-backup-hook";

/// The annotation that names the container. The default is the first one that mounts the volume.
const CONTAINER: &str = "local.mesh.dev/hook-container";

/// A hook is killed after this time.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);

impl Worker {
    /// Runs one of the hooks in each pod of the volume that has it. Returns whether any did.
    pub(super) fn run_hooks(&self, annotation: &str) -> io::Result<bool> {
        let (Some(kubelet), mut has_run) = (self.kubelet()?, false) else { return Ok(false) };
        for pod in self.pods(&kubelet).iter().filter(|pod| !is_terminal(pod)) {
            let Some(text) = meta::annotation(pod, annotation).filter(|text| !text.trim().is_empty()) else { continue };
            let running = async {
                let result = timeout(HOOK_TIMEOUT, self.run_hook(&kubelet, pod, command(text))).await;
                let result = result.unwrap_or_else(|_| Err(format!("it did not finish within {HOOK_TIMEOUT:?}")));
                result.map_err(|why| io::Error::other(format!("{annotation} of pod {} failed: {why}", meta::name(pod))))
            };
            // A post hook undoes a pre hook, so it runs even if the task was stopped.
            if annotation == POST {
                self.bridge.runtime.block_on(running)?
            } else {
                self.bridge.block_on(running)?
            }
            has_run = true;
        }
        Ok(has_run)
    }

    async fn run_hook(&self, kubelet: &KubeletContext, pod: &Value, command: Vec<String>) -> Result<(), String> {
        let is_volume = |mount: &Value| self.volume_names(pod).any(|name| *name == mount["name"]);
        let mounts =
            |container: &&Value| container["volumeMounts"].as_array().is_some_and(|all| all.iter().any(is_volume));
        let name = meta::annotation(pod, CONTAINER)
            .or_else(|| items(pod, "/spec/containers").iter().find(mounts)?["name"].as_str());
        let name = name.ok_or_else(|| format!("no container mounts the volume; set {CONTAINER}"))?;
        let containers = kubelet.runtime.containers_of_pod(meta::uid(pod)).await.map_err(|error| error.to_string())?;
        let found =
            containers.into_iter().find(|one| one.name == name && matches!(one.state, ContainerState::Running { .. }));
        let container = found.ok_or_else(|| format!("container {name} is not running"))?.id;
        // The message repeats the command, which can contain a password and leaves no room for the output.
        let repeated = format!("command '{}'", command.join(" "));
        let result = Prober { runtime: &*kubelet.runtime, container }.hook(&Check::Exec { command }).await;
        result.map_err(|why| why.replacen(&repeated, "the command", 1))
    }
}

/// A JSON array is a program and its arguments. Any other text is a shell command.
fn command(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| ["/bin/sh", "-c", text].map(str::to_owned).into())
}
