//! Plain data types that describe local volumes and their backups, for both nodes and clients. `volume-core` makes the
//! decisions about them.

pub mod action;
pub mod key_text;
pub mod lease;
pub mod record;
pub mod retention;
pub mod survey;

use record::Record;

/// The name of the record for the cluster's own state. No PersistentVolume's name starts with a dot.
pub const STATE: &str = ".cluster";

/// Names a volume in a message.
#[must_use]
pub fn describe(name: &str, record: &Record) -> String {
    match (name, record.claim.as_str()) {
        (STATE, _) => "cluster state".to_owned(),
        (_, "") => name.to_owned(),
        (_, claim) => format!("{}/{claim}", record.namespace),
    }
}

/// Converts Unix seconds, for messages.
pub fn timestamp(seconds: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(seconds).unwrap_or_default()
}
