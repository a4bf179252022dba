//! The observed state of a pod on the node. The sandbox and container types are re-exported from `container-types`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use api_json::Value;
pub use container_types::{Container, ContainerState, Exit, Sandbox};
use jiff::Timestamp;

use crate::Config;
use crate::root_dir::Root;
use crate::volume::pod_certificate::Certificates;

/// Everything that the planner needs to know about one pod's state on the node.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The pod's sandboxes, including earlier attempts.
    pub sandboxes: Vec<Sandbox>,
    /// The pod's containers, including earlier attempts.
    pub containers: Vec<Container>,
    /// The pod's network, once attached. `None` for host networking.
    pub network: Option<Network>,
    /// The state of the pod's volumes.
    pub volumes: Volumes,
    /// The reason, if one of the pod's volumes is fenced.
    pub fence: Option<String>,
    /// Whether DRA drivers have devices prepared for the pod.
    pub has_devices: bool,
    /// The health of allocated devices, by container, resource and device ID.
    pub devices: BTreeMap<String, BTreeMap<String, BTreeMap<String, DeviceHealth>>>,
    /// The images that are present, keyed by the reference exactly as written in the spec.
    pub images: BTreeMap<String, Image>,
    /// Service account tokens in the pod's volumes, by [`crate::volume::TokenRequest::key`].
    pub tokens: BTreeMap<String, Token>,
}

/// The health of a device, as its device plugin or DRA driver reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceHealth {
    /// `Healthy`, `Unhealthy` or `Unknown`.
    pub status: &'static str,
    /// The driver's explanation, or empty.
    pub message: String,
}

impl DeviceHealth {
    /// Creates a health without a message.
    pub fn new(status: &'static str) -> Self {
        Self { status, message: String::new() }
    }
}

/// A pod's network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Network {
    /// The mount point of the network namespace.
    pub namespace: PathBuf,
    /// The pod's IP addresses, primary family first.
    pub addresses: Vec<IpAddr>,
}

/// The volumes that this process has set up and that containers can use, by name. Each value is the
/// [`crate::volume::Volume::fingerprint`] that was last applied.
pub type Volumes = BTreeMap<String, u64>;

/// An image that is present on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The full reference, such as `docker.io/library/busybox:latest`.
    pub reference: String,
    /// The manifest digest, as `sha256:...`.
    pub digest: String,
    /// The stored size of its layers, in bytes.
    pub size: u64,
    /// `User` from the image configuration: `user` or `user:group`, by name or ID. Empty means root.
    pub user: String,
    /// Whether the image was pulled with credentials that this pod has not presented. If so, the pod must pull it
    /// again.
    pub withheld: bool,
}

// The kubelet has its own image type because `withheld` depends on the pod, and because a plan needs only the user
// from the image configuration.
impl From<container_types::Image> for Image {
    fn from(image: container_types::Image) -> Self {
        let container_types::Image { reference, digest, size, config } = image;
        Self { reference, digest, size, user: config.user, withheld: false }
    }
}

/// Rewords a start error to match upstream's runtimes.
#[must_use]
pub fn start_error(message: &str) -> String {
    if message.starts_with("failed to create shim task") {
        format!("failed to create containerd task: {message}")
    } else {
        message.to_owned()
    }
}

/// The validity period of a service account token in a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// When the token was issued.
    pub issued_at: Timestamp,
    /// When the token expires.
    pub expires_at: Timestamp,
}

/// The lookup state of an object that a pod references.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Reference {
    /// Not fetched yet. The plan waits for it.
    #[default]
    Unknown,
    /// The object does not exist.
    Missing,
    /// The stored object.
    Found(Arc<Value>),
}

/// The objects that a pod references, as listed by [`crate::volume::references`].
#[derive(Clone, Debug, Default)]
pub struct References {
    /// ConfigMaps of the pod's namespace, by name.
    pub config_maps: BTreeMap<String, Reference>,
    /// Secrets of the pod's namespace, by name.
    pub secrets: BTreeMap<String, Reference>,
    /// PersistentVolumeClaims of the pod's namespace, by name.
    pub claims: BTreeMap<String, Reference>,
    /// The PersistentVolumes that the claims are bound to, by name.
    pub volumes: BTreeMap<String, Reference>,
    /// The Services of the pod's namespace and `default/kubernetes`. `None` until they are fetched.
    pub services: Option<Vec<Arc<Value>>>,
    /// The ClusterTrustBundles that the pod selects. `None` until they are fetched.
    pub trust_bundles: Option<Vec<Arc<Value>>>,
    /// The certificates of the pod's `podCertificate` sources.
    pub certificates: Certificates,
}

impl References {
    /// Looks up a ConfigMap.
    #[must_use]
    pub fn config_map(&self, name: &str) -> &Reference {
        self.config_maps.get(name).unwrap_or(&Reference::Unknown)
    }

    /// Looks up a PersistentVolumeClaim.
    #[must_use]
    pub fn claim(&self, name: &str) -> &Reference {
        self.claims.get(name).unwrap_or(&Reference::Unknown)
    }

    /// Looks up a PersistentVolume.
    #[must_use]
    pub fn volume(&self, name: &str) -> &Reference {
        self.volumes.get(name).unwrap_or(&Reference::Unknown)
    }

    /// Looks up a Secret.
    #[must_use]
    pub fn secret(&self, name: &str) -> &Reference {
        self.secrets.get(name).unwrap_or(&Reference::Unknown)
    }
}

/// Node settings that the planner needs. They are the same for all pods, and each pod's directories are derived from
/// them.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    /// Name of the Node object.
    pub name: String,
    /// The node's IP addresses, primary family first. Reported as `hostIPs`.
    pub addresses: Vec<IpAddr>,
    /// The parent of all pod directories. A pod's volumes and small files are in `<pods_dir>/<uid>`.
    pub pods_dir: PathBuf,
    /// The directory for volumes that outlive their pods: `<volumes_dir>/<handle>`.
    pub volumes_dir: PathBuf,
    /// The kubelet root directory that plugins and drivers expect.
    pub root: Root,
    /// The log directory. A container logs to `<logs_dir>/<namespace>_<name>_<uid>/<container>/<attempt>.log`.
    pub logs_dir: PathBuf,
    /// The absolute path of the parent of all pod cgroups, such as `/mesh/n1/kubepods`.
    pub cgroup_root: PathBuf,
    /// Total memory in bytes.
    pub memory_bytes: i64,
    /// The memory limit of the cgroup of all pods in bytes, once it is set.
    pub pods_memory_max: Option<i64>,
    /// The node's `allocatable` resources. The downward API uses them as default limits.
    pub allocatable: BTreeMap<String, Value>,
    /// The PID limit of each container. `None` means unlimited.
    pub pids_max: Option<i64>,
    /// The cluster DNS addresses.
    pub cluster_dns: Vec<IpAddr>,
    /// The cluster domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The contents of the host's `/etc/resolv.conf`.
    pub resolv_conf: String,
    /// The contents of the host's `/etc/hosts`.
    pub hosts: String,
    /// The node's hostname.
    pub hostname: String,
    /// The runtime name that prefixes container IDs, such as `containerd`.
    pub runtime: String,
    /// The cluster-wide kubelet configuration.
    pub config: Config,
}
