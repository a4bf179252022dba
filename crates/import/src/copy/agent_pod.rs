//! A temporary pod that mounts volumes and runs the agent on them.

use std::rc::Rc;
use std::time::Duration;

use api::quantity::Quantity;
use api_json::{Value, json};
use import_core::Resource;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::agent::{Request, SUBCOMMAND, Task};
use super::binary::{self, LOADER, PROGRAM};
use super::exec::{CONTAINER, Process};
use crate::cluster::{Cluster, core, items, path, text, wait};
use crate::session::Session;
use crate::{Error, pods};

/// An `emptyDir` for the binary, the manifests and the checksums.
const WORK: &str = "/mesh-import";

/// Covers pulling a small image and attaching a volume.
const START_LIMIT: Duration = Duration::from_secs(180);

/// Covers uploading the binary over a thin link, or measuring millions of files.
const COMMAND_LIMIT: Duration = Duration::from_secs(3600);

/// Exits promptly on deletion, or after 30 days if the pod is forgotten.
const IDLE_SCRIPT: &str = "trap exit TERM; sleep 2592000 & wait";

/// Writes `$1` bytes of standard input to the executable file `$0`.
const UPLOAD_SCRIPT: &str = r#"dd of="$0" bs=65536 count="$1" iflag=fullblock,count_bytes && chmod +x "$0""#;

/// Where a pod runs. Volumes with the same placement share a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Placement {
    pub(super) namespace: String,
    pub(super) node: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
}

pub(super) struct AgentPod {
    cluster: Cluster,
    resource: Resource,
    description: String,
    volume_count: usize,
    /// See [`Request::eviction_threshold`].
    eviction_threshold: u64,
    /// The command that runs `mesh`.
    program: Vec<String>,
}

/// One volume of a running [`AgentPod`].
pub(crate) struct Mount {
    pod: Rc<AgentPod>,
    index: usize,
}

impl AgentPod {
    /// Creates the pod. `volumes` are entries of `spec.volumes` without their names.
    pub(super) async fn create(
        session: &Session,
        side: Side,
        placement: &Placement,
        volumes: &[Value],
    ) -> Result<Self, Error> {
        let cluster = if side == Side::Source { &session.source } else { &session.target };
        let spec = spec(side, placement, volumes, &session.settings.helper_image);

        let eviction_threshold = match (side, &placement.node) {
            (Side::Target, Some(node)) => unallocatable_bytes(&cluster.get(&path(&core("Node", "", node))).await?),
            // The source's volumes are only read.
            _ => 0,
        };

        // Only root can set the owners of files, and the level `restricted` does not allow root.
        let creator = if side == Side::Source { cluster.clone() } else { cluster.exempt_from_pod_security() };
        let resource = pods::create(&creator, &session.run_id, &placement.namespace, spec).await?;

        let node = placement.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let description = format!("the temporary pod{node} in {}", cluster.name);
        let program = vec![PROGRAM.to_owned()];
        Ok(Self {
            cluster: cluster.clone(),
            resource,
            description,
            volume_count: volumes.len(),
            eviction_threshold,
            program,
        })
    }

    /// Waits until the pod runs, installs the agent, and returns the volumes in their order.
    pub(super) async fn into_mounts(mut self) -> Result<Vec<Mount>, Error> {
        if let Err(error) = wait(START_LIMIT, async || self.obstacle().await).await {
            return Err(match (error, pods::latest_warning(&self.cluster, &self.resource).await) {
                (Error::TimedOut { .. }, Some(cause)) => Error::PodFailed { pod: self.description, cause },
                (error, _) => error,
            });
        }

        self.install().await?;

        let pod = Rc::new(self);
        Ok((0..pod.volume_count).map(|index| Mount { pod: pod.clone(), index }).collect())
    }

    /// Describes why the pod is not running yet, or returns `None` once it is. Fails if it never will.
    async fn obstacle(&self) -> Result<Option<String>, Error> {
        let pod = self.cluster.get(&path(&self.resource)).await?;
        let status = &pod["status"];
        let failure = |cause| Err(Error::PodFailed { pod: self.description.clone(), cause });

        if let Some(message) = items(&status["containerStatuses"]).iter().find_map(pods::pull_failure) {
            return failure(format!("{message}; choose a BusyBox image that both clusters have with --helper-image"));
        }

        if pods::has_finished(&pod) {
            let exit = &status["containerStatuses"][0]["state"]["terminated"];
            return failure(format!("it has exited. {}{}", text(&status["message"]), text(&exit["message"])));
        }

        Ok((status["phase"] != "Running").then(|| format!("{} is pending", self.description)))
    }

