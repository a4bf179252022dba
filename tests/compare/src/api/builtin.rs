//! Sends mutations of every built-in kind through create, update, patch, apply and delete.
//!
//! One valid object of each kind is stored. Every mutation is a dry run, so cases are independent of each other and
//! no controller acts on them. The schemas come from the reference.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use cluster::SeededRng;
use serde_json::{Value, json};

use crate::api::fixtures::{Fixture, fixtures};
use crate::api::schema::{FieldPath, Schema, Step, describe};
use crate::api::session::{Resource, Session, api_path};
use crate::api::{diff, mutate, reads};
use crate::json::text;
use crate::seed::case_rng;
use crate::server::{APPLY, JSON, JSON_PATCH, MERGE_PATCH, PROTOBUF, Request, Response, STRATEGIC_PATCH, YAML};

/// Types that many kinds embed, and the kind in which all their fields are mutated. Other kinds mutate a sample.
const SHARED_TYPES: &[(&str, &str)] = &[("PodSpec", "Pod"), ("ObjectMeta", "ConfigMap")];

/// One in this many fields of a shared type is in the sample.
const SAMPLE: u64 = 20;

/// How often to repeat an update if a controller changes the object meanwhile.
const ATTEMPTS: usize = 4;

pub(crate) fn run(session: &mut Session, seed: u64, rounds: u64, only: &[String]) -> Result<()> {
    // Mesh warns about an Ingress whose class does not exist.
    let class = json!({"metadata": {"name": "none"}, "spec": {"controller": "example.com/none"}});
    session.create("/apis/networking.k8s.io/v1/ingressclasses", &class)?;
    let mut document = (String::new(), Value::Null);
    let mut discovered = BTreeSet::new();
    for Fixture { name: variant, fields, object: mut base } in fixtures(&session.namespace)? {
        let api_version = text(&base["apiVersion"]).to_owned();
        let kind = text(&base["kind"]).to_owned();
        let suffix = if variant.is_empty() { variant } else { format!("({variant})") };
        let name = format!("{api_version}/{kind}{suffix}");
        if document.0 != api_version {
            let path = format!("/openapi/v3{}", api_path(&api_version));
            document = (api_version.clone(), session.servers[0].require(&Request::get(&path))?);
        }
        let schema =
            Schema::of_kind(&document.1, &api_version, &kind).with_context(|| format!("no schema for {name}"))?;
        let resource = session.resource(&base)?.with_context(|| format!("the reference does not serve {name}"))?;
        let is_selected = |case: &str| only.is_empty() || only.iter().any(|part| case.contains(part));
        let mut cases = Vec::new();
        for path in
            schema.paths().into_iter().filter(|path| fields.iter().any(|field| describe(path).starts_with(field)))
        {
            for round in 0..rounds {
                let case = format!("{name}{}#{round}", describe(&path));
                if is_selected(&case) && is_sampled(&kind, &path, &mut case_rng(!seed, &case)) {
                    cases.push((case, path.clone(), round));
                }
            }
        }
        if cases.is_empty() && !is_selected(&name) {
            continue;
        }
        eprintln!("{name}: {} cases", cases.len());
        if resource.is_stored && base["metadata"]["name"].is_null() {
            base["metadata"]["name"] = "compare".into();
        }
        if discovered.insert(api_version.clone()) {
            reads::discovery(session, &api_path(&api_version))?;
        }
        let checkpoint = session.checkpoint();
        let mut subject = Subject::store(session, &name, resource, base)?;
        if let Some(stored) = &mut subject.stored {
            let path = stored.path.clone();
            reads::table(session, &name, &path, |session| stored.refresh(session).map(|has_changed| !has_changed))?;
        }
        for (case, path, round) in cases {
            let mut rng = case_rng(seed, &case);
            let mutated = mutate::mutate(&subject.base, &path, round, &mut rng);
            subject.send(session, &case, &mutated, path[0].0 == Step::Field("status"), &mut rng)?;
        }
        subject.delete(session, &name)?;
        session.delete_created(checkpoint)?;
    }
    Ok(())
}

fn is_sampled(kind: &str, path: &FieldPath<'_>, rng: &mut SeededRng) -> bool {
    let parents = &path[..path.len() - 1];
    let is_shared = |(_, schema): &(Step<'_>, Schema<'_>)| {
        SHARED_TYPES.iter().any(|(name, owner)| schema.type_name == *name && kind != *owner)
    };
    // A generated manager cannot be told from a controller, whose entries are not compared.
    let is_managed = parents.iter().any(|(step, _)| *step == Step::Field("managedFields"));
    !is_managed && (!parents.iter().any(is_shared) || rng.below(SAMPLE) == 0)
}

/// A valid object and its stored copies.
#[derive(Debug)]
struct Subject {
    resource: Resource,
    base: Value,
    /// `None` if the object is not stored on both servers.
    stored: Option<Stored>,
}

#[derive(Debug)]
struct Stored {
    path: String,
    /// The objects as they were created.
    created: [Value; 2],
    /// The objects as they were last read.
    live: [Value; 2],
    /// The paths that controllers have changed since the creation.
    ignored: Vec<String>,
}

impl Stored {
    /// Reads the objects again. Returns whether one has changed.
    fn refresh(&mut self, session: &mut Session) -> Result<bool> {
        let live = session.send(&Request::get(&self.path))?.map(|response| response.body);
        let changed = live != self.live;
        if changed {
            let paths = (0..2).flat_map(|side| diff::changed_paths([self.created[side].clone(), live[side].clone()]));
            self.ignored.extend(paths);
            self.live = live;
        }
        Ok(changed)
    }
}

