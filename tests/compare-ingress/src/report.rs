//! Counts the outcomes, and groups the differences.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, ensure};

use crate::case::Class;
use crate::deliberate::Deliberate;
use crate::difference::{Comparison, Difference, Kind};

/// A run proves little unless the reference denies this share of the requests, and both proxies serve as many.
const COVERAGE_PERCENT_MIN: usize = 10;

#[derive(Default)]
struct Counts {
    compared: usize,
    substituted: usize,
    denied: usize,
    bypasses: usize,
    served_by_both: usize,
    unavailable: usize,
    equal: usize,
    /// The deliberate differences, by their quote.
    deliberate: BTreeMap<String, Vec<Comparison>>,
}

pub(crate) struct Report<'a> {
    deliberate: &'a Deliberate,
    counts: BTreeMap<Class, Counts>,
    failures: BTreeMap<Difference, Vec<Comparison>>,
}

impl<'a> Report<'a> {
    pub(crate) fn new(deliberate: &'a Deliberate) -> Self {
        Self { deliberate, counts: BTreeMap::new(), failures: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, comparison: Comparison) {
        let Comparison { case, reference, mesh } = &comparison;
        let counts = self.counts.entry(case.class).or_default();
        counts.compared += 1;
        counts.substituted += usize::from(case.substitute_request().is_some());
        counts.denied += usize::from(reference.is_denial());
        counts.served_by_both += usize::from(reference.delivery.is_some() && mesh.delivery.is_some());
        counts.unavailable += usize::from(mesh.status == 503);

        let Some(difference) = comparison.difference() else {
            counts.equal += 1;
            return;
        };
        counts.bypasses += usize::from(difference.kind == Kind::Bypass);

        match self.deliberate.find(&comparison) {
            Some(quote) => counts.deliberate.entry(quote.to_owned()).or_default().push(comparison),
            None => self.failures.entry(difference).or_default().push(comparison),
        }
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.failures.is_empty()
    }

    /// Fails if the run could have passed without showing anything.
    pub(crate) fn check_coverage(&self) -> Result<()> {
        ensure!(!self.counts.is_empty(), "no request was compared: raise --requests");

        for (class, counts) in &self.counts {
            let minimum = counts.compared * COVERAGE_PERCENT_MIN / 100;
            ensure!(counts.denied >= minimum, "{} denied too few requests", class.name());
            ensure!(counts.served_by_both >= minimum, "{} and Mesh served too few requests", class.name());
        }
        Ok(())
    }

    /// Returns up to `count` failures of each group, spread over the run.
    pub(crate) fn examples(&self, count: usize) -> impl Iterator<Item = &Comparison> {
        self.failures
            .values()
            .flat_map(move |group| group.iter().step_by(group.len().div_ceil(count.max(1))).take(count))
    }

    /// Describes every deliberate difference, so that a rule can be checked for excusing too much.
    pub(crate) fn deliberate_details(&self) -> String {
        let groups = self.counts.values().flat_map(|counts| &counts.deliberate);
        groups
            .flat_map(|(quote, group)| group.iter().map(move |comparison| format!("{quote}. {comparison}\n")))
            .collect()
    }

    /// Describes every failure.
    pub(crate) fn details(&self) -> String {
        Vec::from_iter(self.failures.values().flatten().map(Comparison::to_string)).join("\n")
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (class, counts) in &self.counts {
            writeln!(out, "{}", class.name())?;
            writeln!(out, "{:8} compared", counts.compared)?;
            writeln!(out, "{:8} of those were sent to the reference without their fragment", counts.substituted)?;
            writeln!(out, "{:8} denied by the reference", counts.denied)?;
            writeln!(out, "{:8} of those reached a backend through Mesh", counts.bypasses)?;
            writeln!(out, "{:8} served by both", counts.served_by_both)?;
            writeln!(out, "{:8} got 503 from Mesh", counts.unavailable)?;
            writeln!(out, "{:8} had the same outcome", counts.equal)?;

            for (quote, group) in &counts.deliberate {
                writeln!(out, "{:8} differ deliberately: {quote}", group.len())?;
            }
        }

        let total: usize = self.failures.values().map(Vec::len).sum();
        writeln!(out, "Unexpected differences: {total}")?;
        self.failures.iter().try_for_each(|(difference, group)| writeln!(out, "{:8} {difference}", group.len()))
    }
}
