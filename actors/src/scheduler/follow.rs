//! The scheduler's input: a full list at one revision, followed by changes.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::csi_node::CSI_NODE;
use api::kinds::csi_storage_capacity::CSI_STORAGE_CAPACITY;
use api::kinds::device_class::DEVICE_CLASS;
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
use store::{Record, Scope, Storage, View};
use supervisor::Error;

use crate::context::Context;

/// The kinds that affect scheduling. Pods come last, so that their dependencies are already loaded.
pub(super) const KINDS: [&Kind; 13] = [
    &NAMESPACE,
    &NODE,
    &CSI_NODE,
    &CSI_DRIVER,
    &CSI_STORAGE_CAPACITY,
    &STORAGE_CLASS,
    &PERSISTENT_VOLUME,
    &PERSISTENT_VOLUME_CLAIM,
    &DEVICE_CLASS,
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

/// A stream of change batches.
pub(super) struct ChangeStream(BoxStream<'static, Result<Vec<Change>, Error>>);

impl ChangeStream {
    /// Watches for changes after `view`.
    ///
    /// # Errors
    /// Fails if the view's revision has been compacted.
    pub(super) fn after(view: &View, context: &Context) -> Result<Self, Error> {
        let mut all = Vec::new();
        for kind in KINDS {
            let scope = Scope { prefix: object::prefix(kind, ""), index: None };
            let batches = context.raft.watch(scope, view.revision())?;
            all.push(batches.map(move |batch| -> Result<Vec<Change>, Error> {
                let change = |event: &Arc<store::Event>| {
                    let subject = event.new.as_ref().or(event.old.as_ref())?;
                    Some(Change { previous: event.old.clone(), ..change(kind, &subject.key, event.new.clone())? })
                };
                Ok(batch?.iter().filter_map(change).collect())
            }));
        }
        Ok(Self(select_all(all).boxed()))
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
pub(super) fn list<'a>(view: &'a View, kind: &'static Kind) -> impl Iterator<Item = Change> + 'a {
    let prefix = object::prefix(kind, "");
    view.range(&prefix, None)
        .filter_map(move |record| change(kind, &record.key, Some(record.clone())))
        .collect::<Vec<_>>()
        .into_iter()
}

fn change(kind: &'static Kind, key: &str, record: Option<Arc<Record>>) -> Option<Change> {
    let parts = api::key::parse(key)?;
    let key = if kind.namespaced { format!("{}/{}", parts.namespace, parts.name) } else { parts.name.to_owned() };
    Some(Change { kind, key, record, previous: None })
}
