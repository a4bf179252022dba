//! Reads and writes the JSON below `mesh-volumes/`: a record per PersistentVolume, and a few cluster-wide values.

use std::collections::BTreeMap;

use membership_core::member;
use node_base::handles::Store;
use node_base::handles::local_volumes::RECORDS;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::{Guard, Key, Op, Scope, View};
use supervisor::Error;
use volume_core::{Record, STATE, StoredRecord};

/// The time at which the cluster was restored after losing all its machines.
pub(crate) const TOTAL_LOSS: &str = ".total-loss";

/// The [`volume_core::ownership::Ownership`] of a cluster that was restored or recovered.
pub(crate) const OWNERSHIP: &str = ".incarnation";

/// The seconds for which the cluster has had a leader.
pub(crate) const UPTIME: &str = ".uptime";

/// The [`Departures`].
pub(crate) const LEAVING: &str = ".leaving";

/// When each leaving member last asked to give up its data, by its ID.
pub(crate) type Departures = BTreeMap<u64, i64>;

/// Returns the watch scope of the records.
pub fn scope() -> Scope {
    Scope { prefix: RECORDS.into(), index: None }
}

fn key(name: &str) -> Key {
    format!("{RECORDS}{name}").into()
}

/// Returns all records by name.
pub(crate) fn all(view: &View) -> Result<BTreeMap<String, Record>, Error> {
    view.range(RECORDS, None)
        .filter_map(|stored| stored.key.strip_prefix(RECORDS))
        .filter(|name| *name == STATE || !name.starts_with('.'))
        .map(|name| Ok((name.to_owned(), read::<StoredRecord>(view, name)?.into())))
        .collect()
}

/// Returns a value, or its default if it is not stored. An unreadable one is an error, because a default in its place
/// could delete backups.
pub(crate) fn read<T: DeserializeOwned + Default>(view: &View, name: &str) -> Result<T, Error> {
    let Some(stored) = view.get(&key(name)) else { return Ok(T::default()) };
    serde_json::from_slice(&stored.body.head).map_err(|error| format!("{RECORDS}{name} is unreadable: {error}").into())
}

pub(crate) fn put(name: &str, value: &impl Serialize) -> Op {
    member::put(key(name), value)
}

/// Writes on the condition that what it replaces has not changed since `view`.
pub(crate) struct Writer<'a> {
    pub(super) store: &'a Store,
    pub(super) view: &'a View,
    /// The leader's term, which must not be over either.
    pub(super) term: Option<u64>,
}

impl Writer<'_> {
    /// Replaces records in one transaction.
    pub(super) async fn save(&self, records: &BTreeMap<String, Record>) -> Result<(), Error> {
        let ops = records.iter().map(|(name, record)| put(name, &StoredRecord::from(record.clone()))).collect();
        self.write(records.keys().map(String::as_str).collect(), ops).await
    }

    pub(super) async fn set(&self, name: &str, value: &impl Serialize) -> Result<(), Error> {
        self.write(vec![name], vec![put(name, value)]).await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.write(vec![name], vec![Op::Delete(key(name))]).await
    }

    async fn write(&self, names: Vec<&str>, ops: Vec<Op>) -> Result<(), Error> {
        if ops.is_empty() {
            return Ok(());
        }

        let unchanged = |key: Key| match self.view.get(&key) {
            Some(stored) => Guard::Unchanged(key, stored.modified),
            None => Guard::Absent(key),
        };
        let guards = names.into_iter().map(key).map(unchanged).chain(self.term.map(Guard::Term)).collect();
        self.store.write(guards, ops).await
    }
}
