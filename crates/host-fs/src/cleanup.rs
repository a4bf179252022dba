//! Removes what a node leaves on its host, for `mesh uninstall` and `mesh dev`.

pub mod cgroups;
pub mod mounts;
