//! Collects and prints the differences.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::text::{printable, table};
use import_core::{Finding, Severity};
use serde::Serialize;

use health_checks::State;

/// The start of a variable that Flux, envsubst or a template engine replaces before the manifest is applied.
const PLACEHOLDERS: [&str; 2] = ["${", "{{"];

pub(super) const HAS_VARIABLES: &str = "not checked until its variables are replaced";

/// The advice for Traefik's objects. The rest of the message depends on their kind and API version.
const INSTALL_TRAEFIK: &str = "install Traefik (see";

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
    /// Returns a text that is equal for differences with the same fix.
    fn cause(&self) -> &str {
        if self.message.contains(INSTALL_TRAEFIK) { INSTALL_TRAEFIK } else { &self.message }
    }
}

/// Returns the table row for one or more differences with the same cause.
fn row(similar: &[&Difference]) -> Vec<String> {
    let first = similar[0];
    let state = if first.state == State::Fail { "FAIL" } else { "warn" };

    let and_others = |name: fn(&Difference) -> &str| {
        let names: BTreeSet<&str> = similar.iter().map(|difference| name(difference)).collect();
        match names.len() - 1 {
            0 => name(first).to_owned(),
            others => format!("{} and {others} more", name(first)),
        }
    };
    let files = and_others(|difference| &difference.file);
    let objects = and_others(|difference| &difference.object);

    [state, files.as_str(), objects.as_str(), first.message.as_str()].map(printable).to_vec()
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

    /// Adds a difference, or replaces an equal one, because the API server and the review can find the same problem.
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
        let rows = self.rows();
        let plural = if objects == 1 { "" } else { "s" };

        let mut summary = format!("Checked {objects} object{plural}. Differences: {}.", rows.len());
        if rows.len() < self.differences.len() {
            summary += " Add `-o json` to list every affected object.";
        }
        if self.skipped_files > 0 {
            summary += &format!(" Skipped files that are not manifests: {}.", self.skipped_files);
        }
        if self.differences.is_empty() {
            return summary;
        }

        format!("{}\n{summary}", table(&["STATE", "FILE", "OBJECT", "DIFFERENCE"], rows.into_iter()))
    }

    /// Returns the number of causes that keep a manifest from working.
    pub(super) fn failures(&self) -> usize {
        let failed = self.differences.iter().filter(|difference| difference.state == State::Fail);
        failed.map(Difference::cause).collect::<BTreeSet<_>>().len()
    }

    /// Differences with one cause share a row, because they would bury the others.
    fn rows(&self) -> Vec<Vec<String>> {
        let mut causes: Vec<Vec<&Difference>> = Vec::new();
        let mut positions: BTreeMap<&str, usize> = BTreeMap::new();

        for difference in &self.differences {
            let position = *positions.entry(difference.cause()).or_insert(causes.len());
            match causes.get_mut(position) {
                Some(similar) => similar.push(difference),
                None => causes.push(vec![difference]),
            }
        }

        causes.iter().map(|similar| row(similar)).collect()
    }
}

/// Returns whether an error quotes a value that has a placeholder.
fn quotes_placeholder(message: &str) -> bool {
    let mut quoted = message.split('"').skip(1).step_by(2);
    quoted.any(|value| PLACEHOLDERS.iter().any(|start| value.contains(start)))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn one_cause_has_one_row() {
        let mut report = Report::default();

        for (name, version) in [("a", "traefik.io/v1alpha1"), ("b", "traefik.containo.us/v1alpha1")] {
            let route = json!({ "apiVersion": version, "kind": "IngressRoute", "metadata": { "name": name } });
            let job = json!({ "apiVersion": "batch/v1beta1", "kind": "Job", "metadata": { "name": name } });

            report.add_finding(name, import_core::unknown_kind(&route));
            report.add_finding(name, import_core::unknown_kind(&job));
            for finding in import_core::review(&[route], &[]) {
                report.add_finding(name, finding);
            }
        }

        let text = report.render(4);
        assert_eq!(report.failures(), 2, "{text}");
        assert_eq!(text.matches("install Traefik").count(), 1, "{text}");
        assert!(text.contains("Job/a and 1 more"), "{text}");
    }
}
