//! Warnings for deprecated CRD versions.
//!
//! See
//! <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definition-versioning/#version-deprecation>.

use api_json::Value;

use crate::catalog::rank;
use crate::kinds::read::{is_true, items, text};

/// Returns the CRD's `deprecationWarning`, or a default that names the highest-priority newer version that is served
/// and not deprecated.
pub(super) fn warning(definition: &Value, version: &Value) -> Option<String> {
    if !is_true(version, "/deprecated") {
        return None;
    }

    let custom_warning = text(version, "/deprecationWarning");
    if !custom_warning.is_empty() {
        return Some(custom_warning.to_owned());
    }

    let group = text(definition, "/spec/group");
    let kind = text(definition, "/spec/names/kind");
    let name = text(version, "/name");
    let is_current = |other: &&Value| is_true(other, "/served") && !is_true(other, "/deprecated");
    let others = items(definition, "/spec/versions").iter().filter(is_current).map(|other| text(other, "/name"));
    let successor = others.filter(|other| rank(other) > rank(name)).max_by_key(|other| rank(other));

    let instead = successor.map(|other| format!("; use {group}/{other} {kind}")).unwrap_or_default();
    Some(format!("{group}/{name} {kind} is deprecated{instead}"))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn warning_suggests_newest_version() {
        let version = |name: &str, deprecated: bool| json!({ "name": name, "served": true, "deprecated": deprecated });
        let versions =
            [version("v1alpha1", true), version("v1beta1", false), version("v1", false), version("v2", true)];
        let definition = json!({ "spec": { "group": "a.b", "names": { "kind": "Foo" }, "versions": versions } });

        let message = versions.map(|version| warning(&definition, &version));
        let expect =
            [Some("a.b/v1alpha1 Foo is deprecated; use a.b/v1 Foo"), None, None, Some("a.b/v2 Foo is deprecated")];
        assert_eq!(message.each_ref().map(Option::as_deref), expect);

        let own = json!({ "name": "v1", "deprecated": true, "deprecationWarning": "gone soon" });
        assert_eq!(warning(&definition, &own).as_deref(), Some("gone soon"));
    }
}
