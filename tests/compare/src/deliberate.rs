//! The differences that do not fail a run, from `data/SUITE/deliberate.yaml`.
//!
//! The file is a list of rules. Keep each as narrow as possible. A rule has these keys:
//!
//! - `quote`: words from the manual that describe the difference.
//! - Any field of a [`Difference`]: `cause`, `case`, `traits`, `reference`, `mesh`, or one that the suite adds. The
//!   value is a regular expression, or a list of exact values. One of the field's values must match.
//! - `except`, optionally: both sides must be equal after the matches of this expression are removed.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;

use crate::difference::Difference;
use crate::files::{Workspace, read_text, read_yaml};

const RULES_FILE: &str = "deliberate.yaml";

/// The pages and the directory in which the manual lists differences.
const MANUAL_PAGES: &[&str] = &["docs/differences.md", "docs/internals/differences.md"];
const MANUAL_DIRECTORY: &str = "docs/networking";

#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "Value")]
struct Pattern(Regex);

impl TryFrom<Value> for Pattern {
    type Error = anyhow::Error;

    fn try_from(value: Value) -> Result<Self> {
        if let Some(expression) = value.as_str() {
            return Ok(Self(Regex::new(expression)?));
        }

        let values: Vec<String> = serde_json::from_value(value)?;
        let escaped: Vec<String> = values.iter().map(|value| regex::escape(value)).collect();
        Ok(Self(Regex::new(&format!("^({})$", escaped.join("|")))?))
    }
}

#[derive(Clone, Debug, Deserialize)]
struct Rule {
    quote: String,
    except: Option<Pattern>,
    #[serde(flatten)]
    fields: BTreeMap<String, Pattern>,
}

impl Rule {
    fn covers(&self, difference: &Difference) -> bool {
        for (field, Pattern(pattern)) in &self.fields {
            if !difference.values(field).iter().any(|value| pattern.is_match(value)) {
                return false;
            }
        }

        let Some(Pattern(ignored)) = &self.except else { return true };
        let [reference, mesh] = match &difference.normal_forms {
            Some(forms) => forms.each_ref(),
            None => [&difference.reference, &difference.mesh],
        };
        ignored.replace_all(reference, "") == ignored.replace_all(mesh, "")
    }
}

/// The rules of one suite.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deliberate(Vec<Rule>);

impl Deliberate {
    /// Reads a suite's rules. Fails if the manual does not list one of them.
    pub(crate) fn load(workspace: &Workspace, suite: &str) -> Result<Self> {
        let rules: Vec<Rule> = read_yaml(&workspace.data(suite).join(RULES_FILE))?;

        let mut manual = String::new();
        for page in MANUAL_PAGES {
            manual += &read_text(&workspace.root.join(page))?;
        }
        for page in workspace.root.join(MANUAL_DIRECTORY).read_dir()? {
            manual += &read_text(&page?.path())?;
        }

        for Rule { quote, .. } in &rules {
            ensure!(
                manual.contains(quote),
                "{suite}/{RULES_FILE} quotes {quote:?}, which is not in {MANUAL_PAGES:?} or {MANUAL_DIRECTORY}"
            );
        }
        Ok(Self(rules))
    }

    /// Returns the manual's words for a difference, if it is deliberate.
    pub(crate) fn find(&self, difference: &Difference) -> Option<&str> {
        if difference.is_inexcusable {
            return None;
        }

        self.0.iter().find(|rule| rule.covers(difference)).map(|rule| rule.quote.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn rule(conditions: &str) -> Deliberate {
        Deliberate(serde_saphyr::from_str(&format!("[{{quote: words, {conditions}}}]")).unwrap())
    }

    #[test]
    fn the_manual_lists_every_deliberate_difference() {
        let workspace = Workspace { root: Path::new(env!("CARGO_MANIFEST_DIR")).join("../..") };
        let entries = workspace.data("").read_dir().unwrap().map(Result::unwrap);
        let suites: Vec<_> = entries.filter(|entry| entry.path().join(RULES_FILE).exists()).collect();

        assert!(!suites.is_empty());
        for suite in suites {
            Deliberate::load(&workspace, suite.file_name().to_str().unwrap()).unwrap();
        }
    }

    #[test]
    fn a_rule_covers_a_difference_only_if_all_its_conditions_hold() {
        let difference = Difference {
            cause: "limit".into(),
            inputs: vec![("flag", "first".into()), ("flag", "second".into())],
            reference: "10 files".into(),
            mesh: "20 files".into(),
            ..Difference::default()
        };
        let inexcusable = Difference { is_inexcusable: true, ..difference.clone() };

        for (conditions, is_covered) in [
            ("cause: lim, mesh: ^20", true),
            ("cause: lim, mesh: ^10", false),
            ("cause: [other, limit]", true),
            ("cause: [lim]", false),
            ("flag: second", true),
            ("misspelled: '.*'", false),
            ("except: '[0-9]'", true),
            ("except: files", false),
        ] {
            assert_eq!(rule(conditions).find(&difference).is_some(), is_covered, "{conditions}");
            assert_eq!(rule(conditions).find(&inexcusable), None);
        }
    }
}
