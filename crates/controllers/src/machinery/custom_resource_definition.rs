//! Accepts the names of CRDs so that their kinds are served, and deletes the objects of terminating CRDs.
//! Spec: <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>.

use api::custom::definition::FINALIZER;
use api::custom::{self};
use api::kinds::custom_resource_definition::{CUSTOM_RESOURCE_DEFINITION as DEFINITION, NAMES_INDEX, names};
use api::kinds::read::text;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::CustomResourceDefinition;
use jiff::Timestamp;

use crate::{
    Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Propagation, Target, View, Watch, change,
};

/// The CustomResourceDefinition controller.
pub const CONTROLLER: Controller = Controller {
    name: "custom-resource-definition",
    // Upstream does this inside the API server. This account has access to objects of all kinds.
    account: "generic-garbage-collector",
    watches: &[
        Watch { kinds: Kinds::One(&DEFINITION), keys: itself_or_conflicting },
        Watch { kinds: Kinds::Owned, keys: emptied },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The maximum number of deletions per run, to keep runs short. The deletions trigger the next run.
const MAX_DELETES: usize = 500;

/// Enqueues the CRD. If it was removed, also enqueues the CRDs that want its names.
fn itself_or_conflicting(change: &dyn Change, keys: &mut Vec<Key>) {
    change::itself(change, keys);
    if change.removed() {
        let given_up = change
            .before_as::<CustomResourceDefinition>()
            .iter()
            .flat_map(|definition| names(definition))
            .collect::<Vec<_>>();
        let rivals = given_up.iter().flat_map(|name| change.indexed::<CustomResourceDefinition>(NAMES_INDEX, name));
        keys.extend(rivals.map(|rival| Key::new("", meta::name(&rival))));
    }
}

/// Enqueues a CRD when one of its objects is removed, so that it can be finalized after the last one.
fn emptied(change: &dyn Change, keys: &mut Vec<Key>) {
    let kind = change.kind();
    if change.removed() && kind.hooks.custom.is_some() {
        keys.push(Key::new("", kind.group_resource()));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(definition) = view.custom_resource_definitions().get("", &key.name) else { return Plan::default() };
    let actions = match meta::is_being_deleted(&definition) {
        true => finalize(view, &definition, now),
        false => accept(view, &definition, now).into_iter().collect(),
    };
    Plan { actions, wake_at: None }
}

/// Accepts the names unless another CRD in the group uses them.
fn accept(view: &dyn View, definition: &CustomResourceDefinition, now: Timestamp) -> Option<Action> {
    let conflict = conflict(view, definition);
    let mut status = definition.get("status").cloned().unwrap_or_else(|| json!({}));
    match &conflict {
        None => {
            status["acceptedNames"] = definition.spec().names().to_value();
            set(&mut status, "NamesAccepted", true, "NoConflicts", "no conflicts found", now);
            set(&mut status, "Established", true, "InitialNamesAccepted", "the initial names have been accepted", now);
        }
        Some((reason, name)) => {
            let message = format!("{name:?} is already in use");
            set(&mut status, "NamesAccepted", false, reason, &message, now);
            if !condition::holds(definition, "Established") {
                set(&mut status, "Established", false, "NotAccepted", "not all names are accepted", now);
            }
        }
    }
    (definition.get("status") != Some(&status)).then(|| patch(definition, json!({ "status": status })))
}

/// Returns the reason and the first name that conflicts with another CRD in the group.
fn conflict(view: &dyn View, definition: &CustomResourceDefinition) -> Option<(&'static str, String)> {
    let rivals = |name: &String| view.custom_resource_definitions().by_index(NAMES_INDEX, name).collect::<Vec<_>>();
    let mut others: Vec<_> = names(definition).iter().flat_map(rivals).collect();
    others.retain(|one| meta::name(one) != meta::name(definition));
    let resource = |name: &str| {
        others.iter().any(|one| {
            let short = one.status().accepted_names().short_names().iter().any(|other| other == name);
            short || ["plural", "singular"].iter().any(|field| text(one, &accepted(field)) == name)
        })
    };
    let kind =
        |name: &str| others.iter().any(|one| ["kind", "listKind"].iter().any(|of| text(one, &accepted(of)) == name));
    let named = |field: &str| text(definition, &format!("/spec/names/{field}")).to_owned();
    let short = definition.spec().names().short_names().iter().filter_map(Value::as_str);
    let mut requested = vec![("PluralConflict", named("plural"), true), ("SingularConflict", named("singular"), true)];
    requested.extend(short.map(|name| ("ShortNamesConflict", name.to_owned(), true)));
    requested.extend([("KindConflict", named("kind"), false), ("ListKindConflict", named("listKind"), false)]);
    let taken = |(_, name, is_resource): &(_, String, bool)| if *is_resource { resource(name) } else { kind(name) };
    requested.into_iter().find(taken).map(|(reason, name, _)| (reason, name))
}

fn accepted(field: &str) -> String {
    format!("/status/acceptedNames/{field}")
}

/// Deletes the CRD's remaining objects, then removes its finalizer.
fn finalize(view: &dyn View, definition: &CustomResourceDefinition, now: Timestamp) -> Vec<Action> {
    if !meta::finalizers(definition).any(|one| one == FINALIZER) {
        return Vec::new();
    }
    let known = !text(definition, &accepted("plural")).is_empty();
    let Some(kind) = custom::stored(definition).filter(|_| known && condition::holds(definition, "Established")) else {
        return vec![remove_finalizer(definition)];
    };
    let mut left = view.list(kind, "").peekable();
    if left.peek().is_none() {
        return vec![remove_finalizer(definition)];
    }
    let mut status = definition.status().to_value();
    let message = "CustomResource deletion is in progress";
    set(&mut status, "Terminating", true, "InstanceDeletionInProgress", message, now);
    let update = (status != *definition.status()).then(|| patch(definition, json!({ "status": status })));
    let deletes =
        left.filter(|object| !meta::is_being_deleted(object)).take(MAX_DELETES).map(|object| Action::Delete {
            target: Target::of(kind, &object),
            only: Preconditions::uid(&object),
            propagation: Some(Propagation::Background),
        });
    update.into_iter().chain(deletes).collect()
}

fn remove_finalizer(definition: &CustomResourceDefinition) -> Action {
    let others: Vec<&str> = meta::finalizers(definition).filter(|one| *one != FINALIZER).collect();
    patch(definition, json!({ "metadata": { "finalizers": others } }))
}

/// Patches through the status subresource, which policies for CRDs do not apply to.
fn patch(definition: &CustomResourceDefinition, patch: Value) -> Action {
    let (target, only) = (Target::of(&DEFINITION, definition), Preconditions::unchanged(definition));
    Action::Patch { target, part: "status", patch: Patch::Merge(patch), only }
}

fn set(status: &mut Value, kind: &str, is: bool, reason: &str, message: &str, now: Timestamp) {
    let value = if is { "True" } else { "False" };
    condition::set(status, json!({ "type": kind, "status": value, "reason": reason, "message": message }), now);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{World, dying};

    fn definition(names: &Value, finalizers: &[&str]) -> Value {
        let schema = json!({ "openAPIV3Schema": { "type": "object" } });
        json!({
            "metadata": { "finalizers": finalizers },
            "spec": {
                "group": "example.com", "scope": "Namespaced", "names": names,
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
        })
    }

    fn names(plural: &str, kind: &str) -> Value {
        json!({ "plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List") })
    }

    /// Reconciles until the controller has nothing left to do.
    fn settled(mut world: World, name: &str) -> World {
        let mut steps = (0..9).map(|_| world.step(&CONTROLLER, &Key::new("", name)));
        assert!(steps.any(|update| update.is_empty()), "the controller converges");
        drop(steps);
        world
    }

    #[test]
    fn accepts_names_once_and_serves_kind() {
        let world = World::default().with(&DEFINITION, "", "tabs.example.com", definition(&names("tabs", "Tab"), &[]));
        let world = settled(world, "tabs.example.com");
        let found = world.get(&DEFINITION, "", "tabs.example.com").unwrap();
        assert_eq!(custom::kinds(&found).iter().map(|kind| kind.plural).collect::<Vec<_>>(), ["tabs"]);
        let rival = definition(&names("others", "Tab"), &[]);
        let world = settled(world.with(&DEFINITION, "", "others.example.com", rival), "others.example.com");
        let found = world.get(&DEFINITION, "", "others.example.com").unwrap();
        assert!(custom::kinds(&found).is_empty());
        let message = text(&found, "/status/conditions/0/message");
        assert_eq!(message, "\"tab\" is already in use");
    }

    #[test]
    fn deletes_crd_after_its_objects() {
        let world = World::default().with(&DEFINITION, "", "pads.example.com", definition(&names("pads", "Pad"), &[]));
        let world = settled(world, "pads.example.com");
        let mut object = (*world.get(&DEFINITION, "", "pads.example.com").unwrap()).clone();
        let kind = custom::kinds(&object)[0];
        object["metadata"]["deletionTimestamp"] = dying(&[])["metadata"]["deletionTimestamp"].clone();
        object["metadata"]["finalizers"] = json!([FINALIZER]);
        let world = world.with(&DEFINITION, "", "pads.example.com", object).with(kind, "n", "one", json!({}));
        let update = world.planned(&CONTROLLER, &Key::new("", "pads.example.com"));
        assert!(update.iter().any(|action| action == "delete pads n/one Background"), "{update:?}");
        let woken = World::keys(&CONTROLLER, kind, "n", "one", Some(json!({})), None);
        assert_eq!(woken, [Key::new("", "pads.example.com")]);
    }
}
