//! Backs up the cluster's state.
//!
//! [`backup`] writes an [`archive`], from which the `cluster-restore` crate recreates the cluster. The `volume-manager`
//! crate stores archives on a schedule, as it does volumes, and [`scheduled`] reads them back.

pub mod archive;
pub mod backup;
pub mod s3;
pub mod scheduled;
