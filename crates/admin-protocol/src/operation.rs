//! The permissions of cluster commands (ADR 147).

/// A class of cluster commands that need the same permission. The URL names it, because no filter reads a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    name: &'static str,
    /// The verb that the user must be allowed.
    pub verb: &'static str,
    /// The resource in the group `mesh.dev`.
    pub resource: &'static str,
    /// Whether the user must also be allowed every verb on every resource.
    pub needs_administrator: bool,
}

impl Operation {
    /// Reads the state of the members, or pings one.
    pub const GET_STATUS: Self = Self::grantable("get-status", "get", "clusterstatus");
    /// Runs `mesh check`, which also measures the node's disk.
    pub const RUN_CHECKS: Self = Self::grantable("run-checks", "create", "healthchecks");
    /// Traces a connection between pods of any namespace.
    pub const TRACE_CONNECTION: Self = Self::grantable("trace-connection", "create", "connectiontraces");
    /// Lists the volumes and backups of all namespaces.
    pub const LIST_VOLUMES: Self = Self::grantable("list-volumes", "list", "volumes");
    /// Takes or verifies a backup in a configured repository.
    pub const BACK_UP_VOLUMES: Self = Self::grantable("back-up-volumes", "backup", "volumes");
    /// Moves, restores or adopts data, which can hand it to another node or namespace.
    pub const CHANGE_VOLUMES: Self = Self::privileged("change-volumes", "update", "volumes");
    /// Drains or uncordons a member, moves the leader, or compacts the log.
    pub const MAINTAIN_MEMBERS: Self = Self::grantable("maintain-members", "update", "members");
    /// Removes a member. Its name becomes free, and another member may receive the keys.
    pub const REMOVE_MEMBER: Self = Self::privileged("remove-member", "remove", "members");
    /// Adds a pod range, which every node routes from then on.
    pub const ADD_POD_RANGE: Self = Self::privileged("add-pod-range", "create", "podranges");
    /// Creates, lists or revokes join tokens.
    pub const MANAGE_JOIN_TOKENS: Self = Self::privileged("manage-join-tokens", "manage", "jointokens");
    /// Issues or revokes client certificates.
    pub const MANAGE_KUBECONFIGS: Self = Self::privileged("manage-kubeconfigs", "manage", "kubeconfigs");
    /// Opens a dashboard session, which acts as the caller.
    pub const CREATE_DASHBOARD_TOKEN: Self = Self::grantable("create-dashboard-token", "create", "dashboardtokens");
    /// Begins, inspects or finishes a rotation of the CAs.
    pub const MANAGE_ROTATION: Self = Self::privileged("manage-rotation", "manage", "rotations");
    /// Returns, replaces or imports a recovery key.
    pub const MANAGE_RECOVERY_KEYS: Self = Self::privileged("manage-recovery-keys", "manage", "recoverykeys");
    /// Returns the cluster's state with its keys.
    pub const EXPORT_BACKUP: Self = Self::privileged("export-backup", "export", "backups");

    const ALL: &[Self] = &[
        Self::GET_STATUS,
        Self::RUN_CHECKS,
        Self::TRACE_CONNECTION,
        Self::LIST_VOLUMES,
        Self::BACK_UP_VOLUMES,
        Self::CHANGE_VOLUMES,
        Self::MAINTAIN_MEMBERS,
        Self::REMOVE_MEMBER,
        Self::ADD_POD_RANGE,
        Self::MANAGE_JOIN_TOKENS,
        Self::MANAGE_KUBECONFIGS,
        Self::CREATE_DASHBOARD_TOKEN,
        Self::MANAGE_ROTATION,
        Self::MANAGE_RECOVERY_KEYS,
        Self::EXPORT_BACKUP,
    ];

    const fn grantable(name: &'static str, verb: &'static str, resource: &'static str) -> Self {
        Self { name, verb, resource, needs_administrator: false }
    }

    const fn privileged(name: &'static str, verb: &'static str, resource: &'static str) -> Self {
        Self { name, verb, resource, needs_administrator: true }
    }

    /// Returns the path to which the operation's requests are posted.
    #[must_use]
    pub fn path(self) -> String {
        format!("/mesh/v1/admin/{}", self.name)
    }

    /// Returns the operation whose path has these segments.
    pub fn of_path(segments: &[String]) -> Option<Self> {
        Self::ALL.iter().copied().find(|operation| segments == ["mesh", "v1", "admin", operation.name])
    }
}
