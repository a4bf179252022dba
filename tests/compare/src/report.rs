//! Collects the results of a run, groups the differences by cause, and prints them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, fs};

use anyhow::Result;

use crate::deliberate::Deliberate;
use crate::difference::Difference;

/// The number of characters printed of a value.
const VALUE_CHARS_MAX: usize = 2000;

/// The number of case names and of examples printed for each set of cases.
const CASES_MAX: usize = 4;
const EXAMPLES_MAX: usize = 12;

/// Differences by their cause or quote.
type Groups = BTreeMap<String, Vec<Difference>>;

#[derive(Debug, Default)]
pub(crate) struct Report {
    /// `None` if the cases were not generated.
    seed: Option<u64>,
    rules: Deliberate,
    /// The suite's own totals, in the order of their first use.
    counts: Vec<(String, usize)>,
    unexpected: Groups,
    deliberate: Groups,
    /// The reason for each case that could not be compared.
    unobserved: BTreeMap<String, String>,
}

impl Report {
    pub(crate) fn new(seed: impl Into<Option<u64>>, rules: Deliberate) -> Self {
        Self { seed: seed.into(), rules, ..Self::default() }
    }

    /// Adds to a total in the summary, such as "requests".
    pub(crate) fn count(&mut self, label: &str, amount: usize) {
        match self.counts.iter_mut().find(|(known, _)| known == label) {
            Some((_, total)) => *total += amount,
            None => self.counts.push((label.to_owned(), amount)),
        }
    }

    pub(crate) fn total(&self, label: &str) -> usize {
        self.counts.iter().find(|(known, _)| known == label).map_or(0, |(_, total)| *total)
    }

    pub(crate) fn is_deliberate(&self, difference: &Difference) -> bool {
        self.rules.find(difference).is_some()
    }

    pub(crate) fn add(&mut self, difference: Difference) {
        let group = match self.rules.find(&difference) {
            Some(quote) => self.deliberate.entry(quote.to_owned()),
            None => self.unexpected.entry(difference.cause.clone()),
        };
        group.or_default().push(difference);
    }

    /// Records a case that could not be compared, which fails the run.
    pub(crate) fn add_unobserved(&mut self, case: &str, reason: String) {
        self.unobserved.insert(case.to_owned(), reason);
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.unexpected.is_empty() && self.unobserved.is_empty()
    }

    pub(crate) fn has_failed(&self, case: &str) -> bool {
        self.unobserved.contains_key(case) || self.unexpected.values().flatten().any(|found| found.case == case)
    }

    /// Writes every difference in full. The deliberate ones show whether a rule excuses too much.
    pub(crate) fn write_details(&self, directory: &Path) -> Result<()> {
        for (file, groups) in [("differences.txt", &self.unexpected), ("deliberate.txt", &self.deliberate)] {
            let mut text = String::new();
            for (heading, group) in groups {
                text.extend(group.iter().map(|difference| format!("{heading}\n{difference}\n")));
            }

            fs::write(directory.join(file), text)?;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Groups that occur in exactly the same cases probably come from one fault.
        let mut related = BTreeMap::<_, Vec<&[Difference]>>::new();
        for group in self.unexpected.values() {
            let cases: BTreeSet<&str> = group.iter().map(|difference| difference.case.as_str()).collect();
            related.entry((group[0].rank, cases)).or_default().push(group);
        }
        for ((_, cases), groups) in related {
            print_related(&cases, &groups, out)?;
        }

        for (case, reason) in &self.unobserved {
            writeln!(out, "Not observed: {case}: {reason}")?;
        }

        if let Some(seed) = self.seed {
            writeln!(out, "Seed {seed}")?;
        }
        for (label, total) in &self.counts {
            writeln!(out, "{total:8} {label}")?;
        }
        for (quote, group) in &self.deliberate {
            writeln!(out, "{:8} differ deliberately: {quote}", group.len())?;
        }
        writeln!(out, "{:8} cases not observed", self.unobserved.len())?;
        writeln!(out, "{:8} unexpected differences", self.unexpected.values().flatten().count())
    }
}

/// Prints groups that have the same cases, each with its shortest example.
fn print_related(cases: &BTreeSet<&str>, groups: &[&[Difference]], out: &mut fmt::Formatter<'_>) -> fmt::Result {
    let names: Vec<&str> = cases.iter().copied().take(CASES_MAX).collect();
    writeln!(out, "Differs in {} ({})", cases.len(), names.join(", "))?;

    let traits = groups[0].iter().map(|difference| difference.traits.clone());
    let common = traits.reduce(|common, traits| &common & &traits).unwrap_or_default();
    if !common.is_empty() {
        writeln!(out, "Common traits: {}", Vec::from_iter(common).join(", "))?;
    }

    for (index, group) in groups.iter().enumerate() {
        let Some(shortest) = group.iter().min_by_key(|difference| difference.input_size()) else { continue };

        writeln!(out, "  {} ({})", shortest.cause, group.len())?;
        if index < EXAMPLES_MAX {
            write!(out, "{shortest:.VALUE_CHARS_MAX$}")?;
        }
    }
    writeln!(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_by_cause_and_shows_the_shortest_input() {
        let mut report = Report::default();
        assert!(report.is_clean());

        for path in ["/longer", "/a", "/longest"] {
            report.count("requests", 1);
            report.add(Difference {
                cause: ".spec".into(),
                case: path.into(),
                traits: ["shared".into(), path.into()].into(),
                inputs: vec![("request", path.into())],
                ..Difference::default()
            });
        }

        let printed = report.to_string();
        assert!(!report.is_clean());
        assert!(printed.contains("Common traits: shared\n  .spec (3)\n    case       /a\n"), "{printed}");
        assert!(printed.contains(" 3 requests\n"), "{printed}");
        assert!(printed.ends_with(" 3 unexpected differences\n"), "{printed}");
    }
}
