//! The objects that cases act on: one scenario for each fixture of the API suite, and those in `data/guards/scenarios`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;

use super::case::Verb;
use crate::api::fixtures::{Fixture, fixtures};
use crate::files::read_yaml;
use crate::json::text;

/// The parts of the fixtures' names that must differ between cases, and their replacements.
const UNIQUE_PARTS: [(&str, &str); 3] =
    [("compare.example.", "CASE.example."), ("NAMESPACE-subject", "CASE"), ("192.0.2.9", "ADDRESS")];

/// Objects, and the requests to send about one of them. Each scenario has a namespace.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Scenario {
    pub(super) name: String,
    pub(super) namespace_labels: BTreeMap<String, String>,
    /// The rules of further users, by name. They hold in all namespaces.
    pub(super) roles: BTreeMap<String, Value>,
    /// An administrator creates these for each case, with their status. The default name is `CASE`. An object with a
    /// `deletionTimestamp` is then deleted, so give it a finalizer.
    pub(super) objects: Vec<Value>,
    /// The kind of the subject, which is the first object of that kind. By default, it is the last object.
    subject: Option<String>,
    /// The prefixes of the paths that generated cases change. With an empty prefix, every identity tries every verb.
    pub(super) sweep: Vec<String>,
    pub(super) cases: Vec<CaseSet>,
}

/// Every combination of some identities, verbs, subresources and changes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct CaseSet {
    #[serde(rename = "as")]
    pub(super) identities: Vec<String>,
    /// By default, all of [`Verb::UPDATES`].
    pub(super) verbs: Vec<Verb>,
    pub(super) subresources: Vec<String>,
    pub(super) changes: Vec<Value>,
    /// Adds a change of each field below these paths.
    pub(super) fields: Vec<String>,
    pub(super) query: Option<String>,
}

impl Scenario {
    fn of_fixture(fixture: Fixture) -> Result<Self> {
        let Fixture { name: variant, fields, object } = fixture;
        let suffix = if variant.is_empty() { variant } else { format!("({variant})") };
        let name = format!("{}/{}{suffix}", text(&object["apiVersion"]), text(&object["kind"]));

        let mut template = object.to_string();
        for (part, replacement) in UNIQUE_PARTS {
            template = template.replace(part, replacement);
        }
        Ok(Self { name, sweep: fields, objects: vec![serde_json::from_str(&template)?], ..Self::default() })
    }

    pub(super) fn subject_index(&self) -> usize {
        let is_subject = |object: &Value| self.subject.as_deref() == object["kind"].as_str();
        self.objects.iter().position(is_subject).unwrap_or(self.objects.len() - 1)
    }

    pub(super) fn subject(&self) -> &Value {
        &self.objects[self.subject_index()]
    }
}

/// The files in `data/guards`.
#[derive(Debug)]
pub(super) struct Scenarios {
    pub(super) compared: Vec<Scenario>,
    /// Scenarios whose cases succeed only after the reference's caches have seen their objects.
    pub(super) barriers: Vec<Scenario>,
    /// The objects that each server gets first.
    pub(super) setup: Vec<Value>,
    /// A change of each metadata field.
    pub(super) metadata_changes: Vec<Value>,
}

impl Scenarios {
    pub(super) fn load(data: &Path) -> Result<Self> {
        let mut compared = fixtures("NAMESPACE")?.into_iter().map(Scenario::of_fixture).collect::<Result<Vec<_>>>()?;

        let files = data.join("scenarios").read_dir()?.map(|entry| Ok(entry?.path()));
        let mut files = files.collect::<Result<Vec<_>>>()?;
        files.sort();
        for file in files {
            compared.extend(read_yaml::<Vec<Scenario>>(&file)?);
        }

        for (index, scenario) in compared.iter().enumerate() {
            let name = &scenario.name;
            ensure!(!scenario.objects.is_empty(), "the scenario {name} has no objects");
            ensure!(compared[..index].iter().all(|other| other.name != *name), "two scenarios are named {name}");
        }

        Ok(Self {
            compared,
            barriers: read_yaml(&data.join("barriers.yaml"))?,
            setup: read_yaml(&data.join("setup.yaml"))?,
            metadata_changes: read_yaml(&data.join("metadata.yaml"))?,
        })
    }

    pub(super) fn get(&self, name: &str) -> Result<&Scenario> {
        let found = self.compared.iter().chain(&self.barriers).find(|scenario| scenario.name == name);
        found.with_context(|| format!("there is no scenario {name}: record the sample again"))
    }
}
