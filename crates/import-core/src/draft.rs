//! The unfinished plan, which each part of the planner refines.

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use api_json::Value;

use crate::inventory::Inventory;
use crate::model::{Findings, Options, Resource};
use crate::object::ObjectId;
use crate::risk::Assessment;

/// The annotation that identifies the cluster from which an object was imported.
pub const IMPORTED_FROM: &str = "mesh.dev/imported-from";

/// The annotation on an object whose import is unfinished. Its value is a digest of the object, or [`STARTED`].
pub(crate) const PENDING: &str = "mesh.dev/import-pending";

/// The value of [`PENDING`] on a workload that has started, and on a claim that has all its data.
pub(crate) const STARTED: &str = "started";

pub(crate) struct Draft<'a> {
    pub(crate) source: &'a Inventory<'a>,
    pub(crate) target: &'a Inventory<'a>,
    pub(crate) options: &'a Options,
    pub(crate) moves: BTreeMap<ObjectId, Move<'a>>,
    /// The objects of the add-ons whose job Mesh does.
    pub(crate) replaced: BTreeSet<ObjectId>,
    pub(crate) findings: Findings,
    pub(crate) assessment: Assessment,
}

/// An object that moves.
pub(crate) struct Move<'a> {
    pub(crate) resource: Resource,
    /// The object in the source.
    pub(crate) original: &'a Value,
    /// The object as it will be in the target.
    pub(crate) object: Value,
    pub(crate) arrival: Arrival<'a>,
}

/// How an object gets into the target.
#[derive(Clone, Copy)]
pub(crate) enum Arrival<'a> {
    New,
    /// An unfinished import has already created this object.
    Resumed(&'a Value),
    /// The target has or creates an object of its own, which gains the source's fields.
    Merged,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(source: &'a Inventory<'a>, target: &'a Inventory<'a>, options: &'a Options) -> Self {
        Self {
            source,
            target,
            options,
            moves: BTreeMap::new(),
            replaced: BTreeSet::new(),
            findings: Findings::default(),
            assessment: Assessment::default(),
        }
    }

    /// Returns whether the user chose a namespace.
    pub(crate) fn includes(&self, namespace: &str) -> bool {
        self.options.namespaces.is_empty() || self.options.namespaces.contains(namespace)
    }

    /// Returns the source's objects of a built-in kind that move.
    pub(crate) fn moving(&self, kind: &str) -> Vec<&'a Value> {
        let mut objects = self.source.list(kind);
        objects.retain(|object| self.moves.contains_key(&ObjectId::of(object)));
        objects
    }

    /// Applies a JSON merge patch to the target's version of an object that moves.
    pub(crate) fn patch(&mut self, original: &Value, patch: Value) {
        if let Some(moved) = self.moves.get_mut(&ObjectId::of(original)) {
            crate::object::merge(&mut moved.object, patch);
        }
    }

    /// Returns the target's version of an object, if an import from this source created it.
    pub(crate) fn imported(&self, original: &Value) -> Option<&'a Value> {
        let existing = self.target.get(&ObjectId::of(original))?;
        (meta::annotation(existing, IMPORTED_FROM) == Some(self.source.cluster_id())).then_some(existing)
    }

    /// Returns whether an earlier import has put an object to use, so that it must not be overwritten.
    pub(crate) fn has_started(&self, original: &Value) -> bool {
        self.imported(original)
            .is_some_and(|existing| matches!(meta::annotation(existing, PENDING), None | Some(STARTED)))
    }
}
