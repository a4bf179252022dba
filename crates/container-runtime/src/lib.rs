//! The container runtime interface of the kubelet, and its implementations.
//!
//! [`ContainerRuntime`] has two implementations that pass the same contract tests: [`Containerd`] uses containerd's
//! native gRPC API, and [`MemoryRuntime`] is a fake for tests. [`log`] handles container output. Pod networks are set
//! up elsewhere and passed in as namespace paths.

mod containerd;
mod error;
mod exec;
pub mod fuzz;
mod helper;
mod image;
mod interface;
mod keyed_mutex;
mod labels;
mod linux;
pub mod log;
mod memory;
mod oci;
mod pause;
mod stop_signal;

pub use container_types::{
    AppArmor, CdiDevice, CdiMount, CgroupUsage, Container, ContainerEvent, ContainerId, ContainerSpec, ContainerState,
    DeviceKind, Environment, ExecSpec, Exit, Features, Hook, HostDevice, HostPart, HostProblem, HostReport, Image,
    ImageConfig, Mount, Namespaces, PodRef, Propagation, Resources, Sandbox, SandboxId, SandboxSpec, SeLinuxOptions,
    Seccomp, Security, UserNamespaceSpec, Version,
};
pub use containerd::{Containerd, ContainerdConfig, PurgeSummary};
pub use error::{HandlerError, RuntimeError};
pub use exec::{Exec, ExecControl, TerminalSize};
pub use helper::helper_main;
pub use image::pull::{Credentials, PullError, PullSecrets, SecretsError};
pub use image::registry::sources::RegistrySources;
pub use image_format::archive::{ArchiveError, ArchiveImages, PlatformImage, read_archive};
pub use image_format::pushed;
pub use image_format::spec::architecture;
pub use interface::{BlobSource, BlobStream, ContainerRuntime, Events, LayerFetcher, MissingLayer};
pub use linux::user_namespace::NamespaceHolder;
pub use linux::{freezer, watchdog};
pub use memory::{FakeProgram, MemoryRuntime};
