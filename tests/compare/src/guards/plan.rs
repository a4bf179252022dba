//! Generates the cases of a run from the scenarios, the reference's schemas and the seed.

use anyhow::{Context, Result, ensure};
use cluster::SeededRng;
use serde_json::{Value, json};

use super::case::{ACTIONS, Case, Verb};
use super::identity::{COMMON, HOLDER_OF};
use super::scenario::{CaseSet, Scenario, Scenarios};
use super::side::Side;
use crate::api::mutate::{merge_patch, mutate};
use crate::api::schema::{FieldPath, Schema, describe};
use crate::json::text;
use crate::seed::case_rng;

/// The round in which [`mutate`] sets a value that is probably valid. The API suite covers the others.
const VALID_ROUND: u64 = 1;

/// Paths up to this length, such as `.spec.replicas`, are always changed through the subresource that they belong to.
const SHALLOW_STEPS: usize = 2;

/// The number of other paths that are changed through that subresource, and through each of the others.
const DEEP_CHANGES: usize = 20;
const FOREIGN_CHANGES: usize = 8;

/// The sample has one in this many generated cases.
const SAMPLE: u64 = 16;

/// The cases of a run.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) cases: Vec<Case>,
    /// The scenarios whose objects the reference rejects, as an older version does, each with the error.
    pub(super) left_out: Vec<String>,
}

pub(super) fn generate(scenarios: &Scenarios, reference: &mut Side<'_>, seed: u64) -> Result<Plan> {
    let mut cases = Vec::new();
    let mut left_out = Vec::new();

    for scenario in &scenarios.compared {
        if let Err(error) = reference.try_objects(scenario) {
            left_out.push(format!("{}: {error:#}", scenario.name));
            continue;
        }

        let subject = scenario.subject();
        let api_version = text(&subject["apiVersion"]);
        let resource = reference.resource(subject)?;
        let schema = Schema::of_kind(reference.openapi(api_version)?, api_version, text(&subject["kind"]));
        let paths = schema.with_context(|| format!("no schema for {}", scenario.name))?.paths();

        let mut planner = Planner { scenario, paths, rng: case_rng(seed, &scenario.name), cases: &mut cases };
        let subresources = [&[String::new()], resource.subresources.as_slice()].concat();
        if scenario.sweep.iter().any(String::is_empty) {
            planner.try_every_verb(&subresources);
            planner.change_metadata(&subresources, &scenarios.metadata_changes);
        }
        planner.change_fields(&subresources);

        for set in &scenario.cases {
            planner.expand(set)?;
        }
    }

    Ok(Plan { cases, left_out })
}

/// Returns the cases of a scenario that does not depend on a schema.
pub(super) fn listed(scenario: &Scenario) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    let mut planner = Planner { scenario, paths: Vec::new(), rng: SeededRng::new(0), cases: &mut cases };
    scenario.cases.iter().try_for_each(|set| planner.expand(set))?;
    Ok(cases)
}

/// Generates the cases of one scenario.
struct Planner<'a> {
    scenario: &'a Scenario,
    /// The fields of the subject.
    paths: Vec<FieldPath<'a>>,
    rng: SeededRng,
    cases: &'a mut Vec<Case>,
}

impl<'a> Planner<'a> {
    /// Has every identity try every verb on the subject and on each subresource.
    fn try_every_verb(&mut self, subresources: &[String]) {
        let holders = subresources.iter().skip(1).map(|subresource| holder_of(subresource));
        let identities: Vec<String> = COMMON.into_iter().map(str::to_owned).chain(holders).collect();
        let label = json!({"metadata": {"labels": {"changed": "true"}}});

        for subresource in subresources {
            let verbs = match subresource.as_str() {
                "" => [Verb::READS.as_slice(), &Verb::CREATES, &Verb::UPDATES, &Verb::DELETES].concat(),
                action if ACTIONS.contains(&action) => vec![Verb::Create],
                _ => [[Verb::Get, Verb::UpdateAbsent, Verb::ApplyAbsent].as_slice(), &Verb::UPDATES].concat(),
            };

            for verb in verbs {
                let change = if Verb::UPDATES.contains(&verb) { &label } else { &Value::Null };
                for identity in &identities {
                    self.add(identity, verb, subresource, change);
                }
            }
        }
    }

    /// Has the holder of each subresource change each metadata field.
    fn change_metadata(&mut self, subresources: &[String], changes: &[Value]) {
        for subresource in subresources {
            for change in changes {
                self.add_write(subresource, change);
                if subresource.is_empty() {
                    let verb = *self.rng.pick(&Verb::CREATES);
                    self.add("holder", verb, "", change);
                }
            }
        }
    }

