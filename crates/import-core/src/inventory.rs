//! Indexes the objects of one cluster.

use std::collections::BTreeMap;

use api::kinds::read::text;
use api::meta;
use api_json::Value;

use crate::model::Resource;
use crate::object::{ObjectId, SYSTEM_NAMESPACE, built_in_id, built_in_kind, group, is_history, template};

/// Maximum length of a chain of controllers. Owner references can form a cycle.
const OWNER_DEPTH_MAX: usize = 16;

/// A set of objects. A later object replaces an earlier one with the same identity.
#[derive(Default)]
pub(crate) struct Inventory<'a> {
    by_id: BTreeMap<ObjectId, &'a Value>,
    by_uid: BTreeMap<&'a str, &'a Value>,
    /// The CustomResourceDefinitions, by group and then kind.
    definitions: BTreeMap<&'a str, BTreeMap<&'a str, &'a Value>>,
    /// The objects with a pod template, except for old revisions and the pods of a controller.
    pub(crate) workloads: Vec<&'a Value>,
}

impl<'a> Inventory<'a> {
    pub(crate) fn new(objects: impl IntoIterator<Item = &'a Value>) -> Self {
        let by_id = objects.into_iter().map(|object| (ObjectId::of(object), object)).collect();
        let mut inventory = Self { by_id, ..Self::default() };

        for &object in inventory.by_id.values() {
            inventory.by_uid.insert(meta::uid(object), object);

            match built_in_kind(object) {
                "CustomResourceDefinition" => {
                    let kinds = inventory.definitions.entry(text(object, "/spec/group")).or_default();
                    kinds.insert(text(object, "/spec/names/kind"), object);
                }
                "Pod" if meta::controller_of(object).is_some() => {}
                _ if template(object).is_some() && !is_history(object) => inventory.workloads.push(object),
                _ => {}
            }
        }

        inventory.by_uid.remove("");
        inventory
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ObjectId, &'a Value)> {
        self.by_id.iter().map(|(id, object)| (id, *object))
    }

    pub(crate) fn get(&self, id: &ObjectId) -> Option<&'a Value> {
        self.by_id.get(id).copied()
    }

    /// Returns an object of a built-in kind.
    pub(crate) fn named(&self, kind: &str, namespace: &str, name: &str) -> Option<&'a Value> {
        self.get(&built_in_id(kind, namespace, name))
    }

    /// Returns the objects of a built-in kind, by namespace and name.
    pub(crate) fn list(&self, kind: &str) -> Vec<&'a Value> {
        self.list_in_group(&built_in_id(kind, "", "").group, kind)
    }

    pub(crate) fn list_in_group(&self, group: &str, kind: &str) -> Vec<&'a Value> {
        let first = ObjectId { group: group.into(), kind: kind.into(), ..ObjectId::default() };
        let of_kind = self.by_id.range(first..).take_while(|(id, _)| id.group == group && id.kind == kind);
        of_kind.map(|(_, object)| *object).collect()
    }

    /// Resolves an owner reference.
    pub(crate) fn owner(&self, reference: &Value) -> Option<&'a Value> {
        self.by_uid.get(reference["uid"].as_str()?).copied()
    }

    /// Returns an object's controller, the controller of that, and so on.
    pub(crate) fn controllers(&self, object: &Value) -> impl Iterator<Item = &'a Value> {
        let controller = move |object: &Value| self.owner(meta::controller_of(object)?);
        std::iter::successors(controller(object), move |owner| controller(owner)).take(OWNER_DEPTH_MAX)
    }

    /// Returns the CustomResourceDefinition of a custom resource.
    pub(crate) fn definition(&self, object: &Value) -> Option<&'a Value> {
        self.definitions.get(group(object))?.get(meta::kind(object)).copied()
    }

    pub(crate) fn definitions_in(&self, group: &str) -> Vec<&'a Value> {
        self.definitions.get(group).into_iter().flat_map(|kinds| kinds.values().copied()).collect()
    }

    /// Returns an object's address, or `None` if neither Mesh nor a CRD of this set defines its kind.
    pub(crate) fn resource(&self, object: &Value) -> Option<Resource> {
        let api_version = meta::api_version(object);
        let version = api_version.rsplit('/').next().unwrap_or_default();
        let plural = match api::kinds::by_kind(group(object), version, meta::kind(object)) {
            Some(kind) => kind.plural(),
            None => text(self.definition(object)?, "/spec/names/plural"),
        };

        Some(Resource { id: ObjectId::of(object), api_version: api_version.to_owned(), plural: plural.to_owned() })
    }

    /// Returns the UID of `kube-system`, which by convention identifies a cluster.
    pub(crate) fn cluster_id(&self) -> &'a str {
        self.named("Namespace", "", SYSTEM_NAMESPACE).map_or("", meta::uid)
    }
}
