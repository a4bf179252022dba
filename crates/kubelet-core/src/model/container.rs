//! The container fields of a pod spec.

use std::collections::BTreeMap;

use api_json::Value;
use serde::{Deserialize, Serialize};

use super::{Lifecycle, Probe, SecurityContext};

/// An init, main or ephemeral container.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Container {
    /// Name, unique in the pod.
    pub name: String,
    /// Image reference.
    pub image: String,
    /// `Always`, `IfNotPresent` or `Never`.
    pub image_pull_policy: String,
    /// Replaces the image's entrypoint.
    pub command: Vec<String>,
    /// Replaces the image's command.
    pub args: Vec<String>,
    /// Replaces the image's working directory.
    pub working_dir: String,
    /// The declared ports.
    pub ports: Vec<ContainerPort>,
    /// ConfigMaps and Secrets to import as environment variables.
    pub env_from: Vec<EnvFrom>,
    /// Environment variables.
    pub env: Vec<EnvVar>,
    /// Requests and limits.
    pub resources: Resources,
    /// Whether a resize restarts the container, by resource.
    pub resize_policy: Vec<ResizePolicy>,
    /// The container's restart policy. `Always` makes an init container a sidecar.
    pub restart_policy: Option<super::RestartPolicy>,
    /// Restart rules by exit code. They take precedence over the policy.
    pub restart_policy_rules: Vec<RestartRule>,
    /// Volume mounts.
    pub volume_mounts: Vec<VolumeMount>,
    /// Raw block volumes.
    pub volume_devices: Vec<VolumeDevice>,
    /// The container is restarted when this probe fails.
    pub liveness_probe: Option<Probe>,
    /// The container is ready while this probe succeeds.
    pub readiness_probe: Option<Probe>,
    /// The other probes start only after this one succeeds.
    pub startup_probe: Option<Probe>,
    /// Lifecycle hooks.
    pub lifecycle: Lifecycle,
    /// The file with the termination message. Defaults to `/dev/termination-log`.
    pub termination_message_path: String,
    /// `File` or `FallbackToLogsOnError`.
    pub termination_message_policy: String,
    /// Container-level security settings.
    pub security_context: SecurityContext,
    /// Allocate a terminal.
    pub tty: bool,
    /// Keep stdin open so that clients can attach.
    pub stdin: bool,
    /// Close stdin when the first attached client disconnects.
    pub stdin_once: bool,
    /// The container whose PID namespace an ephemeral container joins.
    pub target_container_name: String,
}

impl Container {
    /// Returns whether this is a sidecar, an init container that keeps running.
    #[must_use]
    pub fn is_sidecar(&self) -> bool {
        self.restart_policy == Some(super::RestartPolicy::Always)
    }

    /// Resolves a port given by number or name.
    #[must_use]
    pub fn port(&self, port: &Value) -> Option<u16> {
        match port {
            Value::Number(number) => number.as_u64().and_then(|port| u16::try_from(port).ok()),
            Value::String(name) => {
                let named = self.ports.iter().find(|port| port.name == *name).map(|port| port.container_port);
                named.or_else(|| name.parse().ok()).filter(|port| *port > 0)
            }
            _ => None,
        }
    }
}

/// A container port.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerPort {
    /// The name, or empty.
    pub name: String,
    /// The port inside the container.
    pub container_port: u16,
    /// The port on the node, or 0 for none.
    pub host_port: u16,
    /// The node address to bind. Empty means all addresses.
    #[serde(rename = "hostIP")]
    pub host_ip: String,
    /// `TCP`, `UDP` or `SCTP`. Empty means TCP.
    pub protocol: String,
}

/// A restart rule that matches exit codes.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RestartRule {
    /// `Restart` or `RestartAllContainers`.
    pub action: String,
    /// The exit codes that the rule applies to.
    exit_codes: ExitCodes,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ExitCodes {
    operator: String,
    values: Vec<i32>,
}

impl RestartRule {
    /// Returns whether the rule applies to an exit code.
    #[must_use]
    pub fn matches(&self, code: i32) -> bool {
        let is_listed = self.exit_codes.values.contains(&code);
        match self.exit_codes.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            _ => false,
        }
    }

    /// Returns whether the rule restarts all containers.
    #[must_use]
    pub fn restarts_all(&self) -> bool {
        self.action == "RestartAllContainers"
    }
}

/// The resize policy for one resource.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResizePolicy {
    /// The resource, such as `cpu`.
    pub resource_name: String,
    /// `NotRequired` or `RestartContainer`.
    pub restart_policy: String,
}

/// `envFrom`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EnvFrom {
    /// A prefix for every key.
    pub prefix: String,
    /// The ConfigMap to read variables from.
    pub config_map_ref: Option<ObjectRef>,
    /// The Secret to read variables from.
    pub secret_ref: Option<ObjectRef>,
}

/// A reference to an object in the pod's namespace.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ObjectRef {
    /// The object's name.
    pub name: String,
    /// Whether the object may be missing.
    pub optional: bool,
}

/// A reference to a key of a ConfigMap or Secret.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KeyRef {
    /// The object's name.
    pub name: String,
    /// The key.
    pub key: String,
    /// Whether the object or key may be missing.
    pub optional: bool,
}

/// An environment variable.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EnvVar {
    /// Name.
    pub name: String,
    /// The value. `$(NAME)` references are expanded.
    pub value: String,
    /// The source of the value, if `value` is empty.
    pub value_from: Option<EnvVarSource>,
}

/// `valueFrom`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct EnvVarSource {
    /// A field of the pod.
    pub field_ref: Option<FieldRef>,
    /// A resource of a container.
    pub resource_field_ref: Option<ResourceFieldRef>,
    /// A key of a ConfigMap.
    pub config_map_key_ref: Option<KeyRef>,
    /// A key of a Secret.
    pub secret_key_ref: Option<KeyRef>,
    /// A key of a file in a volume.
    pub file_key_ref: Option<FileKeyRef>,
}

/// A reference to a key in an env file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FileKeyRef {
    /// The volume's name.
    pub volume_name: String,
    /// A path within the volume.
    pub path: String,
    /// The key.
    pub key: String,
    /// Whether the file or key may be missing.
    pub optional: bool,
}

/// A field of the pod.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FieldRef {
    /// The field path, such as `metadata.name`.
    pub field_path: String,
}

/// A resource of a container.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResourceFieldRef {
    /// The container's name. Defaults to the referencing container.
    pub container_name: String,
    /// The resource, such as `limits.cpu`.
    pub resource: String,
    /// The unit of the result. Unset or 0 means 1.
    pub divisor: Value,
}

/// `resources`: quantities by resource name, as stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Resources {
    /// Resource limits.
    pub limits: BTreeMap<String, Value>,
    /// Resource requests.
    pub requests: BTreeMap<String, Value>,
}

/// `volumeDevices`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeDevice {
    /// The volume's name.
    pub name: String,
    /// The device path in the container.
    pub device_path: String,
}

/// `volumeMounts`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeMount {
    /// The volume's name.
    pub name: String,
    /// The mount path in the container.
    pub mount_path: String,
    /// Mount read-only.
    pub read_only: bool,
    /// `Disabled`, `IfPossible` or `Enabled`.
    pub recursive_read_only: Option<String>,
    /// A path within the volume.
    pub sub_path: String,
    /// Like `sub_path`, with `$(NAME)` references expanded.
    pub sub_path_expr: String,
    /// `None`, `HostToContainer` or `Bidirectional`.
    pub mount_propagation: Option<String>,
}
