//! The result of trying the operations that every pod needs from its host. See ADR 124.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A part of the host that pods depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HostPart {
    /// The cgroup filesystem and its controllers.
    Cgroups,
    /// containerd's snapshotter, which provides root filesystems.
    Snapshotter,
    /// The default shim and its OCI runtime.
    OciRuntime,
    /// The `nft` binary and the kernel's nftables modules.
    Nftables,
    /// Network namespaces and veth pairs.
    Veth,
    /// The TUN driver, which the overlay uses.
    Tun,
}

/// Something that the host lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostProblem {
    /// The part that was tried.
    pub part: HostPart,
    /// Whether the node is NotReady because of it. Otherwise pods run without the missing feature.
    pub blocks_pods: bool,
    /// What failed.
    pub message: String,
    /// What the operator can do.
    pub fix: String,
}

impl fmt::Display for HostProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.fix)
    }
}

/// The outcome of the host checks. A part that it does not mention works.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostReport {
    /// The operations that failed.
    pub problems: Vec<HostProblem>,
    /// The parts without a result, because of a timeout or because a part that they need failed.
    pub untested: Vec<HostPart>,
}

impl HostReport {
    /// Returns the problems that make the node NotReady.
    pub fn blockers(&self) -> impl Iterator<Item = &HostProblem> {
        self.problems.iter().filter(|problem| problem.blocks_pods)
    }
}
