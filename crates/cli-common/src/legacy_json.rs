//! Prints renamed JSON fields under both their 0.1.0 name and their current name.
//!
//! The types keep serializing the old names, because they also cross the admin socket or are stored, where the other
//! side may be an older release.

use anyhow::Result;
use api_json::Value;
use serde::Serialize;

/// The old and current names of one command's renamed fields. They apply at every depth of its output.
pub type Renames = &'static [(&'static str, &'static str)];

/// For `mesh status`.
pub const STATUS: Renames = &[
    ("whyNotReady", "notReadyReason"),
    ("containerdDown", "containerdError"),
    ("heard", "reachable"),
    ("fed", "connected"),
    ("peersReached", "peersReachable"),
    ("troubles", "errors"),
    ("rebuilt", "restarts"),
    ("aside", "quarantined"),
    ("last_error", "lastError"),
    ("figure", "message"),
    ("remedy", "suggestedFix"),
];
/// For `mesh check`.
pub const CHECK: Renames = &[("figure", "message"), ("remedy", "suggestedFix")];
/// For `mesh up`.
pub const UP: Renames = &[("came", "origin")];
/// For `mesh inspect`.
pub const INSPECT: Renames =
    &[("reached", "reachable"), ("ways", "paths"), ("end", "destination"), ("passes", "allowed"), ("why", "reason")];
/// For `mesh leader`.
pub const LEADER: Renames = &[("former", "previousLeader")];
/// For `mesh snapshot`.
pub const SNAPSHOT: Renames = &[("entry", "index")];
/// For `mesh recover`.
pub const RECOVER: Renames = &[("old", "oldStatePath")];
/// For `mesh rotate`.
pub const ROTATE: Renames = &[("begun", "started")];
/// For `mesh ui`.
pub const UI: Renames = &[("address", "url")];
/// For `mesh uninstall`.
pub const UNINSTALL: Renames = &[("what", "kind"), ("figure", "detail")];
/// For `mesh chaos`.
pub const CHAOS: Renames = &[("way", "direction")];
/// For `mesh chaos run`.
pub const CHAOS_RUN: Renames = &[
    ("lasted", "durationSeconds"),
    ("othersIll", "unhealthyPeers"),
    ("why", "reason"),
    ("looks", "polls"),
    ("wellLooks", "healthyPolls"),
    ("wellAfter", "recoverySeconds"),
];

/// Serializes `value` and copies each renamed field to its current name.
pub fn with_both_names(value: &impl Serialize, renames: Renames) -> Result<Value> {
    // Go through text, because `to_value` would widen an `f32` and print spurious digits.
    let mut value = serde_json::from_str(&serde_json::to_string(value)?)?;
    add_names(&mut value, renames);
    Ok(value)
}

fn add_names(value: &mut Value, renames: Renames) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| add_names(item, renames)),
        Value::Object(fields) => {
            fields.values_mut().for_each(|field| add_names(field, renames));
            for &(old, new) in renames {
                if let Some(field) = fields.get(old).cloned() {
                    fields.entry(new).or_insert(field);
                }
            }
        }
        _ => {}
    }
}
