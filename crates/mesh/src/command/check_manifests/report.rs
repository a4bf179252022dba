//! Collects and prints the differences.

use std::collections::{BTreeMap, BTreeSet};

use import_plan::{Finding, Severity};
use serde::Serialize;

use crate::check::State;
use crate::text::{printable, table};

/// The start of a variable that Flux, envsubst or a template engine replaces before the manifest is applied.
const PLACEHOLDERS: [&str; 2] = ["${", "{{"];

pub(super) const HAS_VARIABLES: &str = "not checked until its variables are replaced";

/// One difference.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Difference {
    pub(super) state: State,
    file: String,
    /// Empty if the difference concerns the whole file.
    object: String,
    pub(super) message: String,
}

impl Difference {
    /// Returns the table row for this object and a number of others.
    fn row(&self, others: usize) -> Vec<String> {
        let state = if self.state == State::Fail { "FAIL" } else { "warn" };
        let objects = if others == 0 { self.object.clone() } else { format!("{} and {others} more", self.object) };

        [state, self.file.as_str(), objects.as_str(), self.message.as_str()].map(printable).to_vec()
    }
}

#[derive(Default)]
pub(super) struct Report {
    pub(super) differences: Vec<Difference>,
    /// The number of files that are not manifests.
    pub(super) skipped_files: usize,
}

impl Report {
    pub(super) fn fail_file(&mut self, file: &str, message: impl ToString) {
        self.add_file(State::Fail, file, message.to_string());
    }

    pub(super) fn warn_file(&mut self, file: &str, message: impl ToString) {
        self.add_file(State::Warn, file, message.to_string());
    }

    fn add_file(&mut self, state: State, file: &str, message: String) {
        self.add(Difference { state, file: file.to_owned(), object: String::new(), message });
    }

    pub(super) fn add_finding(&mut self, file: &str, finding: Finding) {
        let Finding { severity, object, mut message } = finding;
        let mut state = if severity <= Severity::Failure { State::Fail } else { State::Warn };

        if state == State::Fail && quotes_placeholder(&message) {
            state = State::Warn;
            message = format!("{HAS_VARIABLES}: {message}");
        }
        self.add(Difference { state, file: file.to_owned(), object: object.to_string(), message });
    }

    /// The API server and the review can find the same problem.
    fn add(&mut self, difference: Difference) {
        let is_same = |known: &&mut Difference| {
            known.object == difference.object && known.file == difference.file && known.message == difference.message
        };

        match self.differences.iter_mut().find(is_same) {
            Some(known) => *known = difference,
            None => self.differences.push(difference),
        }
    }

    /// Turns failures into warnings if they concern a Secret that will exist, but whose data the manifests hide.
    pub(super) fn excuse_secrets(&mut self, names: &BTreeSet<String>) {
        for difference in &mut self.differences {
            let Some((_, rest)) = difference.message.split_once("Secret ") else { continue };
            let reference = rest.split([' ', ':', ';']).next().unwrap_or_default().trim_matches('"');
            let name = reference.rsplit('/').next().unwrap_or_default();

            if difference.object.starts_with("Ingress/") && names.contains(name) {
                difference.state = State::Warn;
                difference.message = format!("not fully checked, because the data of Secret {name} is not available");
            }
        }
    }

    pub(super) fn render(&self, objects: usize) -> String {
        let plural = if objects == 1 { "" } else { "s" };
        let mut summary = format!("Checked {objects} object{plural}. Differences: {}.", self.differences.len());
        if self.skipped_files > 0 {
            summary += &format!(" Skipped files that are not manifests: {}.", self.skipped_files);
        }
        if self.differences.is_empty() {
            return summary;
        }

        format!("{}\n{summary}", table(&["STATE", "FILE", "OBJECT", "DIFFERENCE"], self.rows().into_iter()))
    }

    /// Objects that were not checked for the same reason share a row, because they would bury the other differences.
    fn rows(&self) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        let mut unchecked: BTreeMap<&str, Vec<&Difference>> = BTreeMap::new();

        for difference in &self.differences {
            if !difference.object.is_empty() && difference.message.starts_with("not checked") {
                unchecked.entry(&difference.message).or_default().push(difference);
            } else {
                rows.push(difference.row(0));
            }
        }

        rows.extend(unchecked.values().map(|similar| similar[0].row(similar.len() - 1)));
        rows
    }
}

/// Returns whether an error quotes a value that has a placeholder.
fn quotes_placeholder(message: &str) -> bool {
    let mut quoted = message.split('"').skip(1).step_by(2);
    quoted.any(|value| PLACEHOLDERS.iter().any(|start| value.contains(start)))
}
