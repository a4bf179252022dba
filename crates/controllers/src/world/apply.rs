//! Applies plans to a [`World`], simulating as much of the API server as the workload controllers need.

use api::kinds::pod::POD;
use api::kinds::{Ctx, Kind};
use api::{meta, patch};
use api_json::{Value, json};

use super::{World, complete, describe, each, prefix};
use crate::{Action, Controller, Key, Patch, Plan, Target};

impl World {
    /// Reconciles a key, applies the plan and returns its description.
    pub(crate) fn step(&mut self, controller: &Controller, key: &Key) -> Vec<String> {
        let Plan { actions, .. } = self.plan(controller, key);
        let actions = each(actions);
        let described = actions.iter().map(describe).collect();
        actions.into_iter().for_each(|action| self.apply(action));
        described
    }

    /// Applies one action as the API server would.
    pub(crate) fn apply(&mut self, action: Action) {
        match action {
            Action::Create { kind, namespace, object } => self.create(&kind, &namespace, object),
            Action::Update { kind, part: "", object } => self.update(&kind, &object),
            Action::Update { kind, part, object } => self.update_status(&kind, part, &object),
            Action::Patch { target, part, patch: Patch::Merge(change), .. } => self.merge(&target, part, &change),
            Action::Patch { .. } => panic!("JSON patches are not supported"),
            Action::Delete { target, .. } | Action::ForceDelete { target, .. } => {
                self.objects.remove(&(prefix(&target.kind), target.namespace, target.name));
            }
            Action::DeleteAggregated { .. }
            | Action::SignToken(_)
            | Action::RemoveData { .. }
            | Action::Event(_)
            | Action::Then(..) => {}
        }
    }

    /// Creates an object as a client would.
    pub(crate) fn create(&mut self, kind: &Kind, namespace: &str, mut object: Value) {
        let name = meta::name(&object).to_owned();
        (kind.hooks().default)(&mut object);
        (kind.hooks().prepare_create)(&mut object, &Ctx { now: self.now });
        meta::set_creation_timestamp(&mut object, meta::time(self.now));
        let object = complete(kind, namespace, &name, object);
        let before = self.objects.insert((prefix(kind), namespace.to_owned(), name.clone()), object.into());
        assert!(before.is_none(), "{} {name} already exists", kind.plural());
    }

    /// Updates an object. A terminating object is removed with its last finalizer.
    fn update(&mut self, kind: &Kind, object: &Value) {
        if meta::is_being_deleted(object) && meta::finalizers(object).next().is_none() {
            let key = (prefix(kind), meta::namespace(object).to_owned(), meta::name(object).to_owned());
            self.objects.remove(&key);
            return;
        }
        self.change(kind, meta::namespace(object), meta::name(object), |stored| *stored = object.clone());
    }

    fn update_status(&mut self, kind: &Kind, part: &str, object: &Value) {
        assert_eq!(part, "status");
        self.change(kind, meta::namespace(object), meta::name(object), |stored| {
            stored["status"] = object["status"].clone();
            let annotations = object["metadata"].get("annotations").cloned();
            meta::set(stored, "annotations", annotations);
        });
    }

    fn merge(&mut self, target: &Target, part: &str, change: &Value) {
        self.change(&target.kind, &target.namespace, &target.name, |stored| {
            let old = stored.clone();
            patch::merge(stored, change.to_string().as_bytes()).expect("a valid patch");
            match target.kind.subresource(part) {
                Some(subresource) => target.kind.prepare_subresource_update(subresource, stored, &old),
                None => (target.kind.hooks().prepare_update)(stored, &old),
            }
        });
    }

    /// Modifies an existing object.
    pub(crate) fn change(&mut self, kind: &Kind, namespace: &str, name: &str, change: impl FnOnce(&mut Value)) {
        let mut object = Value::clone(&self.object(kind, namespace, name));
        change(&mut object);
        self.objects.insert((prefix(kind), namespace.to_owned(), name.to_owned()), object.into());
    }

    /// Binds every pod without conditions and marks it ready.
    pub(crate) fn run_pods(&mut self) {
        let pods: Vec<(String, String)> = self
            .objects
            .iter()
            .filter(|((of, ..), pod)| *of == prefix(&POD) && pod.pointer("/status/conditions").is_none())
            .map(|((_, namespace, name), _)| (namespace.clone(), name.clone()))
            .collect();
        let ready = json!([{ "type": "Ready", "status": "True", "lastTransitionTime": meta::time(self.now) }]);
        for (namespace, name) in pods {
            self.change(&POD, &namespace, &name, |pod| {
                pod["spec"]["nodeName"] = "node".into();
                pod["status"]["phase"] = "Running".into();
                pod["status"]["conditions"] = ready.clone();
            });
        }
    }
}
