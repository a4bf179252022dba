//! A node's second process, and the control process's side of it.
//!
//! The data plane keeps packets going: pods' tunnels to other nodes, Services, the cluster's DNS, requests from outside, and those of the
//! API while the control process is away. It is fed by the control process
//! over a socket, remembers what it was told, and works on alone while there is none: [`process`]. The control
//! process starts it where none runs ([`launch`]) and feeds it ([`feeder`]).

mod actors;
mod api_keeper;
pub mod feeder;
mod host_ports;
pub mod inspect;
pub mod launch;
pub mod memory;
pub(crate) mod policy_source;
pub mod process;
mod relay;
mod server;
mod settings;
mod successor;
mod takeover;
#[cfg(test)]
mod tests;

pub use feeder::Feeder;
pub use process::Process;
pub use settings::Settings;

/// Which code the data plane is: changes with its sources, and only with them. A data plane of another build is replaced.
///
/// Read from the program's own bytes at run time, never folded into a comparison: a copy with other bytes is another build.
#[must_use]
pub fn build() -> &'static str {
    std::hint::black_box(concat!(env!("CARGO_PKG_VERSION"), "-", env!("DATAPLANE_BUILD")))
}
