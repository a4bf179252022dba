//! Runs one case on both sides, until its end or its first difference.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::poll_every;
use serde_json::{Value, json};

use super::kinds::Kind;
use super::kubelet;
use super::scenario::{Action, Case, Edit};
use super::side::{Objects, Side};
use super::snapshot::{self, Mismatch, Normalizer};
use crate::difference::{Difference, Fields};
use crate::json::text;
use crate::server::{JSON, MERGE_PATCH, Request, Response, Server};

/// Controllers do not report that they have finished. Equal objects count as settled once they have not changed for this
/// long, which exceeds the second for which upstream's controllers batch changes.
const QUIET_IF_EQUAL: Duration = Duration::from_millis(2500);

/// The same for objects that differ. On a busy machine, upstream's namespace controller needs half of this for a pass.
const QUIET_IF_DIFFERENT: Duration = Duration::from_secs(60);

/// Objects that still change after this time never settle.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A server may have closed a connection that was idle for longer.
const IDLE_MAX: Duration = Duration::from_secs(8);

const UNKNOWN_UID: &str = "00000000-0000-0000-0000-000000000000";

/// The most edits of one step that the report lists.
const EDITS_PRINTED_MAX: usize = 12;

pub(super) struct Outcome {
    /// The number of steps that were compared.
    pub(super) steps: usize,
    pub(super) differences: Vec<Difference>,
    /// The reference's objects at the end.
    pub(super) objects: Objects,
}

struct Client<'a> {
    case: &'a str,
    side: &'a Side,
    server: Server,
    used_at: Instant,
}

pub(super) fn run(case: &Case, [reference, mesh]: &[Side; 2]) -> Result<Outcome> {
    let mut clients = [Client::new(&case.name, reference)?, Client::new(&case.name, mesh)?];
    let mut history = Vec::new();
    let mut mismatches = Vec::new();
    let mut steps = 0;

    for step in &case.steps {
        for (index, edit) in step.iter().enumerate() {
            let responses = [clients[0].apply(edit)?, clients[1].apply(edit)?];
            if index < EDITS_PRINTED_MAX {
                history.push(("edit", format!("{} => {}", serde_json::to_string(edit)?, responses[0].code)));
            }
            if responses[0].is_success() != responses[1].is_success() {
                let found = responses.map(|response| format!("{} {}", response.code, text(&response.body["message"])));
                mismatches.push(Mismatch { object: edit.target().to_owned(), path: " response".into(), found });
            }
        }

        steps += 1;
        if mismatches.is_empty() {
            mismatches = settle(&mut clients).with_context(|| format!("after {}", last_edit(&history)))?;
        }
        if !mismatches.is_empty() {
            break;
        }
    }

    // `deliberate.yaml` describes these properties.
    let objects = reference.state(&case.name)?.objects;
    let state = serde_json::to_string(&snapshot::take(&objects))?;
    let summary: Vec<String> = mismatches.iter().map(|one| format!("{} {}", one.path, one.found.join(" "))).collect();
    let properties = vec![("lastEdit", last_edit(&history).to_owned()), ("all", summary.join("\n")), ("state", state)];

    let difference = |Mismatch { object, path, found: [reference, mesh] }| {
        let kind = object.split('/').next().unwrap_or_default();
        let path: String = path.chars().filter(|character| !character.is_ascii_digit()).collect();
        Difference {
            cause: format!("{kind}{path}"),
            case: case.label.clone(),
            inputs: history.iter().cloned().chain([("object", object.clone())]).collect(),
            properties: properties.clone(),
            reference,
            mesh,
            ..Difference::default()
        }
    };
    let differences = mismatches.into_iter().map(difference).collect();
    Ok(Outcome { steps, differences, objects })
}

fn last_edit(history: &Fields) -> &str {
    history.last().map_or("", |(_, edit)| edit)
}

