//! Cluster-wide pod security settings, modeled on upstream's `PodSecurityConfiguration`.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/enforce-standards-admission-controller/>.

use std::collections::BTreeSet;

use api::names;
use serde::{Deserialize, Serialize};

use super::{Level, LevelVersion, Policy, Version};

/// The default policy and the exemptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The policy for namespaces without labels.
    pub defaults: Defaults,
    /// Requests that are not evaluated.
    pub exemptions: Exemptions,
}

/// The default policy. The fields match the namespace labels, without their prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Defaults {
    /// Violating pods are rejected.
    pub enforce: Level,
    /// The version of the `enforce` level.
    pub enforce_version: Version,
    /// Violations are logged.
    pub audit: Level,
    /// The version of the `audit` level.
    pub audit_version: Version,
    /// Violations produce a warning for the client.
    pub warn: Level,
    /// The version of the `warn` level.
    pub warn_version: Version,
}

/// The pods that are exempt from all checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Exemptions {
    /// Pods created by these users. Do not list controllers, because they create the pods of all workloads.
    pub usernames: Vec<String>,
    /// Pods with these runtime classes.
    pub runtime_classes: Vec<String>,
    /// Pods in these namespaces.
    pub namespaces: Vec<String>,
}

impl Settings {
    /// Returns the first invalid value and how to fix it.
    #[must_use]
    pub fn first_invalid(&self) -> Option<(String, &'static str)> {
        let Exemptions { usernames, runtime_classes, namespaces } = &self.exemptions;
        let invalid = |name: &String, remedy| Some((format!("{name:?}"), remedy));

        if let Some(name) = namespaces.iter().find(|name| !names::dns1123_label(name).is_empty()) {
            return invalid(name, "must be a valid namespace name");
        }
        if let Some(name) = runtime_classes.iter().find(|name| !names::dns1123_subdomain(name).is_empty()) {
            return invalid(name, "must be a valid runtime class name");
        }
        if let Some(name) = usernames.iter().find(|name| name.is_empty()) {
            return invalid(name, "must be a non-empty user name");
        }

        let duplicate = [usernames, runtime_classes, namespaces].into_iter().find_map(|list| first_duplicate(list))?;
        invalid(duplicate, "must be listed only once")
    }

    /// Returns the policy for namespaces without labels.
    #[must_use]
    pub fn policy(&self) -> Policy {
        let standard = |level, version| LevelVersion { level, version };
        let defaults = &self.defaults;
        Policy {
            enforce: standard(defaults.enforce, defaults.enforce_version),
            audit: standard(defaults.audit, defaults.audit_version),
            warn: standard(defaults.warn, defaults.warn_version),
        }
    }
}

impl Exemptions {
    /// Returns whether the namespace or the user is exempt.
    #[must_use]
    pub fn has(&self, namespace: &str, user: &str) -> bool {
        self.namespaces.iter().any(|exempt| exempt == namespace) || self.usernames.iter().any(|exempt| exempt == user)
    }

    /// Returns whether the runtime class is exempt.
    #[must_use]
    pub fn has_class(&self, class: &str) -> bool {
        self.runtime_classes.iter().any(|exempt| exempt == class)
    }
}

fn first_duplicate(list: &[String]) -> Option<&String> {
    let mut seen = BTreeSet::new();
    list.iter().find(|name| !seen.insert(*name))
}
