//! Something that needs an administrator, as gossip and commands carry it (ADR 140).

use serde::{Deserialize, Serialize};

/// The node of a problem that concerns the whole cluster. No member can have this name.
pub const CLUSTER: &str = "(cluster)";

/// The name of the problem of a fenced volume. Its subject is the claim, as `NAMESPACE/NAME`.
pub const VOLUME_FENCE: &str = "volume fence";

/// The name of the warning that a volume is about to be fenced. Its subject is the claim too.
pub const VOLUME_LEASE: &str = "volume lease";

/// The name of the problem of a volume whose current data is unavailable or unexpected.
pub const VOLUMES: &str = "volumes";

/// The name of the problem of a volume that has lost writes in a failover.
pub const LOST_WRITES: &str = "lost writes";

/// The name of the problems of backups, and of a failover that would not work.
pub const BACKUPS: &str = "backups";

/// The name of the problem of a workload that is down or degraded. Its subject is the workload's ID.
pub const APPLICATION: &str = "applications";

/// The suggested fix for a cluster without a quorum. `mesh remove` is no fix, because it needs one.
pub const NO_QUORUM_FIX: &str = "start the voters that are down, or repair the network to them (`mesh status` on a \
     voter shows whether only this node is cut off); only if half or more of the voters are permanently lost, stop mesh \
     on one surviving voter or standby and run `mesh recover` there (see docs/operate/quorum-loss.md)";

/// How serious a problem is. Failures sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Fail,
    /// Something is degraded or at risk. A severity of a later release is read as this one.
    #[serde(other)]
    Warn,
}

impl Severity {
    /// Returns the name that JSON and metrics use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Warn => "warn",
        }
    }
}

/// Something that needs an administrator's attention.
///
/// Every change is sent to all members, so the text must not contain ages, counters or other values that drift. It is
/// read on other nodes, so it says "node-2" and never "this node".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// The node that has the problem, or [`CLUSTER`]. Before a problem is listed, empty means the node that found it.
    #[serde(default)]
    pub node: String,
    /// The name of the check, as in `mesh check`.
    pub name: String,
    /// Distinguishes a node's problems of one check, for example by the object. Empty if there can only be one.
    #[serde(default)]
    pub subject: String,
    /// How serious the problem is.
    pub state: Severity,
    /// What is wrong.
    pub message: String,
    /// A next step that works while the problem lasts. Semicolons separate alternatives, and the safest comes first.
    pub suggested_fix: String,
}

impl Problem {
    /// Returns a problem for something that does not work.
    pub fn fail(name: &str, message: impl Into<String>, suggested_fix: impl Into<String>) -> Self {
        Self {
            node: String::new(),
            name: name.to_owned(),
            subject: String::new(),
            state: Severity::Fail,
            message: message.into(),
            suggested_fix: suggested_fix.into(),
        }
    }

    /// Returns a problem for something that is degraded or at risk.
    pub fn warn(name: &str, message: impl Into<String>, suggested_fix: impl Into<String>) -> Self {
        Self { state: Severity::Warn, ..Self::fail(name, message, suggested_fix) }
    }

    /// Sets the subject.
    #[must_use]
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Sets the node.
    #[must_use]
    pub fn on(self, node: &str) -> Self {
        Self { node: node.to_owned(), ..self }
    }

    /// Returns whether the problem is about a volume or about backups.
    pub fn is_about_volume(&self) -> bool {
        [BACKUPS, LOST_WRITES, VOLUMES].contains(&self.name.as_str())
    }

    /// Returns the fields that stay the same while a problem lasts.
    pub fn identity(&self) -> [&str; 3] {
        [&self.node, &self.name, &self.subject]
    }
}
