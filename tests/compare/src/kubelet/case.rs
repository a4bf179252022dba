//! A case: one pod, what it refers to, how its containers behave, and what happens to it while it runs.

use std::collections::{BTreeMap, BTreeSet};

use compare::ID_VARIABLE;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::json::{items, text};
use crate::kubelet::scenario::Scenario;

/// The registry on each node.
pub(crate) const REGISTRY: &str = "127.0.0.1:5000";

/// The repository of the image for containers that need none of their own.
pub(crate) const SHARED_IMAGE: &str = "stand-in";

/// The parent of all host paths. It exists only in a node's mount namespace.
pub(crate) const HOST_ROOT: &str = "/var/lib/host";

pub(crate) const NODE: &str = "compare";
pub(crate) const POD: &str = "subject";
pub(crate) const PROBES: [&str; 3] = ["startupProbe", "readinessProbe", "livenessProbe"];
pub(crate) const HOOKS: [&str; 2] = ["postStart", "preStop"];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Case {
    /// Also the name of the namespace.
    pub(crate) name: String,
    pub(crate) traits: BTreeSet<String>,
    pub(crate) pod: Value,
    /// Objects of the core group that are created before the pod.
    pub(crate) objects: Vec<Value>,
    /// Files to create in `HOST_ROOT/NAME`.
    pub(crate) host_files: BTreeMap<String, HostFile>,
    /// Images to serve in repositories below the case's name.
    pub(crate) images: BTreeMap<String, Image>,
    /// The behavior of each container that has an unusual one.
    pub(crate) behaviors: BTreeMap<String, Behavior>,
    pub(crate) changes: Vec<Change>,
    /// Delete the pod this soon after creating it. How far it got is chance, so only the cleanup is compared.
    pub(crate) delete_after_millis: Option<u64>,
    /// If set, the case is a script on a node of its own, instead of a pod.
    pub(crate) scenario: Option<Scenario>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum HostFile {
    Directory,
    File,
    Socket,
    /// A node of the run's own loop device.
    BlockDevice,
    /// A node of the null device.
    CharDevice,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Image {
    /// The `config` section of the image configuration.
    pub(crate) config: Value,
    /// If not empty, the image is an index with these platforms, such as `linux/amd64/v2`.
    pub(crate) platforms: Vec<String>,
    /// Whether a pull needs credentials. Any are accepted.
    pub(crate) private: bool,
    /// Whether every request is first redirected.
    pub(crate) redirects: bool,
}

/// By default every call succeeds, an init container exits with 0, and other containers exit with 0 on a signal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Behavior {
    /// The codes with which the first runs exit by themselves.
    pub(crate) exits: Vec<i32>,
    pub(crate) code_on_signal: i32,
    pub(crate) ignores_signals: bool,
    /// How many of the first calls of a probe or hook fail.
    pub(crate) failures: BTreeMap<String, usize>,
    /// A hook that never returns.
    pub(crate) hangs_in: Option<String>,
    /// Files to which each run appends a line.
    pub(crate) appends: Vec<String>,
}

/// Something that happens once the pod has settled.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) enum Change {
    Create(Value),
    /// A strategic merge patch for a path in the namespace, such as `pods/subject/resize`.
    Patch(String, Value),
    Delete(String),
    /// The container exits with this code.
    Exit(String, i32),
    /// All regular containers exit with this code.
    ExitAll(i32),
    /// The container is killed through containerd.
    Kill(String),
    /// The container, which has exited, is removed from containerd.
    Prune(String),
    /// This probe of the container fails until the container restarts.
    FailProbe(String, String),
    RegistryDown,
    /// Allow this many seconds for a reaction that has no certain sign, such as a volume update.
    Wait(u64),
    /// Wait until the pod has settled again, and record its state as a stage with this name.
    Observe(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Role {
    Init,
    Sidecar,
    App,
    Ephemeral,
}

/// A container of a pod.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Container<'a> {
    pub(crate) name: &'a str,
    pub(crate) role: Role,
    pub(crate) spec: &'a Value,
    /// Null if the node has not reported one.
    pub(crate) status: &'a Value,
}

impl Container<'_> {
    /// Returns the ports that the container's probes and hooks connect to.
    pub(crate) fn served_ports(&self) -> BTreeSet<u16> {
        let probes = PROBES.iter().map(|probe| &self.spec[probe]);
        let handlers = probes.chain([&self.spec["lifecycle"]["preStop"]]);
        let ports = handlers.flat_map(|handler| [&handler["httpGet"]["port"], &handler["tcpSocket"]["port"]]);

        ports.filter_map(|port| self.resolve_port(port)?.try_into().ok()).collect()
    }

    fn resolve_port(&self, port: &Value) -> Option<u64> {
        let Some(name) = port.as_str() else { return port.as_u64() };
        items(&self.spec["ports"]).iter().find(|declared| declared["name"] == name)?["containerPort"].as_u64()
    }
}

/// Returns a pod's containers in the order in which they start.
pub(crate) fn containers(pod: &Value) -> Vec<Container<'_>> {
    let lists = [
        ("initContainers", "initContainerStatuses", Role::Init),
        ("containers", "containerStatuses", Role::App),
        ("ephemeralContainers", "ephemeralContainerStatuses", Role::Ephemeral),
    ];

    let mut containers = Vec::new();
    for (specs, statuses, role) in lists {
        for spec in items(&pod["spec"][specs]) {
            let name = text(&spec["name"]);
            let role = if role == Role::Init && spec["restartPolicy"] == "Always" { Role::Sidecar } else { role };
            let status = items(&pod["status"][statuses]).iter().find(|status| status["name"] == name);
            containers.push(Container { name, role, spec, status: status.unwrap_or(&Value::Null) });
        }
    }

    containers
}

/// Returns a pod without containers.
pub(crate) fn empty_pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": POD}, "spec": {"nodeName": NODE}})
}

/// Returns the fields that make a container run the stand-in.
pub(crate) fn stand_in(case: &str, container: &str) -> Value {
    json!({
        "name": container,
        "image": format!("{REGISTRY}/{SHARED_IMAGE}:1"),
        "env": [{"name": ID_VARIABLE, "value": format!("{case}/{container}")}],
    })
}
