//! Plain data types that describe sandboxes, containers and images.
//!
//! `kubelet-core` plans with these types, and `container-runtime` takes and returns them. They are in a separate crate
//! because `kubelet-core` must not depend on tokio, containerd or any I/O.

mod cdi;
mod host_report;
mod ids;
pub mod log;
mod path;
mod spec;
mod state;
mod usage;

pub use cdi::{CdiDevice, CdiMount, DeviceKind};
pub use host_report::{HostPart, HostProblem, HostReport};
pub use ids::{ContainerId, SandboxId, hex};
pub use path::container_path;
pub use spec::{
    AppArmor, ContainerSpec, Environment, ExecSpec, Hook, HostDevice, Mount, Namespaces, PodRef, Propagation,
    Resources, SandboxSpec, SeLinuxOptions, Seccomp, Security, UserNamespaceSpec,
};
pub use state::{
    Container, ContainerEvent, ContainerState, Exit, Features, Image, ImageConfig, ProcessUser, Sandbox, Version,
};
pub use usage::CgroupUsage;
