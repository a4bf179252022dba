//! One request of one identity.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The subresources that take an object of another kind, and only in a create.
pub(super) const ACTIONS: [&str; 3] = ["binding", "eviction", "token"];

/// A way to read or write an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verb {
    Get,
    List,
    Create,
    /// An update of an object that does not exist, which creates some kinds.
    UpdateAbsent,
    ApplyAbsent,
    Update,
    MergePatch,
    StrategicPatch,
    JsonPatch,
    Apply,
    Delete,
    DeleteCollection,
}

impl Verb {
    pub(super) const READS: [Self; 2] = [Self::Get, Self::List];
    pub(super) const CREATES: [Self; 3] = [Self::Create, Self::UpdateAbsent, Self::ApplyAbsent];
    pub(super) const UPDATES: [Self; 5] =
        [Self::Update, Self::MergePatch, Self::StrategicPatch, Self::JsonPatch, Self::Apply];
    pub(super) const DELETES: [Self; 2] = [Self::Delete, Self::DeleteCollection];
}

/// A request about the subject of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Case {
    pub(super) scenario: String,
    /// A name that [`super::identity::Identity::parse`] accepts.
    #[serde(rename = "as")]
    pub(super) identity: String,
    pub(super) verb: Verb,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) subresource: String,
    /// A JSON merge patch of the request's usual body.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(super) change: Value,
    /// Replaces the selector of a list or a delete-collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) query: Option<String>,
    /// Whether `--record` keeps the case.
    #[serde(skip)]
    pub(super) is_sampled: bool,
}

impl Case {
    /// Returns a case without a subresource or a change.
    pub(super) fn new(scenario: &str, identity: &str, verb: Verb) -> Self {
        Self {
            scenario: scenario.to_owned(),
            identity: identity.to_owned(),
            verb,
            subresource: String::new(),
            change: Value::Null,
            query: None,
            is_sampled: false,
        }
    }

    pub(super) fn name(&self) -> String {
        let subresource = if self.subresource.is_empty() { String::new() } else { format!("/{}", self.subresource) };
        format!("{}{subresource} {:?} as {}", self.scenario, self.verb, self.identity)
    }

    /// Whether the request itself should create the subject.
    pub(super) fn is_subject_absent(&self) -> bool {
        Verb::CREATES.contains(&self.verb) && !ACTIONS.contains(&self.subresource.as_str())
    }
}
