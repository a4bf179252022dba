//! The scheduler's input: a full list at one revision, followed by changes.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::csi_node::CSI_NODE;
use api::kinds::csi_storage_capacity::CSI_STORAGE_CAPACITY;
use api::kinds::device_class::DEVICE_CLASS;
use api::kinds::device_taint_rule::DEVICE_TAINT_RULE;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::pod_disruption_budget::POD_DISRUPTION_BUDGET;
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::kinds::resource_slice::RESOURCE_SLICE;
use api::kinds::storage_class::STORAGE_CLASS;
use apiserver::object;
use futures::stream::{BoxStream, StreamExt, select_all};
use node_base::handles::Store;
use store::{Event, Record, Scope, Storage, View};
use supervisor::Error;

/// The kinds that affect scheduling. Pods come last, so that their dependencies are already loaded.
pub(super) const KINDS: [&Kind; 14] = [
    &NAMESPACE,
    &NODE,
    &CSI_NODE,
    &CSI_DRIVER,
    &CSI_STORAGE_CAPACITY,
    &STORAGE_CLASS,
    &PERSISTENT_VOLUME,
    &PERSISTENT_VOLUME_CLAIM,
    &DEVICE_CLASS,
    &DEVICE_TAINT_RULE,
    &RESOURCE_SLICE,
    &RESOURCE_CLAIM,
    &POD_DISRUPTION_BUDGET,
    &POD,
];

/// One object that changed.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) kind: &'static Kind,
    /// `namespace/name`, or just the name.
    pub(super) key: String,
    /// `None` if the object was deleted.
    pub(super) record: Option<Arc<Record>>,
    /// The revision that it replaces, if any.
    pub(super) previous: Option<Arc<Record>>,
}

impl Change {
    fn new(kind: &'static Kind, previous: Option<Arc<Record>>, record: Option<Arc<Record>>) -> Option<Self> {
        let subject = record.as_ref().or(previous.as_ref())?;
        let parts = api::key::parse(&subject.key)?;

        let key = if kind.namespaced() { format!("{}/{}", parts.namespace, parts.name) } else { parts.name.to_owned() };
        Some(Self { kind, key, record, previous })
    }

    fn of_batch(kind: &'static Kind, events: &[Arc<Event>]) -> Vec<Self> {
        events.iter().filter_map(|event| Self::new(kind, event.old.clone(), event.new.clone())).collect()
    }
}

/// A stream of change batches.
pub(super) struct ChangeStream(BoxStream<'static, Result<Vec<Change>, Error>>);

impl ChangeStream {
    /// Watches for changes after `view`.
    ///
    /// # Errors
    /// Fails if the view's revision has been compacted.
    pub(super) fn after(view: &View, store: &Store) -> Result<Self, Error> {
        let mut watches = Vec::new();
        for kind in KINDS {
            let scope = Scope { prefix: object::prefix(kind, ""), index: None };
            let batches = store.raft.watch(scope, view.revision())?;
            watches.push(batches.map(move |batch| Ok(Change::of_batch(kind, &batch?))));
        }
        Ok(Self(select_all(watches).boxed()))
    }

    /// Waits for the next batch.
    ///
    /// # Errors
    /// Fails if a watch ended. The caller must then relist.
    pub(super) async fn next(&mut self) -> Result<Vec<Change>, Error> {
        self.0.next().await.ok_or("the watches ended")?
    }
}

/// Lists all objects of a kind.
pub(super) fn list(view: &View, kind: &'static Kind) -> Vec<Change> {
    let prefix = object::prefix(kind, "");
    view.range(&prefix, None).filter_map(|record| Change::new(kind, None, Some(record.clone()))).collect()
}
