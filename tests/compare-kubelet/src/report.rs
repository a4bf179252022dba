//! Compares the observations of both nodes, groups equal differences, and prints them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Result;

use crate::case::Case;
use crate::deliberate::Deliberate;
use crate::results::{ABSENT, Observation, Results, Side, WHOLE_NODE};

/// The number of characters printed of a value. The output directory has the full text.
const VALUE_CHARS_MAX: usize = 400;

/// The number of case names and of facts printed for each group.
const CASES_MAX: usize = 4;
const FACTS_MAX: usize = 12;

/// The cases in which one fact differs.
#[derive(Debug)]
struct Group {
    /// The first occurrence, formatted.
    example: String,
    cases: BTreeSet<String>,
    /// The traits that all of the cases have, which usually include the cause.
    traits: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    total: usize,
    /// The number of cases in which a container ran on the reference.
    started: usize,
    /// By the fact's name, without its container.
    groups: BTreeMap<String, Group>,
    differing: BTreeSet<String>,
    /// The reason for each case that could not be compared.
    unobserved: BTreeMap<String, String>,
    /// The cases for each quote from the manual.
    deliberate: BTreeMap<String, BTreeSet<String>>,
}

impl Report {
    pub(crate) fn new(cases: &[&Case], results: &Results, deliberate: &Deliberate) -> Result<Self> {
        let mut report = Self { total: cases.len(), ..Self::default() };
        let node = Case { name: WHOLE_NODE.to_owned(), ..Case::default() };

        for case in cases.iter().copied().chain([&node]) {
            let reference = results.observations(Side::Reference, &case.name)?;
            let mesh = results.observations(Side::Mesh, &case.name)?;
            report.add(case, &reference, &mesh, deliberate);
        }

        Ok(report)
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.differing.is_empty() && self.unobserved.is_empty()
    }

    pub(crate) fn has_failed(&self, case: &Case) -> bool {
        self.differing.contains(&case.name) || self.unobserved.contains_key(&case.name)
    }

    /// The reference has races of its own, so Mesh may match any of its attempts. Every attempt of Mesh must match.
    fn add(&mut self, case: &Case, reference: &[Observation], mesh: &[Observation], deliberate: &Deliberate) {
        let complete: Vec<&Observation> = reference.iter().filter(|attempt| attempt.error.is_none()).collect();
        if complete.is_empty() {
            return self.add_unobserved(case, Side::Reference, reference);
        }
        if mesh.is_empty() || mesh.iter().any(|attempt| attempt.error.is_some()) {
            self.add_unobserved(case, Side::Mesh, mesh);
        }

        let mut facts = complete[0].stages.iter().flat_map(|stage| stage.changed.keys());
        self.started += usize::from(facts.any(|fact| fact.ends_with(": arguments")));

        for attempt in mesh {
            for (stage, fact) in differences(complete[0], attempt) {
                let value = attempt.value(stage, fact);
                let expected: Vec<&str> = complete.iter().map(|other| other.value(stage, fact)).collect();
                if expected.contains(&value) {
                    continue;
                }

                let name = fact.split_once(": ").map_or(fact, |(_container, name)| name);
                if let Some(quote) = expected.iter().find_map(|expected| deliberate.find(case, name, expected, value)) {
                    self.deliberate.entry(quote.to_owned()).or_default().insert(case.name.clone());
                    continue;
                }

                let repeats = mesh.iter().all(|other| other.value(stage, fact) == value);
                let example = format!(
                    "  {fact} (stage {}{})\n    reference: {:.VALUE_CHARS_MAX$}\n    Mesh:      {:.VALUE_CHARS_MAX$}",
                    attempt.stages[stage].name,
                    if repeats { "" } else { ", not in every attempt" },
                    expected[0].replace('\n', "\\n"),
                    value.replace('\n', "\\n"),
                );
                self.add_difference(case, name, example);
            }
        }
    }

    fn add_unobserved(&mut self, case: &Case, side: Side, attempts: &[Observation]) {
        let reason = attempts.iter().find_map(|attempt| attempt.error.as_deref()).unwrap_or("it did not run");
        self.unobserved.insert(case.name.clone(), format!("{}: {reason}", side.name()));
    }