/// Runs the pods until the objects have settled on both sides, and returns how they differ.
fn settle(clients: &mut [Client<'_>; 2]) -> Result<Vec<Mismatch>> {
    let mut changed_at = Instant::now();
    let mut compared = None;

    // Returns `None` while the objects have not settled.
    let mut check = || -> Result<Option<Vec<Mismatch>>> {
        let states = [clients[0].side.state(clients[0].case)?, clients[1].side.state(clients[1].case)?];
        if let Some(latest) = states[0].changed_at.max(states[1].changed_at).filter(|latest| *latest > changed_at) {
            changed_at = latest;
            compared = None;
        }

        for (client, state) in clients.iter_mut().zip(&states) {
            if compared.is_none() && client.run_pods(&state.objects)? {
                changed_at = Instant::now();
            }
        }
        if changed_at.elapsed() < QUIET_IF_EQUAL {
            return Ok(None);
        }

        let compare = || snapshot::mismatches(&states.each_ref().map(|state| snapshot::take(&state.objects)));
        let mismatches = compared.get_or_insert_with(compare);
        let is_settled = mismatches.is_empty() || changed_at.elapsed() >= QUIET_IF_DIFFERENT;
        Ok(is_settled.then(|| std::mem::take(mismatches)))
    };

    let settled =
        poll_every(POLL_INTERVAL, "settling", SETTLE_TIMEOUT, || check().transpose().context("still changing"));
    settled.with_context(|| {
        let [reference, mesh] = clients.each_ref().map(|client| {
            let state = client.side.state(client.case).unwrap_or_default();
            format!("{} {:.0?} ago", state.last_changed, state.changed_at.map(|at| at.elapsed()).unwrap_or_default())
        });
        format!("the reference last changed {reference}, and Mesh {mesh}")
    })?
}

impl<'a> Client<'a> {
    fn new(case: &'a str, side: &'a Side) -> Result<Self> {
        Ok(Self { case, side, server: side.connect()?, used_at: Instant::now() })
    }

    fn send(&mut self, request: &Request) -> Result<Response> {
        if self.used_at.elapsed() > IDLE_MAX {
            self.server = self.side.connect()?;
        }
        self.used_at = Instant::now();
        self.server.send(request)
    }

    /// Makes the next write for each pod that needs one. Returns whether any did.
    fn run_pods(&mut self, objects: &Objects) -> Result<bool> {
        let pods = objects.iter().filter(|(key, _)| key.starts_with("Pod/"));
        let writes: Vec<Request> = pods.filter_map(|(_, pod)| kubelet::next_write(pod)).collect();

        for write in &writes {
            // The cache may lag behind. Its next event leads to the right write.
            let response = self.send(write)?;
            ensure!(response.is_success() || [404, 409].contains(&response.code), "{write}: {}", response.body);
        }
        Ok(!writes.is_empty())
    }

    fn apply(&mut self, edit: &Edit) -> Result<Response> {
        let objects = self.side.state(self.case)?.objects;
        let target = select(edit, &objects);
        let (kind, name) = target.split_once('/').with_context(|| format!("{target:?} is not KIND/NAME"))?;
        let kind = Kind::named(kind)?;
        let collection = kind.collection(self.case);
        let path = format!("{collection}/{name}");

        let mut body = if edit.with.is_null() { json!({}) } else { edit.with.clone() };
        fill_references(&mut body, &objects)?;

        let request = match edit.action {
            Action::Create(_) => {
                remove_nulls(&mut body);
                body["apiVersion"] = kind.api_version.into();
                body["kind"] = kind.name.into();
                body["metadata"]["name"] = name.into();
                Request::write("POST", &collection, JSON, &body)
            }
            Action::Patch(_) => Request::write("PATCH", &path, MERGE_PATCH, &body),
            Action::PatchStatus(_) => Request::write("PATCH", &format!("{path}/status"), MERGE_PATCH, &body),
            Action::Delete(_) => Request::write("DELETE", &path, JSON, &body),
            Action::Evict(_) => {
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
                Request::write("POST", &format!("{path}/eviction"), JSON, &eviction)
            }
        };
        self.send(&request)
    }
}

/// Returns the `KIND/NAME` that an edit is for. A `*` selects equivalent objects on both sides.
fn select<'a>(edit: &'a Edit, objects: &'a Objects) -> &'a str {
    let Some(prefix) = edit.target().strip_suffix('*') else { return edit.target() };

    let normalizer = Normalizer::new(objects);
    let named = objects.iter().filter(|(key, _)| key.starts_with(prefix));
    let mut candidates: Vec<_> = named.map(|(key, object)| (normalizer.object(object).to_string(), key)).collect();
    candidates.retain(|(json, _)| json.contains(&edit.matching));
    candidates.sort();
    edit.choice.checked_rem(candidates.len()).map_or(edit.target(), |index| candidates[index].1)
}

/// Completes each reference that has `uid: UID`.
fn fill_references(value: &mut Value, objects: &Objects) -> Result<()> {
    if value["uid"] == "UID" {
        let kind = Kind::named(text(&value["kind"]))?;
        let object = objects.get(&format!("{}/{}", kind.name, text(&value["name"])));
        value["uid"] = object.map_or(UNKNOWN_UID, |object| text(&object["metadata"]["uid"])).into();
        value["apiVersion"] = kind.api_version.into();
    }

    match value {
        Value::Array(items) => items.iter_mut().try_for_each(|item| fill_references(item, objects)),
        Value::Object(fields) => fields.values_mut().try_for_each(|field| fill_references(field, objects)),
        _ => Ok(()),
    }
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => fields.retain(|_, field| {
            remove_nulls(field);
            !field.is_null()
        }),
        _ => {}
    }
}
