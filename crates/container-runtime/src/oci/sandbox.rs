//! Builds the OCI spec of a sandbox container, and the annotations that assign containers to it. These functions do no
//! I/O.
//!
//! gVisor, Kata and similar shims expect the annotations of containerd's CRI plugin:
//! <https://github.com/containerd/containerd/blob/main/internal/cri/annotations/annotations.go>.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use super::{MASKED, PATH, READ_ONLY, linux_resources};
use crate::pause::PAUSE_ID;
use crate::{Resources, SandboxId, SandboxSpec};

const TYPE: &str = "io.kubernetes.cri.container-type";
const SANDBOX: &str = "io.kubernetes.cri.sandbox-id";
const CONTAINER_NAME: &str = "io.kubernetes.cri.container-name";
const IMAGE_NAME: &str = "io.kubernetes.cri.image-name";

/// The minimum CPU shares, because the container only sleeps.
const CPU_SHARES: u64 = 2;

/// As in every Kubernetes runtime, the sandbox is OOM-killed last, because the whole pod dies with it.
pub(crate) const OOM_SCORE: i32 = -998;

/// The sandbox's pinned namespaces, its `/dev/shm` and host settings.
pub(crate) struct SandboxEnv<'a> {
    pub(crate) ipc: &'a Path,
    pub(crate) uts: &'a Path,
    pub(crate) shm: &'a Path,
    /// The path of the pause binary in the root filesystem.
    pub(crate) program: &'a str,
    pub(crate) oom_score_adj: i32,
    pub(crate) unified: bool,
}

/// Builds the sandbox container's spec. `pod_annotations` are the annotations to pass to the shim.
pub(crate) fn container(
    id: &SandboxId,
    spec: &SandboxSpec,
    sandbox_env: &SandboxEnv<'_>,
    pod_annotations: BTreeMap<String, String>,
) -> Value {
    let shm = if spec.namespaces.host_ipc { Path::new("/dev/shm") } else { sandbox_env.shm };
    let resources =
        linux_resources(&Resources { cpu_shares: Some(CPU_SHARES), ..Resources::default() }, sandbox_env.unified);

    let mut oci_spec = json!({
        "ociVersion": "1.0.2",
        "root": { "path": "rootfs", "readonly": true },
        "process": {
            "args": [sandbox_env.program],
            "cwd": "/",
            "env": [PATH],
            "user": { "uid": PAUSE_ID, "gid": PAUSE_ID },
            "noNewPrivileges": true,
            "oomScoreAdj": sandbox_env.oom_score_adj,
        },
        "mounts": [
            filesystem("/proc", "proc", &["nosuid", "noexec", "nodev"]),
            filesystem("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
            filesystem("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
            { "destination": "/dev/shm", "type": "bind", "source": shm, "options": ["rbind", "nosuid", "nodev", "noexec"] },
        ],
        "linux": {
            "cgroupsPath": spec.cgroup_parent.join(id.as_str()),
            "namespaces": namespaces(spec, sandbox_env),
            "resources": resources,
            "maskedPaths": MASKED,
            "readonlyPaths": READ_ONLY,
        },
        "annotations": annotations(id, spec, pod_annotations),
    });

    if spec.namespaces.network.is_some() {
        // A sandbox kernel cannot see the UTS namespace that holds the hostname.
        oci_spec["hostname"] = spec.hostname.clone().into();
    }

    oci_spec
}

fn filesystem(target: &str, kind: &str, options: &[&str]) -> Value {
    json!({ "destination": target, "type": kind, "source": kind, "options": options })
}

fn namespaces(spec: &SandboxSpec, sandbox_env: &SandboxEnv<'_>) -> Vec<Value> {
    let mut namespaces = vec![json!({ "type": "mount" })];
    if let Some(network) = &spec.namespaces.network {
        namespaces.push(json!({ "type": "network", "path": network }));
        namespaces.push(json!({ "type": "uts", "path": sandbox_env.uts }));
    }
    if !spec.namespaces.host_ipc {
        namespaces.push(json!({ "type": "ipc", "path": sandbox_env.ipc }));
    }
    if !spec.namespaces.host_pid {
        namespaces.push(json!({ "type": "pid" }));
    }

    namespaces
}

fn annotations(
    id: &SandboxId,
    spec: &SandboxSpec,
    pod_annotations: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let SandboxSpec { pod, resources, .. } = spec;
    let mut annotations = pod_annotations;
    let mut set = |name: &str, value: String| drop(annotations.insert(name.to_owned(), value));

    set(TYPE, "sandbox".to_owned());
    set(SANDBOX, id.to_string());
    set("io.kubernetes.cri.sandbox-namespace", pod.namespace.clone());
    set("io.kubernetes.cri.sandbox-name", pod.name.clone());
    set("io.kubernetes.cri.sandbox-uid", pod.uid.clone());

    // Shims size their VMs from these annotations.
    set("io.kubernetes.cri.sandbox-cpu-period", resources.cpu_period.unwrap_or(0).to_string());
    set("io.kubernetes.cri.sandbox-cpu-quota", resources.cpu_quota.unwrap_or(0).to_string());
    set("io.kubernetes.cri.sandbox-cpu-shares", resources.cpu_shares.unwrap_or(0).to_string());
    set("io.kubernetes.cri.sandbox-memory", resources.memory_bytes_max.unwrap_or(0).to_string());

    annotations
}

/// Returns the annotations for a container in the sandbox with the given spec.
pub(crate) fn container_annotations(sandbox: &Value, name: &str, image: &str) -> Value {
    let mut annotations = sandbox["annotations"].clone();
    annotations[TYPE] = "container".into();
    annotations[CONTAINER_NAME] = name.into();
    annotations[IMAGE_NAME] = image.into();
    annotations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Namespaces, PodRef};

    #[test]
    fn containers_are_annotated_with_their_sandbox() {
        let pod = PodRef { uid: "u".into(), namespace: "n".into(), name: "p".into() };
        let namespaces = Namespaces { network: Some("/net".into()), ..Namespaces::default() };
        let spec = SandboxSpec {
            pod,
            namespaces,
            hostname: "p".into(),
            cgroup_parent: "/pods/podu".into(),
            ..SandboxSpec::default()
        };
        let [ipc, uts, shm] = ["/ipc", "/uts", "/shm"].map(Path::new);
        let sandbox_env = SandboxEnv { ipc, uts, shm, program: "/pause", oom_score_adj: 0, unified: false };
        let id = SandboxId::of("u", 0);
        let pod_annotations = BTreeMap::from([("dev.gvisor.x".to_owned(), "1".to_owned())]);

        let sandbox = container(&id, &spec, &sandbox_env, pod_annotations);
        assert_eq!(sandbox["linux"]["cgroupsPath"], format!("/pods/podu/{id}"));
        assert_eq!(sandbox["hostname"], "p");

        let container_annotations = container_annotations(&sandbox, "web", "image:1");
        assert_eq!(
            (&sandbox["annotations"][TYPE], &container_annotations[TYPE]),
            (&json!("sandbox"), &json!("container"))
        );
        assert_eq!(
            (&container_annotations[SANDBOX], &container_annotations[CONTAINER_NAME]),
            (&json!(id.as_str()), &json!("web"))
        );
        assert_eq!(container_annotations["dev.gvisor.x"], "1");
    }
}
