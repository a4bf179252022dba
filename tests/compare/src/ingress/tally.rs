//! Counts the outcomes of requests in the report, and keeps the failures so that they can be reduced.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use crate::difference::Difference;
use crate::ingress::case::Class;
use crate::ingress::describe::describe;
use crate::ingress::difference::{Cause, Comparison, Kind};
use crate::report::Report;

/// A run proves little unless the reference denies this share of the requests, and both proxies serve as many.
const COVERAGE_PERCENT_MIN: usize = 10;

const COMPARED: &str = "compared";
const DENIED: &str = "denied by the reference";
const SERVED: &str = "served by both";

pub(crate) struct Tally {
    pub(crate) report: Report,
    default_class: bool,
    failures: BTreeMap<Cause, Vec<Comparison>>,
}

impl Tally {
    pub(crate) fn new(report: Report, default_class: bool) -> Self {
        Self { report, default_class, failures: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, comparison: Comparison) {
        let Comparison { case, reference, mesh } = &comparison;
        let class = case.class.name();
        let cause = comparison.difference();

        for (label, applies) in [
            (COMPARED, true),
            ("sent to the reference without their fragment", case.substitute_request().is_some()),
            (DENIED, reference.is_denial()),
            ("denied, but reached a backend through Mesh", cause.is_some_and(|cause| cause.kind == Kind::Bypass)),
            (SERVED, reference.delivery.is_some() && mesh.delivery.is_some()),
            ("got 503 from Mesh", mesh.status == 503),
            ("had the same outcome", cause.is_none()),
        ] {
            self.report.count(&format!("{class}: {label}"), usize::from(applies));
        }

        let Some((cause, difference)) = cause.zip(describe(&comparison, self.default_class)) else { return };
        let case = format!("{class}-{}", self.total(case.class, COMPARED));
        if !self.report.is_deliberate(&difference) {
            self.failures.entry(cause).or_default().push(comparison);
        }
        self.report.add(Difference { case, ..difference });
    }

    pub(crate) fn is_failure(&self, comparison: &Comparison) -> bool {
        describe(comparison, self.default_class).is_some_and(|difference| !self.report.is_deliberate(&difference))
    }

    /// Fails if the run could have passed without showing anything.
    pub(crate) fn check_coverage(&self, classes: &[Class]) -> Result<()> {
        for &class in classes {
            let compared = self.total(class, COMPARED);
            ensure!(compared > 0, "no request was compared: raise --requests");

            let minimum = compared * COVERAGE_PERCENT_MIN / 100;
            ensure!(self.total(class, DENIED) >= minimum, "{} denied too few requests", class.name());
            ensure!(self.total(class, SERVED) >= minimum, "{} and Mesh served too few requests", class.name());
        }
        Ok(())
    }

    /// Returns up to `count` failures of each group, spread over the run.
    pub(crate) fn examples(&self, count: usize) -> impl Iterator<Item = &Comparison> {
        self.failures
            .values()
            .flat_map(move |group| group.iter().step_by(group.len().div_ceil(count.max(1))).take(count))
    }

    fn total(&self, class: Class, label: &str) -> usize {
        self.report.total(&format!("{}: {label}", class.name()))
    }
}
