//! Finds the existing pods that violate a newly enforced level. They produce warnings and keep running.

use std::collections::BTreeMap;

use api_views::Pod;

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
    /// The violating pods, by the description of their violations.
    violations: BTreeMap<String, Offenders>,
}

#[derive(Clone, Debug)]
struct Offenders {
    count: usize,
    /// The alphabetically first pod name.
    first: String,
}

impl<'a> ExistingPods<'a> {
    /// Creates an empty collector.
    #[must_use]
    pub fn new(level: LevelVersion, exemptions: &'a Exemptions) -> Self {
        Self { level, exemptions, seen: 0, exempt: 0, violations: BTreeMap::new() }
    }

    /// Checks one pod.
    pub fn check(&mut self, pod: &Pod) {
        self.seen += 1;
        if self.exemptions.has_class(pod.spec().runtime_class_name()) {
            self.exempt += 1;
            return;
        }

        let Some(why) = checks::reasons(&checks::evaluate(self.level, pod)) else { return };
        let name = pod.metadata().name();
        let offenders = self.violations.entry(why).or_insert_with(|| Offenders { count: 0, first: name.to_owned() });
        offenders.count += 1;
        if name < offenders.first.as_str() {
            name.clone_into(&mut offenders.first);
        }
    }

    /// Returns the warnings. `total` is the number of pods in the namespace.
    #[must_use]
    pub fn warnings(self, namespace: &str, total: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.seen < total {
            let seen = self.seen - self.exempt;
            let total = total - self.exempt;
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

        let per_violation = self.violations.into_iter().map(|(why, Offenders { count, first })| match count {
            1 => format!("{first}: {why}"),
            2 => format!("{first} (and 1 other pod): {why}"),
            count => format!("{first} (and {} other pods): {why}", count - 1),
        });
        let mut per_violation: Vec<String> = per_violation.collect();
        per_violation.sort_unstable();
        warnings.extend(per_violation);
        warnings
    }
}
