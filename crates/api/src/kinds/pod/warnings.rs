//! Warnings about pods and pod templates that are valid but probably mistaken. The messages and their order match
//! upstream.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#warnings>.

use std::collections::BTreeSet;

use api_json::Value;

use super::super::read::{entries, items, text};
use crate::field::Path;
use crate::quantity::Quantity;
use crate::{address, meta, names};

mod containers;
mod volumes;

/// Maximum number of warnings for one pod or template. Warnings about pairs of items could otherwise grow
/// quadratically.
const WARNINGS_MAX: usize = 100;

/// Deprecated node labels: old name, version of deprecation, and replacement.
pub(in crate::kinds) const RENAMED: &[(&str, &str, &str)] = &[
    ("beta.kubernetes.io/arch", "v1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "v1.14", "kubernetes.io/os"),
    ("beta.kubernetes.io/instance-type", "v1.17", "node.kubernetes.io/instance-type"),
    ("failure-domain.beta.kubernetes.io/region", "v1.17", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "v1.17", "topology.kubernetes.io/zone"),
];

/// Non-functional annotations and their warnings.
const REMOVED_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        r#"non-functional in v1.16+; use the "priorityClassName" field instead"#,
    ),
    ("security.alpha.kubernetes.io/sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
    ("security.alpha.kubernetes.io/unsafe-sysctls", r#"non-functional in v1.11+; use the "sysctls" field instead"#),
];

/// The annotation replaced by the pod's `seccompProfile`.
const SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";

/// The warning for seccomp annotations.
const SECCOMP_WARNING: &str = r#"non-functional in v1.27+; use the "seccompProfile" field instead"#;

/// Resources measured in whole bytes.
const BYTES: &[&str] = &["memory", "ephemeral-storage"];

/// Returns the warnings for a new pod.
#[must_use]
pub fn pod(pod: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    let problems = names::dns1123_label(meta::name(pod));
    if !meta::name(pod).is_empty() && !problems.is_empty() {
        let problems = problems.join(" ");
        messages.push(format!(
            "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; \
             a DNS label is recommended: [{problems}]"
        ));
    }

    PodPaths { metadata: "metadata".to_owned(), spec: "spec".to_owned(), template: false }
        .add_warnings(pod, &mut messages);
    messages
}

/// Adds the warnings for a pod template at `path`.
pub fn template(template: &Value, path: &Path<'_>, messages: &mut Vec<String>) {
    PodPaths { metadata: format!("{path}.metadata"), spec: format!("{path}.spec"), template: true }
        .add_warnings(template, messages);
}

/// The field paths of a pod's or template's metadata and spec.
struct PodPaths {
    metadata: String,
    spec: String,
    template: bool,
}

impl PodPaths {
    /// Adds the warnings for a pod or template, and cuts the list at [`WARNINGS_MAX`].
    fn add_warnings(&self, pod: &Value, messages: &mut Vec<String>) {
        let nothing = Value::Null;
        let path = &self.spec;
        let spec = pod.get("spec").unwrap_or(&nothing);

        for (label, _) in entries(spec, "/nodeSelector") {
            messages.extend(renamed(label).map(|why| format!("{path}.nodeSelector[{label}]: {why}")));
        }

        self.affinity_to_nodes(spec, messages);
        for (index, constraint) in items(spec, "/topologySpreadConstraints").iter().enumerate() {
            let at = format!("{path}.topologySpreadConstraints[{index}]");
            let key = text(constraint, "/topologyKey");
            messages.extend(renamed(key).map(|why| format!("{at}.topologyKey: {key} is {why}")));
            no_selector(constraint, &at, messages);
        }

        for (name, why) in REMOVED_ANNOTATIONS.iter().filter(|(name, _)| meta::annotation(pod, name).is_some()) {
            messages.push(self.of_annotation(name, why));
        }

        volumes::add_warnings(items(spec, "/volumes"), path, messages);
        duplicates(spec, path, ("hostAliases", "ip"), messages);
        duplicates(spec, path, ("imagePullSecrets", "name"), messages);
        for (index, _) in
            items(spec, "/imagePullSecrets").iter().enumerate().filter(|(_, entry)| text(entry, "/name").is_empty())
        {
            messages.push(format!("{path}.imagePullSecrets[{index}].name: invalid empty name \"\""));
        }

        fractions(spec, "overhead", path, messages);
        if spec.pointer("/securityContext/seccompProfile").is_none() && meta::annotation(pod, SECCOMP).is_some() {
            messages.push(self.of_annotation(SECCOMP, SECCOMP_WARNING));
        }

        containers::add_warnings(self, pod, spec, messages);

        if spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64).is_some_and(|seconds| seconds < 0) {
            let why = "must be >= 0; negative values are invalid and will be treated as 1";
            messages.push(format!("{path}.terminationGracePeriodSeconds: {why}"));
        }

        self.affinity_to_pods(spec, messages);

        for (index, server) in items(spec, "/dnsConfig/nameservers").iter().enumerate() {
            let non_canonical = address::non_canonical_warning(server.as_str().unwrap_or_default());
            messages.extend(non_canonical.map(|why| format!("{path}.dnsConfig.nameservers[{index}]: {why}")));
        }
        for (index, alias) in items(spec, "/hostAliases").iter().enumerate() {
            let non_canonical = address::non_canonical_warning(text(alias, "/ip"));
            messages.extend(non_canonical.map(|why| format!("{path}.hostAliases[{index}].ip: {why}")));
        }

        messages.truncate(WARNINGS_MAX);
    }

    fn of_annotation(&self, name: &str, why: &str) -> String {
        format!("{}.annotations[{name}]: {why}", self.metadata)
    }

    fn affinity_to_nodes(&self, spec: &Value, messages: &mut Vec<String>) {
        const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
        const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
        let at = format!("{}.affinity.nodeAffinity", self.spec);
        let required = items(spec, &format!("/affinity/nodeAffinity/{REQUIRED}/nodeSelectorTerms"));
        for (index, term) in required.iter().enumerate() {
            node_term(term, &format!("{at}.{REQUIRED}.nodeSelectorTerms[{index}]"), false, messages);
        }

        for (index, term) in items(spec, &format!("/affinity/nodeAffinity/{PREFERRED}")).iter().enumerate() {
            node_term(&term["preference"], &format!("{at}.{PREFERRED}[{index}].preference"), true, messages);
        }
    }

    /// Warns about pod affinity and anti-affinity terms that have no selector.
    fn affinity_to_pods(&self, spec: &Value, messages: &mut Vec<String>) {
        for kind in ["podAffinity", "podAntiAffinity"] {
            let lists = [("required", "", ""), ("preferred", "/podAffinityTerm", ".podAffinityTerm")];
            for (when, below, named) in lists {
                let list = format!("{when}DuringSchedulingIgnoredDuringExecution");
                for (index, term) in items(spec, &format!("/affinity/{kind}/{list}")).iter().enumerate() {
                    let at = format!("{}.affinity.{kind}.{list}[{index}]{named}", self.spec);
                    no_selector(term.pointer(below).unwrap_or(&Value::Null), &at, messages);
                }
            }
        }
    }
}

