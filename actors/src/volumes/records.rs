//! Reads and writes the volumes' records, which are JSON at `mesh-volumes/<PersistentVolume name>`.

use membership::member;
use store::{Guard, Key, Op, Revision, Scope, View};
use supervisor::Error;
use volume_plan::Record;

use crate::context::Context;
use crate::context::local_volumes::RECORDS;

/// The name of the record for the cluster's own state. No PersistentVolume's name starts with a dot.
pub(super) const CLUSTER: &str = ".cluster";

/// The key of the time at which the cluster was restored after losing all its machines.
const TOTAL_LOSS: &str = "mesh-volumes/.total-loss";

/// A record, and its revision if it is stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Stored {
    pub(super) record: Record,
    pub(super) revision: Option<Revision>,
}

/// Returns the watch scope of the records.
pub(crate) fn scope() -> Scope {
    Scope { prefix: RECORDS.into(), index: None }
}

fn key(name: &str) -> Key {
    format!("{RECORDS}{name}").into()
}

/// Returns all records by name. An unreadable record is an error, because treating it as absent could delete backups.
pub(super) fn all(view: &View) -> impl Iterator<Item = Result<(String, Stored), Error>> {
    let names = view.range(RECORDS, None).filter_map(|record| record.key.strip_prefix(RECORDS));
    names.filter(|name| *name == CLUSTER || !name.starts_with('.')).map(|name| Ok((name.to_owned(), get(view, name)?)))
}

pub(super) fn get(view: &View, name: &str) -> Result<Stored, Error> {
    let Some(stored) = view.get(&key(name)) else { return Ok(Stored::default()) };
    let record = serde_json::from_slice(&stored.body.head)
        .map_err(|error| format!("the record of volume {name} is unreadable: {error}"))?;
    Ok(Stored { record, revision: Some(stored.modified) })
}

/// Replaces or deletes a record, unless it has changed since `revision` or the leader's `term` is over.
pub(super) async fn write(
    context: &Context,
    (name, revision): (&str, Option<Revision>),
    new: Option<&Record>,
    term: Option<u64>,
) -> Result<(), Error> {
    let op = new.map_or(Op::Delete(key(name)), |new| member::put(key(name), new));
    context.write([unchanged(name, revision)].into_iter().chain(term.map(Guard::Term)).collect(), vec![op]).await
}

/// Replaces several records in one transaction, unless one of them has changed.
pub(super) async fn write_all(context: &Context, changes: &[(String, Stored)]) -> Result<(), Error> {
    let (guards, ops) =
        changes.iter().map(|(name, new)| (unchanged(name, new.revision), member::put(key(name), &new.record))).unzip();
    context.write(guards, ops).await
}

fn unchanged(name: &str, revision: Option<Revision>) -> Guard {
    revision.map_or(Guard::Absent(key(name)), |revision| Guard::Unchanged(key(name), revision))
}

pub(super) fn total_loss_at(view: &View) -> i64 {
    view.get(TOTAL_LOSS).and_then(|record| serde_json::from_slice(&record.body.head).ok()).unwrap_or(0)
}

pub(super) fn mark_total_loss(now: i64) -> Op {
    member::put(TOTAL_LOSS.into(), &now)
}
