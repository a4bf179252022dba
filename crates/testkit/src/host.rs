//! Provides the programs that tests, comparisons and benchmarks need on this machine.
//!
//! Only [`packages`] changes the host. The other modules put their program under `target/tools`.

mod download;
pub mod kubectl;
pub mod nextest;
pub mod packages;
pub mod python_client;
pub mod traefik;
