//! A change to one or more records, and the Events that announce it.

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::record::Record;

/// Records to store in one transaction, unless one of them has changed in the meantime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The new records by name.
    pub records: BTreeMap<String, Record>,
    /// The Events to record afterwards.
    pub events: Vec<Event>,
}

/// An Event about a volume's claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The volume's name.
    pub volume: String,
    /// Whether its type is `Warning`.
    pub is_warning: bool,
    /// The reason, in CamelCase.
    pub reason: &'static str,
    /// The message.
    pub message: String,
}

impl Changes {
    /// Returns the new version of a record, which starts as a copy of the current one.
    pub(crate) fn edit(&mut self, cluster: &Cluster, name: &str) -> &mut Record {
        self.records.entry(name.to_owned()).or_insert_with(|| cluster.records.get(name).cloned().unwrap_or_default())
    }

    pub(crate) fn note(&mut self, volume: &str, reason: &'static str, message: String) {
        self.events.push(Event { volume: volume.to_owned(), is_warning: false, reason, message });
    }

    pub(crate) fn warn(&mut self, volume: &str, reason: &'static str, message: String) {
        self.events.push(Event { volume: volume.to_owned(), is_warning: true, reason, message });
    }
}
