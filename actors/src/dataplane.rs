//! The data plane, which is a node's second process, and the control process's side of it.
//!
//! The data plane handles the pod overlay, Services, cluster DNS and ingress, and relays API connections while the
//! control process is down. It receives its state from the control process over a socket, persists it, and keeps
//! working without a control process; see [`process`]. The control process starts it if needed ([`launch`]) and sends
//! it updates (`feeder`).

mod actors;
pub(crate) mod address_survey;
mod aliases;
mod api_socket;
pub(crate) mod feeder;
mod host_ports;
pub mod inspect;
mod kubelet_handles;
pub mod launch;
mod local_pods;
pub mod persist;
pub(crate) mod policy_source;
pub mod process;
mod pseudo_pods;
mod relay;
mod server;
mod settings;
mod successor;
mod takeover;
#[cfg(test)]
mod tests;

pub(crate) use feeder::Feeder;
pub(crate) use kubelet_handles::KubeletHandles;
pub use process::Process;
pub use settings::Settings;

pub use crate::build_id::build;
