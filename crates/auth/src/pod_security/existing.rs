//! Finds the existing pods that violate a newly enforced level. They produce warnings and keep running.

use std::collections::BTreeMap;

use api::kinds::read::text;
use api::meta;
use api_json::Value;

use super::{Exemptions, LevelVersion, checks};

/// Maximum number of pods to check in a namespace, as upstream.
pub const PODS_MAX: usize = 3000;

/// Collects the violations of a namespace's existing pods.
#[derive(Clone, Debug)]
pub struct ExistingPods<'a> {
    level: LevelVersion,
    exemptions: &'a Exemptions,
    seen: usize,
    exempt: usize,
    /// For each violation, the number of pods and the alphabetically first name.
    violations: BTreeMap<String, (usize, String)>,
}

impl<'a> ExistingPods<'a> {
    /// Creates an empty collector.
    #[must_use]
    pub fn new(level: LevelVersion, exemptions: &'a Exemptions) -> Self {
        Self { level, exemptions, seen: 0, exempt: 0, violations: BTreeMap::new() }
    }

    /// Checks one pod.
    pub fn check(&mut self, pod: &Value) {
        self.seen += 1;
        if self.exemptions.has_class(text(pod, "/spec/runtimeClassName")) {
            self.exempt += 1;
            return;
        }
        let Some(why) = checks::reasons(&checks::evaluate(self.level, pod)) else { return };
        let name = meta::name(pod);
        let (count, first) = self.violations.entry(why).or_insert_with(|| (0, name.to_owned()));
        *count += 1;
        if name < first.as_str() {
            name.clone_into(first);
        }
    }

    /// Returns the warnings. `total` is the number of pods in the namespace.
    #[must_use]
    pub fn warnings(self, namespace: &str, total: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.seen < total {
            let (seen, total) = (self.seen - self.exempt, total - self.exempt);
            warnings.push(format!(
                "new PodSecurity enforce level only checked against the first {seen} of {total} existing pods"
            ));
        }
        if !self.violations.is_empty() {
            let level = self.level;
            warnings.push(format!(
                "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{level}\""
            ));
        }
        let per_violation = self.violations.into_iter().map(|(why, (count, name))| match count {
            1 => format!("{name}: {why}"),
            2 => format!("{name} (and 1 other pod): {why}"),
            count => format!("{name} (and {} other pods): {why}", count - 1),
        });
        let mut per_violation: Vec<String> = per_violation.collect();
        per_violation.sort_unstable();
        warnings.extend(per_violation);
        warnings
    }
}