    /// Has the holder of each subresource change fields of the spec and of the status.
    fn change_fields(&mut self, subresources: &[String]) {
        let is_content = |path: &FieldPath<'_>| {
            let described = describe(path);
            ![".metadata", ".apiVersion", ".kind"].iter().any(|field| described.starts_with(field))
        };
        let paths = self.paths_below(&self.scenario.sweep).into_iter().filter(is_content);
        let (status, spec): (Vec<_>, Vec<_>) = paths.partition(|path| describe(path).starts_with(".status"));

        for subresource in subresources {
            if subresource == "scale" || ACTIONS.contains(&subresource.as_str()) {
                // Their bodies have another schema, so scenarios list their changes.
                continue;
            }

            for (owner, paths) in [("", &spec), ("status", &status)] {
                for path in self.select(paths, subresource == owner) {
                    let change = self.change_of(&path);
                    self.add_write(subresource, &change);
                    if subresource.is_empty() && owner == "status" {
                        self.add("holder", Verb::Create, "", &change);
                    }
                }
            }
        }
    }

    /// Adds the cases that a scenario lists. The sample gets each listed change with one of its verbs.
    fn expand(&mut self, set: &CaseSet) -> Result<()> {
        let verbs = if set.verbs.is_empty() { &Verb::UPDATES[..] } else { &set.verbs };
        let subresources = if set.subresources.is_empty() { &[String::new()][..] } else { &set.subresources };
        let changes = if set.changes.is_empty() && set.fields.is_empty() { &[Value::Null][..] } else { &set.changes };

        let paths = self.paths_below(&set.fields);
        ensure!(paths.is_empty() == set.fields.is_empty(), "{} has none of {:?}", self.scenario.name, set.fields);

        for identity in &set.identities {
            ensure!(
                COMMON.contains(&identity.as_str())
                    || identity.starts_with(HOLDER_OF)
                    || self.scenario.roles.contains_key(identity),
                "{} has no role {identity}",
                self.scenario.name
            );

            for subresource in subresources {
                for change in changes {
                    let sampled = *self.rng.pick(verbs);
                    for verb in verbs {
                        let case = self.add(identity, *verb, subresource, change);
                        case.query.clone_from(&set.query);
                        // Different updates take the same path through admission, unlike the other verbs.
                        case.is_sampled = *verb == sampled || !Verb::UPDATES.contains(verb);
                    }
                }

                for path in &paths {
                    let change = self.change_of(path);
                    let verb = *self.rng.pick(verbs);
                    self.add(identity, verb, subresource, &change);
                }
            }
        }
        Ok(())
    }

    fn paths_below(&self, prefixes: &[String]) -> Vec<FieldPath<'a>> {
        let is_below = |path: &&FieldPath<'a>| prefixes.iter().any(|prefix| describe(path).starts_with(prefix));
        self.paths.iter().filter(is_below).cloned().collect()
    }

    /// Picks the paths to change through a subresource, which may be the one that they belong to.
    fn select(&mut self, paths: &[FieldPath<'a>], is_owner: bool) -> Vec<FieldPath<'a>> {
        let (mut selected, mut rest): (Vec<_>, Vec<_>) =
            paths.iter().cloned().partition(|path| is_owner && path.len() <= SHALLOW_STEPS);

        let count = if is_owner { DEEP_CHANGES } else { FOREIGN_CHANGES };
        for _ in 0..count.min(rest.len()) {
            let index = usize::try_from(self.rng.below(rest.len() as u64)).unwrap_or_default();
            selected.push(rest.swap_remove(index));
        }
        selected
    }

    fn change_of(&mut self, path: &FieldPath<'_>) -> Value {
        let subject = self.scenario.subject();
        merge_patch(subject, &mutate(subject, path, VALID_ROUND, &mut self.rng))
    }

    /// Has the holder of a subresource send a change, in one of the ways that the subresource accepts.
    fn add_write(&mut self, subresource: &str, change: &Value) {
        let verb = if ACTIONS.contains(&subresource) { Verb::Create } else { *self.rng.pick(&Verb::UPDATES) };
        self.add(&holder_of(subresource), verb, subresource, change);
    }

    fn add(&mut self, identity: &str, verb: Verb, subresource: &str, change: &Value) -> &mut Case {
        let index = self.cases.len();
        self.cases.push(Case {
            subresource: subresource.to_owned(),
            change: change.clone(),
            is_sampled: self.rng.below(SAMPLE) == 0,
            ..Case::new(&self.scenario.name, identity, verb)
        });
        &mut self.cases[index]
    }
}

fn holder_of(subresource: &str) -> String {
    if subresource.is_empty() { "holder".to_owned() } else { format!("{HOLDER_OF}{subresource}") }
}
