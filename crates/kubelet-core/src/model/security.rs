//! The security contexts of a pod and its containers.

use container_types::SeLinuxOptions;
use serde::Deserialize;

/// `spec.securityContext`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodSecurityContext {
    /// The UID of all containers.
    pub run_as_user: Option<i64>,
    /// The GID of all containers.
    pub run_as_group: Option<i64>,
    /// Reject containers that would run as root.
    pub run_as_non_root: Option<bool>,
    /// Supplemental groups.
    pub supplemental_groups: Vec<i64>,
    /// Group that owns the volumes.
    pub fs_group: Option<i64>,
    /// `OnRootMismatch` or `Always`.
    pub fs_group_change_policy: Option<String>,
    /// `Strict` omits the groups from the image's `/etc/group`.
    pub supplemental_groups_policy: Option<String>,
    /// The seccomp profile of all containers.
    pub seccomp_profile: Option<Profile>,
    /// The AppArmor profile of all containers.
    pub app_armor_profile: Option<Profile>,
    /// Namespaced sysctls to set.
    pub sysctls: Vec<Sysctl>,
    /// The SELinux label of all containers.
    pub se_linux_options: SeLinuxOptions,
}

/// A seccomp or AppArmor profile.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Profile {
    /// `RuntimeDefault`, `Unconfined` or `Localhost`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the profile on the node, for `Localhost`.
    pub localhost_profile: Option<String>,
}

/// A sysctl.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Sysctl {
    /// The name, such as `net.core.somaxconn`.
    pub name: String,
    /// The value.
    pub value: String,
}

/// A container's `securityContext`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SecurityContext {
    /// The UID.
    pub run_as_user: Option<i64>,
    /// The GID.
    pub run_as_group: Option<i64>,
    /// Reject the container if it would run as root.
    pub run_as_non_root: Option<bool>,
    /// Capabilities.
    pub capabilities: Capabilities,
    /// Run with nearly all privileges of the host's root user.
    pub privileged: bool,
    /// `Unmasked` exposes all of `/proc`.
    pub proc_mount: Option<String>,
    /// Mount the root filesystem read-only.
    pub read_only_root_filesystem: bool,
    /// Whether setuid binaries can gain privileges. Defaults to true.
    pub allow_privilege_escalation: Option<bool>,
    /// The seccomp profile.
    pub seccomp_profile: Option<Profile>,
    /// Replaces the pod's SELinux options.
    pub se_linux_options: Option<SeLinuxOptions>,
    /// The AppArmor profile.
    pub app_armor_profile: Option<Profile>,
}

/// Changes to the default capability set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Capabilities {
    /// Capabilities to add.
    pub add: Vec<String>,
    /// Capabilities to drop.
    pub drop: Vec<String>,
}
