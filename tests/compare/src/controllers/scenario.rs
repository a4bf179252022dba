//! Draws cases from the files in `data/controllers/scenarios`.
//!
//! A file has the steps `setup`, which every case begins with, and `edits`, from which its other steps are drawn. A step
//! is an [`Edit`], or a list of edits between which the controllers need not settle. Any part of a step can vary:
//!
//! | Form | Value |
//! |---|---|
//! | `{oneOf: [A, B]}` | One of the values. A null is left out of lists and new objects, and removes a field in a patch. |
//! | `<a\|b>` in a string | One of the texts |
//! | `CASE` | The case's name and namespace. The name of a cluster-scoped object must start with it. |
//! | `NUMBER` | The case's two-digit number |
//! | `INDEX` | The number of the repetition, in an edit with `times` |
//! | `uid: UID` in a reference | The UID of the object with that kind and name, or one that no object has |

use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use cluster::SeededRng;
use regex::{Captures, Regex};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::files::read_yaml;
use crate::json::items;
use crate::seed::case_rng;

/// Scenarios build addresses and node ports from a case's number. These limits keep them in the bands from which nothing
/// is allocated at random.
const FIRST_NUMBER: u64 = 10;
pub(super) const CASES_MAX: u64 = 40;

/// The number of steps that are drawn for a case.
const EDITS: usize = 12;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Scenario {
    /// A lower limit on the number of cases, for an expensive scenario.
    max_cases: Option<u64>,
    /// A place for YAML anchors.
    #[serde(default, rename = "parts")]
    _parts: Value,
    setup: Vec<Value>,
    edits: Vec<Value>,
}

/// An action on `KIND/NAME`. A name that ends with `*` selects one of the objects that have the prefix.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Create(String),
    Patch(String),
    PatchStatus(String),
    Delete(String),
    Evict(String),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Edit {
    #[serde(flatten)]
    pub(super) action: Action,
    /// The object, the merge patch or the options of the deletion.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(super) with: Value,
    /// Text that the JSON of an object must contain for a `*` to select it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) matching: String,
    /// Decides which object a `*` selects.
    #[serde(skip)]
    pub(super) choice: usize,
}

impl Edit {
    pub(super) fn target(&self) -> &str {
        let (Action::Create(target)
        | Action::Patch(target)
        | Action::PatchStatus(target)
        | Action::Delete(target)
        | Action::Evict(target)) = &self.action;
        target
    }
}

#[derive(Debug)]
pub(super) struct Case {
    /// The scenario and a number, such as `owners-12`.
    pub(super) name: String,
    /// The name in the report.
    pub(super) label: String,
    pub(super) steps: Vec<Vec<Edit>>,
}

/// Draws up to `count` cases from each scenario.
pub(super) fn generate(data: &Path, seed: u64, count: u64) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for entry in data.join("scenarios").read_dir()? {
        let path = entry?.path();
        let scenario: Scenario = read_yaml(&path)?;
        let stem = path.file_stem().unwrap_or_default().display();

        for number in FIRST_NUMBER..FIRST_NUMBER + count.min(scenario.max_cases.unwrap_or(count)) {
            let name = format!("{stem}-{number}");
            cases.push(scenario.draw(name, number, seed).with_context(|| format!("invalid step in {stem}"))?);
        }
    }

    cases.sort_by(|left, right| right.name.cmp(&left.name));
    Ok(cases)
}

impl Scenario {
    fn draw(&self, name: String, number: u64, seed: u64) -> Result<Case> {
        let mut rng = case_rng(seed, &name);
        let mut templates = vec![json!({"create": "Namespace/CASE"})];
        templates.extend(self.setup.iter().cloned());
        templates.extend((0..EDITS).map(|_| rng.pick(&self.edits).clone()));

        let mut steps = Vec::new();
        for template in templates {
            let mut step = Vec::new();
            for edit in if template.is_array() { items(&template) } else { std::slice::from_ref(&template) } {
                for index in 0..edit["times"].as_u64().unwrap_or(1) {
                    let text = choose(edit, &mut rng).to_string().replace("CASE", &name);
                    let text = text.replace("NUMBER", &number.to_string()).replace("INDEX", &index.to_string());
                    let edit: Edit = serde_json::from_str(&text).with_context(|| text.clone())?;
                    step.push(Edit { choice: usize::try_from(rng.below(u16::MAX.into()))?, ..edit });
                }
            }
            steps.push(step);
        }
        Ok(Case { label: name.clone(), name, steps })
    }
}

/// Replaces each set of alternatives with one of them.
fn choose(template: &Value, rng: &mut SeededRng) -> Value {
    static ALTERNATIVES: LazyLock<Regex> = LazyLock::new(|| Regex::new("<([^<>]*)>").expect("a valid expression"));

    match template {
        Value::Object(fields) if fields.contains_key("oneOf") => choose(rng.pick(items(&fields["oneOf"])), rng),
        Value::Object(fields) => fields.iter().map(|(name, value)| (name.clone(), choose(value, rng))).collect(),
        Value::Array(items) => items.iter().map(|item| choose(item, rng)).filter(|item| !item.is_null()).collect(),
        Value::String(text) => {
            let pick = |found: &Captures<'_>| (*rng.pick(&found[1].split('|').collect::<Vec<_>>())).to_owned();
            ALTERNATIVES.replace_all(text, pick).into()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_the_edits_of_every_scenario() {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/controllers");
        let drawn = |seed| format!("{:?}", generate(&data, seed, 3).unwrap());
        let first = drawn(1);

        assert_eq!(first, drawn(1));
        assert_ne!(first, drawn(2));
        for unresolved in ["oneOf", "<", "CASE", "NUMBER", "INDEX"] {
            assert!(!first.contains(unresolved), "{unresolved}");
        }
    }
}