    fn add_difference(&mut self, case: &Case, fact: &str, example: String) {
        let first = || Group { example, cases: BTreeSet::new(), traits: case.traits.clone() };
        let group = self.groups.entry(fact.to_owned()).or_insert_with(first);

        group.traits.retain(|name| case.traits.contains(name));
        group.cases.insert(case.name.clone());
        self.differing.insert(case.name.clone());
    }
}

/// Returns each stage and fact at which a difference appears or changes.
fn differences<'a>(reference: &'a Observation, mesh: &'a Observation) -> Vec<(usize, &'a str)> {
    let mut differences = Vec::new();

    for (stage, (expected, actual)) in reference.stages.iter().zip(&mesh.stages).enumerate() {
        for fact in expected.changed.keys().chain(actual.changed.keys()) {
            if reference.value(stage, fact) == mesh.value(stage, fact) {
                continue;
            }

            // If a container ran on only one node, its status and `arguments` show that. The rest would be noise.
            if let Some((container, name)) = fact.split_once(": ") {
                let ran = |side: &Observation| side.value(stage, &format!("{container}: arguments")) != ABSENT;
                if ran(reference) != ran(mesh) && name != "arguments" && !name.starts_with("status") {
                    continue;
                }
            }
            differences.push((stage, fact.as_str()));
        }
    }

    differences
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Facts that differ in exactly the same cases probably have one cause.
        let mut causes = BTreeMap::<_, Vec<&Group>>::new();
        for group in self.groups.values() {
            causes.entry(&group.cases).or_default().push(group);
        }

        for (cases, groups) in causes {
            let names: Vec<&str> = cases.iter().take(CASES_MAX).map(String::as_str).collect();
            let traits: Vec<&str> = groups[0].traits.iter().map(String::as_str).collect();
            writeln!(f, "Differs in {} ({}); common traits: {}", cases.len(), names.join(", "), traits.join(", "))?;

            groups.iter().take(FACTS_MAX).try_for_each(|group| writeln!(f, "{}", group.example))?;
            if groups.len() > FACTS_MAX {
                writeln!(f, "  and {} more facts", groups.len() - FACTS_MAX)?;
            }
            writeln!(f)?;
        }

        for (case, reason) in &self.unobserved {
            writeln!(f, "Not observed: {case} on {reason}")?;
        }
        for (quote, cases) in &self.deliberate {
            writeln!(f, "Deliberate in {}: {quote}", cases.len())?;
        }

        writeln!(f, "{} cases, of which {} ran a container on the reference", self.total, self.started)?;
        writeln!(f, "{} with differences, {} not observed", self.differing.len(), self.unobserved.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds one attempt from each word, and one stage from each letter. `-` is an absent fact, and `!` an error.
    fn attempts(words: &str) -> Vec<Observation> {
        let attempt = |word: &str| {
            let mut observation = Observation::default();
            for letter in word.chars() {
                match letter {
                    '!' => observation.error = Some("timed out".into()),
                    '-' => observation.push("stage", [].into()),
                    _ => observation.push("stage", [("fact".into(), letter.into())].into()),
                }
            }
            observation
        };

        words.split_whitespace().map(attempt).collect()
    }

    #[test]
    fn only_complete_and_equal_observations_match() {
        let cases = [
            ("ab", "ab", true),
            ("ab", "aa", false),
            ("a-", "aa", false),
            ("-", "a", false),
            ("a b", "b b", true),
            ("a a", "b a", false),
            ("a!", "a!", false),
            ("! a", "a", true),
            ("a", "a! a", false),
            ("a", "", false),
            ("", "", false),
        ];

        for (reference, mesh, is_clean) in cases {
            let mut report = Report::default();
            report.add(&Case::default(), &attempts(reference), &attempts(mesh), &Deliberate::default());
            assert_eq!(report.is_clean(), is_clean, "{reference:?} and {mesh:?}: {report}");
        }
    }
}