impl Subject {
    fn store(session: &mut Session, case: &str, resource: Resource, base: Value) -> Result<Self> {
        let mut stored = None;
        if resource.is_stored {
            let responses = session.compare_create(case, &resource.collection, &base)?;
            anyhow::ensure!(
                responses[0].is_success(),
                "the reference rejects {case}: {}",
                responses[0].body["message"]
            );
            stored = responses[1].is_success().then(|| {
                let path = format!("{}/{}", resource.collection, text(&base["metadata"]["name"]));
                let created = responses.map(|response| response.body);
                Stored { path, live: created.clone(), created, ignored: Vec::new() }
            });
        }
        Ok(Self { resource, base, stored })
    }

    /// Sends a mutated object as a create and as one kind of update.
    fn send(
        &mut self,
        session: &mut Session,
        case: &str,
        mutated: &Value,
        is_status: bool,
        rng: &mut SeededRng,
    ) -> Result<()> {
        let is_status = is_status && self.resource.has_status;
        if !is_status || rng.below(SAMPLE) == 0 {
            self.create(session, case, mutated, rng)?;
        }
        let Some(stored) = &mut self.stored else { return Ok(()) };
        let path = if is_status { format!("{}/status", stored.path) } else { stored.path.clone() };
        let mut base = self.base.clone();
        if let (true, Some(fields)) = (is_status, base.as_object_mut()) {
            // The fixture's status was not stored, so all of it is part of the change.
            fields.remove("status");
        }
        let patch = mutate::merge_patch(&base, mutated);
        let request = match rng.below(6) {
            0 => Some(Request::write("PATCH", &path, MERGE_PATCH, &patch)),
            1 => Some(Request::write("PATCH", &path, STRATEGIC_PATCH, &patch)),
            2 => Some(Request::write("PATCH", &path, JSON_PATCH, &json!(json_patch::diff(&base, mutated)))),
            3 => Some(Request::write("PATCH", &path, APPLY, mutated).query("force=true")),
            _ => None,
        };
        for attempt in 1..=ATTEMPTS {
            let requests = stored.live.each_ref().map(|live| {
                let update = || {
                    let mut object = live.clone();
                    json_patch::merge(&mut object, &patch);
                    Request::write("PUT", &path, JSON, &object)
                };
                request.clone().unwrap_or_else(update).dry_run()
            });
            let responses = [session.servers[0].send(&requests[0])?, session.servers[1].send(&requests[1])?];
            let mut differences = diff::responses(&responses, &stored.ignored);
            if is_status && !stored.ignored.is_empty() {
                // The writer owns the fields that it changed, and those depend on what a controller wrote before.
                differences.retain(|difference| !difference.cause.starts_with(".metadata.managedFields"));
            }
            if differences.is_empty() || attempt == ATTEMPTS || !stored.refresh(session)? {
                return session.record(case, &requests[0], differences);
            }
        }
        Ok(())
    }

    fn create(&self, session: &mut Session, case: &str, mutated: &Value, rng: &mut SeededRng) -> Result<()> {
        let mut object = mutated.clone();
        let name = &self.base["metadata"]["name"];
        if self.resource.is_stored && object["metadata"]["name"] == *name {
            // The stored object has the original name. The name of a CRD or APIService must match its group.
            let renamed = text(name).replacen("compare", "compared", 1).replacen("192.0.2.9", "192.0.2.8", 1);
            object["metadata"]["name"] = renamed.into();
            if let Some(Value::String(group)) = object.pointer_mut("/spec/group") {
                *group = group.replacen("compare", "compared", 1);
            }
        }
        let content_type = if rng.below(5) == 0 { YAML } else { JSON };
        let request = Request::write("POST", &self.resource.collection, content_type, &object).dry_run();
        let request = match rng.below(4) {
            0 => request.query("fieldValidation=Strict"),
            _ => request,
        };
        if session.compare(case, &request)?.iter().all(Response::is_success) && rng.below(3) == 0 {
            // One server encodes the object as protobuf, and both decode it.
            let encoded = session.servers[usize::from(rng.below(2) == 0)].send_accepting(&request, PROTOBUF)?;
            session.compare(case, &Request { content_type: PROTOBUF, body: encoded.body, ..request })?;
        }
        Ok(())
    }

    fn delete(&mut self, session: &mut Session, case: &str) -> Result<()> {
        let Some(stored) = &mut self.stored else { return Ok(()) };
        let dry_runs = [
            json!({"propagationPolicy": "Foreground"}),
            json!({"propagationPolicy": "Orphan"}),
            json!({"propagationPolicy": "Unknown"}),
            json!({"orphanDependents": false}),
            json!({"gracePeriodSeconds": 5}),
            json!({"preconditions": {"uid": "other"}}),
        ];
        let dry_runs = dry_runs.map(|mut options| {
            options["dryRun"] = json!(["All"]);
            options
        });
        for options in dry_runs.iter().chain([&json!({"propagationPolicy": "Background"})]) {
            stored.refresh(session)?;
            let request = Request::write("DELETE", &stored.path, JSON, options);
            let differences = diff::responses(&session.send(&request)?, &stored.ignored);
            session.record(case, &request, differences)?;
        }
        Ok(())
    }
}
