//! The Pod Security Standards, selected by namespace labels. [`review`] makes the admission decisions, using the table
//! in [`checks`].
//!
//! See <https://kubernetes.io/docs/concepts/security/pod-security-standards/> and
//! <https://kubernetes.io/docs/concepts/security/pod-security-admission/>.

pub mod checks;
pub mod existing;
pub mod labels;
pub mod review;
pub mod settings;

use std::fmt;

pub use existing::ExistingPods;
pub use review::{Verdict, evaluate_pod, namespace};
use serde::{Deserialize, Serialize};
pub use settings::{Defaults, Exemptions, Settings};

use crate::user::{MASTERS, User};

/// The user that `mesh import` impersonates to create the pods that fill volumes. They must run as root.
pub const IMPORT_USER: &str = "system:mesh:import";

/// Returns whether a user is exempt regardless of the settings.
#[must_use]
pub fn is_always_exempt(user: &User) -> bool {
    // The name alone proves nothing, because a CSR can ask for any name. This group can relabel every namespace anyway.
    user.name == IMPORT_USER && user.is_in(MASTERS)
}

/// A pod security level, least restrictive first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Unrestricted.
    #[default]
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Requires pod hardening best practices.
    Restricted,
}

/// The Kubernetes version whose definition of a level applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Version {
    /// `v1.N`.
    Minor(u32),
    /// This server's version.
    #[default]
    Latest,
}

/// A level at a version, printed as `restricted:latest`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LevelVersion {
    /// The level.
    pub level: Level,
    /// The version.
    pub version: Version,
}

/// The pod security policy of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Violating pods are rejected.
    pub enforce: LevelVersion,
    /// Violations are logged.
    pub audit: LevelVersion,
    /// Violations produce a warning for the client.
    pub warn: LevelVersion,
}

impl Level {
    /// All levels with their label values.
    const ALL: [(&str, Self); 3] =
        [("privileged", Self::Privileged), ("baseline", Self::Baseline), ("restricted", Self::Restricted)];

    /// Parses a level name.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        Self::ALL.iter().find(|(name, _)| *name == text).map(|(_, level)| *level)
    }

    /// Returns the label value.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::ALL[self as usize].0
    }
}

impl Version {
    /// Parses `latest` or `v1.N`.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        if text == "latest" {
            return Some(Self::Latest);
        }

        let minor = text.strip_prefix("v1.")?;
        let has_leading_zero = minor != "0" && minor.starts_with('0');
        if has_leading_zero || !minor.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        minor.parse().ok().map(Self::Minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Minor(minor) => write!(f, "v1.{minor}"),
        }
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for Version {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::of(&text).ok_or(labels::VERSIONS)
    }
}

impl fmt::Display for LevelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.level.as_str(), self.version)
    }
}

impl Policy {
    /// Returns whether all three modes are `privileged`.
    #[must_use]
    pub fn is_privileged(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|mode| mode.level == Level::Privileged)
    }
}

#[cfg(test)]
mod tests;