    /// Uploads this binary, unless the image has one.
    async fn install(&mut self) -> Result<(), Error> {
        // The command prints nothing if the image has `mesh`.
        let architecture = self.run(&["sh", "-c", "command -v mesh >/dev/null || uname -m >&2"], &[]).await?;
        match String::from_utf8_lossy(&architecture).trim() {
            "" => return Ok(()),
            std::env::consts::ARCH => {}
            other => {
                return Err(Error::OtherArchitecture { pod: self.description.clone(), architecture: other.into() });
            }
        }

        let files = binary::files().map_err(Error::OwnBinary)?;
        for (name, file) in &files {
            let content = tokio::fs::read(file).await.map_err(Error::OwnBinary)?;
            let destination = format!("{WORK}/{name}");
            self.run(&["sh", "-c", UPLOAD_SCRIPT, &destination, &content.len().to_string()], &content).await?;
        }

        self.program.clear();
        if files.contains_key(LOADER) {
            self.program.extend([format!("{WORK}/{LOADER}"), "--library-path".to_owned(), WORK.to_owned()]);
        }
        self.program.push(format!("{WORK}/{PROGRAM}"));
        Ok(())
    }

    async fn start(&self, command: &[&str]) -> Result<Process, Error> {
        Process::start(&self.cluster, &self.resource, &self.description, command).await
    }

    async fn run(&self, command: &[&str], stdin: &[u8]) -> Result<Vec<u8>, Error> {
        self.finish(self.start(command).await?, stdin).await
    }

    /// Waits until a process has succeeded, and returns its standard error.
    async fn finish(&self, process: Process, stdin: &[u8]) -> Result<Vec<u8>, Error> {
        let Process { mut input, mut output } = process;
        let write = async {
            input.write(stdin).await;
            Ok(())
        };
        let read = async {
            while output.next().await?.is_some() {}
            Ok(())
        };

        let Ok(result) = timeout(COMMAND_LIMIT, futures::future::try_join(write, read)).await else {
            let waiting_for = format!("{} does not respond", self.description);
            return Err(Error::TimedOut { limit: COMMAND_LIMIT, waiting_for });
        };
        result.map(|_| output.stderr)
    }
}

impl Mount {
    pub(super) async fn start(&self, task: Task) -> Result<Process, Error> {
        let request = Request {
            task,
            volume: mount_path(self.index).into(),
            work: format!("{WORK}/{}", self.index).into(),
            eviction_threshold: self.pod.eviction_threshold,
        };
        let request = serde_json::to_string(&request).map_err(Error::Json)?;

        let command: Vec<&str> = self.pod.program.iter().map(String::as_str).chain([SUBCOMMAND, &request]).collect();
        self.pod.start(&command).await
    }

    /// Runs a task that has no peer, and returns its result.
    pub(super) async fn run<T: DeserializeOwned>(&self, task: Task) -> Result<T, Error> {
        let result = self.pod.finish(self.start(task).await?, &[]).await?;
        serde_json::from_slice(&result).map_err(Error::Json)
    }
}

/// Returns the disk space that a Node keeps from its pods: the eviction threshold and any reservation.
fn unallocatable_bytes(node: &Value) -> u64 {
    let bytes = |field: &str| {
        let quantity = Quantity::from_json(&node["status"][field]["ephemeral-storage"]);
        quantity.map_or(0, |quantity| quantity.value().unsigned_abs())
    };

    bytes("capacity").saturating_sub(bytes("allocatable"))
}

fn mount_path(index: usize) -> String {
    format!("/volumes/{index}")
}

fn spec(side: Side, placement: &Placement, sources: &[Value], image: &str) -> Value {
    let mut volumes = vec![json!({ "name": "work", "emptyDir": {} })];
    let mut mounts = vec![json!({ "name": "work", "mountPath": WORK })];
    for (index, source) in sources.iter().enumerate() {
        let mut volume = source.clone();
        volume["name"] = format!("volume-{index}").into();
        mounts
            .push(json!({ "name": volume["name"], "mountPath": mount_path(index), "readOnly": side == Side::Source }));
        volumes.push(volume);
    }

    let capabilities = match side {
        Side::Source => json!(["DAC_OVERRIDE"]),
        Side::Target => json!(["DAC_OVERRIDE", "CHOWN", "FOWNER", "FSETID", "MKNOD", "SETFCAP"]),
    };
    let mut security = json!({ "runAsUser": 0, "capabilities": { "drop": ["ALL"], "add": capabilities } });
    if sources.iter().any(|source| !source["hostPath"].is_null()) {
        // Under SELinux, only this type can read the files of other pods without relabelling them.
        security["seLinuxOptions"] = json!({ "type": "spc_t" });
    }

    let container = json!({
        "name": CONTAINER,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sh", "-c", IDLE_SCRIPT],
        "securityContext": security,
        "volumeMounts": mounts,
    });
    json!({ "containers": [container], "volumes": volumes, "affinity": placement.node.as_deref().map(pods::affinity) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sources_volumes_are_mounted_read_only() {
        let placement = Placement { namespace: "shop".into(), node: None };
        for (side, is_read_only) in [(Side::Source, true), (Side::Target, false)] {
            let spec = spec(side, &placement, &[json!({ "hostPath": { "path": "/data" } })], "busybox");
            assert_eq!(spec["containers"][0]["volumeMounts"][1]["readOnly"], is_read_only);
        }
    }
}
