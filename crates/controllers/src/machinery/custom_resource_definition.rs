//! Accepts the names of CRDs so that their kinds are served, and deletes the objects of terminating CRDs.
//! Spec: <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>.

use api::custom::definition::FINALIZER;
use api::custom::{self};
use api::kinds::custom_resource_definition::{CUSTOM_RESOURCE_DEFINITION as DEFINITION, NAMES_INDEX, names};
use api::{condition, meta};
use api_json::{Value, json};
use api_views::CustomResourceDefinition;
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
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

    if change.removed()
        && let Some(removed) = change.before()
    {
        for name in names(&removed) {
            let rivals = change.indexed::<CustomResourceDefinition>(NAMES_INDEX, &name);
            keys.extend(rivals.iter().map(|rival| Key::new("", rival.name())));
        }
    }
}

/// Enqueues a CRD when one of its objects is removed, so that it can be finalized after the last one.
fn emptied(change: &dyn Change, keys: &mut Vec<Key>) {
    let kind = change.kind();
    if change.removed() && kind.custom().is_some() {
        keys.push(Key::new("", kind.group_resource()));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(definition) = view.custom_resource_definitions().get("", &key.name) else { return Plan::default() };

    let actions = if definition.is_being_deleted() {
        finalize(view, &definition, now)
    } else {
        accept(view, &definition, now).into_iter().collect()
    };
    Plan { actions, wake_at: None }
}

/// Accepts the names unless another CRD in the group uses them.
fn accept(view: &dyn View, definition: &CustomResourceDefinition, now: Timestamp) -> Option<Action> {
    let mut status = definition.as_value().get("status").cloned().unwrap_or_else(|| json!({}));
    match conflict(view, definition) {
        None => {
            status["acceptedNames"] = definition.spec().names().to_value();
            set(&mut status, "NamesAccepted", "True", "NoConflicts", "no conflicts found", now);
            set(
                &mut status,
                "Established",
                "True",
                "InitialNamesAccepted",
                "the initial names have been accepted",
                now,
            );
        }
        Some(NameConflict { reason, name }) => {
            let message = format!("{name:?} is already in use");
            set(&mut status, "NamesAccepted", "False", reason, &message, now);

            // A CRD that is already served stays served under the names that were accepted earlier.
            if !condition::holds(definition.as_value(), "Established") {
                set(&mut status, "Established", "False", "NotAccepted", "not all names are accepted", now);
            }
        }
    }

    update_status(definition, &status)
}

fn update_status(definition: &CustomResourceDefinition, status: &Value) -> Option<Action> {
    if status == definition.status() {
        return None;
    }
    Some(patch(definition, json!({ "status": status })))
}

/// A name that another CRD in the group has.
struct NameConflict<'a> {
    reason: &'static str,
    name: &'a str,
}

/// Returns the first conflict. Resource names conflict only with resource names, and kinds only with kinds.
fn conflict<'a>(view: &dyn View, definition: &'a CustomResourceDefinition) -> Option<NameConflict<'a>> {
    let mut others = Vec::new();
    for name in names(definition.as_value()) {
        others.extend(view.custom_resource_definitions().by_index(NAMES_INDEX, &name));
    }
    others.retain(|other| other.name() != definition.name());

    let accepted = || others.iter().map(|other| other.status().accepted_names());
    let check_resource = |reason, name: &'a str| {
        let is_taken = accepted().any(|other| {
            other.plural() == name || other.singular() == name || other.short_names().iter().any(|short| short == name)
        });
        is_taken.then_some(NameConflict { reason, name })
    };
    let check_kind = |reason, name: &'a str| {
        let is_taken = accepted().any(|other| other.kind() == name || other.list_kind() == name);
        is_taken.then_some(NameConflict { reason, name })
    };

    let requested = definition.spec().names();
    let mut short_names = requested.short_names().iter().filter_map(Value::as_str);
    check_resource("PluralConflict", requested.plural())
        .or_else(|| check_resource("SingularConflict", requested.singular()))
        .or_else(|| short_names.find_map(|name| check_resource("ShortNamesConflict", name)))
        .or_else(|| check_kind("KindConflict", requested.kind()))
        .or_else(|| check_kind("ListKindConflict", requested.list_kind()))
}

/// Deletes the CRD's remaining objects, then removes its finalizer.
fn finalize(view: &dyn View, definition: &CustomResourceDefinition, now: Timestamp) -> Vec<Action> {
    if !meta::finalizers(definition.as_value()).any(|finalizer| finalizer == FINALIZER) {
        return Vec::new();
    }

    // A kind that was never served has no objects.
    if definition.status().accepted_names().plural().is_empty()
        || !condition::holds(definition.as_value(), "Established")
    {
        return vec![remove_finalizer(definition)];
    }
    let Some(kind) = custom::stored(definition.as_value()) else { return vec![remove_finalizer(definition)] };

    let mut remaining = view.list(&kind, "").peekable();
    if remaining.peek().is_none() {
        return vec![remove_finalizer(definition)];
    }

    let mut status = definition.status().to_value();
    let message = "CustomResource deletion is in progress";
    set(&mut status, "Terminating", "True", "InstanceDeletionInProgress", message, now);
    let update = update_status(definition, &status);

    let deletes =
        remaining.filter(|object| !meta::is_being_deleted(object)).take(MAX_DELETES).map(|object| Action::Delete {
            target: Target::of(&kind, &object),
            only: Preconditions::uid(&object),
            propagation: Some(Propagation::Background),
        });
    update.into_iter().chain(deletes).collect()
}

fn remove_finalizer(definition: &CustomResourceDefinition) -> Action {
    let others: Vec<&str> =
        meta::finalizers(definition.as_value()).filter(|finalizer| *finalizer != FINALIZER).collect();
    patch(definition, json!({ "metadata": { "finalizers": others } }))
}

/// Patches through the status subresource, which policies for CRDs do not apply to.
fn patch(definition: &CustomResourceDefinition, patch: Value) -> Action {
    let target = Target::of(&DEFINITION, definition.as_value());
    let only = Preconditions::unchanged(definition.as_value());
    Action::Patch { target, part: "status", patch: Patch::Merge(patch), only }
}

/// Sets the condition of type `kind` in a status.
fn set(status: &mut Value, kind: &str, value: &str, reason: &str, message: &str, now: Timestamp) {
    condition::set(status, json!({ "type": kind, "status": value, "reason": reason, "message": message }), now);
}

#[cfg(test)]
mod tests {
    use api::kinds::read::text;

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
        assert_eq!(custom::kinds(&found).iter().map(|kind| kind.plural()).collect::<Vec<_>>(), ["tabs"]);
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
        let kind = &custom::kinds(&object)[0];
        object["metadata"]["deletionTimestamp"] = dying(&[])["metadata"]["deletionTimestamp"].clone();
        object["metadata"]["finalizers"] = json!([FINALIZER]);
        let world = world.with(&DEFINITION, "", "pads.example.com", object).with(kind, "n", "one", json!({}));
        let update = world.planned(&CONTROLLER, &Key::new("", "pads.example.com"));
        assert!(update.iter().any(|action| action == "delete pads n/one Background"), "{update:?}");
        let woken = World::keys(&CONTROLLER, kind, "n", "one", Some(json!({})), None);
        assert_eq!(woken, [Key::new("", "pads.example.com")]);
    }
}
