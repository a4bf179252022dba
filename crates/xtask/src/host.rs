//! Provides the programs that xtask's commands need on this machine.
//!
//! Only [`packages`] changes the host. The other modules put their program under `target/tools`.

mod download;
pub(crate) mod kubectl;
pub(crate) mod nextest;
pub(crate) mod packages;
pub(crate) mod python_client;
pub(crate) mod traefik;
