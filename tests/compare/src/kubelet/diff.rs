//! Finds the differences between the observations of both nodes.

use anyhow::Result;

use crate::difference::{ABSENT, Difference};
use crate::kubelet::case::Case;
use crate::kubelet::results::{Observation, Results, Side, WHOLE_NODE};
use crate::report::Report;

pub(super) fn compare(cases: &[&Case], results: &Results, report: &mut Report) -> Result<()> {
    let node = Case { name: WHOLE_NODE.to_owned(), ..Case::default() };
    report.count("cases", cases.len());

    // Scenarios do not use the node that the pods share.
    let has_pods = cases.iter().any(|case| case.scenario.is_none());
    for case in cases.iter().copied().chain(has_pods.then_some(&node)) {
        let reference = results.observations(Side::Reference, &case.name)?;
        let mesh = results.observations(Side::Mesh, &case.name)?;
        compare_case(case, &reference, &mesh, report);
    }
    Ok(())
}

/// The reference has races of its own, so Mesh may match any of its attempts. Every attempt of Mesh must match.
fn compare_case(case: &Case, reference: &[Observation], mesh: &[Observation], report: &mut Report) {
    let complete: Vec<&Observation> = reference.iter().filter(|attempt| attempt.error.is_none()).collect();
    if complete.is_empty() {
        return report.add_unobserved(&case.name, failure(Side::Reference, reference));
    }
    if mesh.is_empty() || mesh.iter().any(|attempt| attempt.error.is_some()) {
        report.add_unobserved(&case.name, failure(Side::Mesh, mesh));
    }

    let mut facts = complete[0].stages.iter().flat_map(|stage| stage.changed.keys());
    let has_started = case.scenario.is_some() || facts.any(|fact| fact.ends_with(": arguments"));
    report.count("of them ran a container on the reference", usize::from(has_started));

    for attempt in mesh {
        for (stage, fact) in differences(complete[0], attempt) {
            let value = attempt.value(stage, fact);
            let expected: Vec<&str> = complete.iter().map(|other| other.value(stage, fact)).collect();
            if expected.contains(&value) {
                continue;
            }

            let repeats = mesh.iter().all(|other| other.value(stage, fact) == value);
            let note = if repeats { "" } else { ", not in every attempt" };
            let describe = |reference: &str| Difference {
                cause: fact.split_once(": ").map_or(fact, |(_container, name)| name).to_owned(),
                case: case.name.clone(),
                traits: case.traits.clone(),
                inputs: vec![("fact", fact.to_owned()), ("stage", format!("{}{note}", attempt.stages[stage].name))],
                reference: reference.to_owned(),
                mesh: value.to_owned(),
                ..Difference::default()
            };

            let deliberate = expected.iter().copied().map(describe).find(|found| report.is_deliberate(found));
            report.add(deliberate.unwrap_or_else(|| describe(expected[0])));
        }
    }
}

fn failure(side: Side, attempts: &[Observation]) -> String {
    let reason = attempts.iter().find_map(|attempt| attempt.error.as_deref()).unwrap_or("it did not run");
    format!("{}: {reason}", side.name())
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
            compare_case(&Case::default(), &attempts(reference), &attempts(mesh), &mut report);
            assert_eq!(report.is_clean(), is_clean, "{reference:?} and {mesh:?}: {report}");
        }
    }
}
