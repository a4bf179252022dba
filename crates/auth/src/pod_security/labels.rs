//! Parses the pod security labels of a namespace.
//!
//! See
//! <https://kubernetes.io/docs/concepts/security/pod-security-admission/#pod-security-admission-labels-for-namespaces>.

use api::field::{Errors, Path};

use super::{Level, Policy, Version};

/// The prefix of all pod security labels.
pub const PREFIX: &str = "pod-security.kubernetes.io/";

/// The error for an invalid level.
const LEVELS: &str = "must be one of privileged, baseline, restricted";

/// The error for an invalid version.
pub(super) const VERSIONS: &str = r#"must be "latest" or "v1.x""#;

/// Returns the policy of these labels, falling back to `defaults`. An invalid enforce level counts as `restricted`, and
/// an invalid audit or warn level as `privileged`.
pub fn policy<'a>(label: impl Fn(&str) -> Option<&'a str>, defaults: Policy, errors: &mut Errors) -> Policy {
    let mut policy = defaults;

    let enforce = level(&label, "enforce", errors);
    policy.enforce.level = enforce.map_or(policy.enforce.level, |level| level.unwrap_or(Level::Restricted));
    policy.enforce.version = version(&label, "enforce-version", errors).unwrap_or(policy.enforce.version);

    let audit = level(&label, "audit", errors);
    policy.audit.level = audit.map_or(policy.audit.level, Option::unwrap_or_default);
    policy.audit.version = version(&label, "audit-version", errors).unwrap_or(policy.audit.version);

    let warn = level(&label, "warn", errors);
    policy.warn.level = warn.map_or(policy.warn.level, Option::unwrap_or_default);
    let warn_version = version(&label, "warn-version", errors);
    policy.warn.version = warn_version.unwrap_or(policy.warn.version);

    // Default `warn` to the enforced level, so that workloads whose pods will be rejected get a warning.
    let has_valid_enforce_label = matches!(enforce, Some(Some(_)));
    if warn.is_none() && has_valid_enforce_label && policy.enforce.level > policy.warn.level {
        policy.warn.level = policy.enforce.level;
        policy.warn.version = warn_version.unwrap_or(policy.enforce.version);
    }
    policy
}

/// Returns `None` if the label is absent, and `Some(None)` if it is invalid.
fn level<'a>(label: impl Fn(&str) -> Option<&'a str>, name: &str, errors: &mut Errors) -> Option<Option<Level>> {
    let text = label(&format!("{PREFIX}{name}"))?;
    let level = Level::of(text);
    if level.is_none() {
        add_invalid(name, text, LEVELS, errors);
    }
    Some(level)
}

/// Returns the version in a label, or `None` if the label is absent. An invalid version counts as `latest`.
fn version<'a>(label: impl Fn(&str) -> Option<&'a str>, name: &str, errors: &mut Errors) -> Option<Version> {
    let text = label(&format!("{PREFIX}{name}"))?;
    let version = Version::of(text);
    if version.is_none() {
        add_invalid(name, text, VERSIONS, errors);
    }
    Some(version.unwrap_or_default())
}

fn add_invalid(name: &str, text: &str, why: &str, errors: &mut Errors) {
    let label = format!("{PREFIX}{name}");
    errors.invalid(&Path::new("metadata").child("labels").key(&label), text, why);
}
