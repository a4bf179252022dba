//! The kernel features that containers are built from: cgroups, namespaces and SELinux.

pub(crate) mod cgroup;
pub mod freezer;
pub(crate) mod host;
pub(crate) mod id_map;
pub(crate) mod pinned_namespaces;
pub(crate) mod selinux;
mod sysctl;
pub(crate) mod usage;
pub(crate) mod user_namespace;
pub mod watchdog;