/// Returns a warning if a node label is deprecated.
fn renamed(label: &str) -> Option<String> {
    let (_, since, replacement) = RENAMED.iter().find(|(old, ..)| *old == label)?;
    Some(format!("deprecated since {since}; use {replacement:?} instead"))
}

/// Warns about a node selector term. With `values`, also warns about invalid label values, which validation accepts in
/// preferred terms.
fn node_term(term: &Value, at: &str, values: bool, messages: &mut Vec<String>) {
    for (index, entry) in items(term, "/matchExpressions").iter().enumerate() {
        let at = format!("{at}.matchExpressions[{index}]");
        let key = text(entry, "/key");
        messages.extend(renamed(key).map(|why| format!("{at}.key: {key} is {why}")));
        for (index, value) in items(entry, "/values").iter().enumerate().filter(|_| values) {
            let value = value.as_str().unwrap_or_default();
            let problems = names::label_value(value).into_iter();
            messages.extend(problems.map(|why| format!("{at}.values[{index}]: {value} is invalid, {why}")));
        }
    }
}

fn no_selector(term: &Value, at: &str, messages: &mut Vec<String>) {
    if term.get("labelSelector").is_none_or(Value::is_null) {
        messages.push(format!("{at}.labelSelector: a null labelSelector results in matching no pod"));
    }
}

/// Warns about each entry of the spec's `list` whose `field` repeats that of an earlier one.
fn duplicates(spec: &Value, path: &str, (list, field): (&str, &str), messages: &mut Vec<String>) {
    let all = items(spec, &format!("/{list}"));
    let value = |entry: &Value| entry.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let mut seen = BTreeSet::new();
    for (index, entry) in all.iter().enumerate() {
        let value_here = value(entry);
        if !seen.insert(value_here.clone()) {
            messages.push(format!("{path}.{list}[{index}].{field}: duplicate {field} {value_here:?}"));
        }
    }
}

/// Warns about fractional byte quantities.
fn fractions(amounts: &Value, field: &str, path: &str, messages: &mut Vec<String>) {
    for name in BYTES {
        let amount = amounts.get(field).and_then(|amounts| amounts.get(*name));
        let amount = amount.and_then(|amount| Quantity::from_json(amount).ok());
        if let Some(amount) = amount.filter(|amount| amount.milli_value() % 1000 != 0) {
            let amount = amount.to_string();
            messages.push(format!(
                "{path}.{field}[{name}]: fractional byte value {amount:?} is invalid, must be an integer"
            ));
        }
    }
}

#[cfg(test)]
mod tests;
