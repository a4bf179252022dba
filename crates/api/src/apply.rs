//! Server-side apply: merges a manager's configuration into an object and removes the fields that it no longer
//! specifies.
//!
//! Fields set by an earlier client-side `kubectl apply` do not conflict (see `client_side`). Version conversion,
//! defaulting and validation are left to the caller. See
//! <https://kubernetes.io/docs/reference/using-api/server-side-apply/>.

#![allow(
    clippy::result_large_err,
    reason = "an error ends the request and is moved only once, so boxing gains nothing"
)]

use api_json::{Value, json};

use crate::managed::{self, Entry, Operation, Set, Writer, fields_of, walk};
use crate::meta;
use crate::schema::Cursor;
use crate::status::{Cause, Status};

mod client_side;
mod merge;

/// Maximum number of conflicts listed in the error.
const CONFLICTS_SHOWN: usize = 1_000;

/// Applies `config` to `live` (`None` on create) and returns the result, including `managedFields`. Applying is
/// idempotent.
///
/// With `force`, takes ownership of conflicting fields from other managers.
///
/// # Errors
/// 400 if the configuration contains `managedFields`, and 409 on conflicts. As upstream, 500 for a list item that is
/// null, or whose key is duplicated or missing.
pub fn apply(
    live: Option<&Value>,
    config: &Value,
    node: Cursor<'_>,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, Status> {
    if config["metadata"]["managedFields"].is_array() {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    if let Some((at, why)) = merge::find_ambiguous_item(config, node) {
        let message = format!("failed to create typed patch object: {at}: {why}");
        return Err(Status::failure(500, "", message, None));
    }

    let entries = live.map(|live| managed::entries_before_apply(live, node, writer)).unwrap_or_default();
    let before = live.map(managed::without_entries).unwrap_or_else(|| json!({}));
    let (own_entries, others): (Vec<Entry>, Vec<Entry>) =
        entries.into_iter().partition(|entry| entry.is_of(writer, Operation::Apply));
    let previous_entry = own_entries.into_iter().next();

    let applied_fields = fields_of(config, node).within(writer.scope);
    let mut after = merge::merge(Some(&before), Some(config), node).unwrap_or_else(|| json!({}));
    if let Some(previous_entry) = &previous_entry {
        after = prune(&after, &previous_entry.fields, &applied_fields, &others, node);
    }

    let others = resolve_conflicts(&before, &after, node, others, writer, force)?;
    client_side::record(&mut after, config, writer);
    finish(live, before, after, applied_fields, previous_entry, others, writer)
}

/// Removes the fields that were in the previous configuration, are not in this one, and have no other owner.
fn prune(merged: &Value, last: &Set, stated: &Set, others: &[Entry], node: Cursor<'_>) -> Value {
    let mut owned = stated.clone();
    others.iter().for_each(|entry| owned.extend(&entry.fields));
    // `metadata` itself is never pruned, even if this manager owned all of its fields.
    owned.insert(&["f:metadata"]);

    let last = last.union(&walk::untyped_contents(merged, last, stated, node));
    let removed = with_parents(&last, node).difference(&with_parents(&owned, node));
    walk::remove(merged, &removed, node)
}

/// Adds the declared parent fields of each member to the set, so that objects left empty can be removed.
fn with_parents(set: &Set, node: Cursor<'_>) -> Set {
    set.map_members(&|path| declared(path, node))
}

/// Returns whether a path ends at a field that its type declares, as opposed to a map entry or a list item.
fn declared(path: &[&str], node: Cursor<'_>) -> bool {
    let mut at = node;
    let mut declared = false;
    for element in path {
        match element.strip_prefix("f:") {
            Some(name) => {
                declared = at.declares(name);
                at = at.child(name);
            }
            None => {
                declared = false;
                at = at.item();
            }
        }
    }
    declared
}

/// Fails on conflicts unless forced. Otherwise removes the changed fields from the other managers' entries.
fn resolve_conflicts(
    before: &Value,
    after: &Value,
    node: Cursor<'_>,
    others: Vec<Entry>,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Vec<Entry>, Status> {
    let changes = walk::compare(Some(before), Some(after), node).within(writer.scope);
    let touched = changes.added.union(&changes.modified);

    if !force {
        let conflicts = others.iter().map(|entry| (entry, entry.fields.intersection(&touched)));
        let conflicts: Vec<(&Entry, Set)> = conflicts.filter(|(_, shared)| !shared.is_empty()).collect();
        let conflicts = client_side::filter_conflicts(conflicts, before, node, writer);
        if !conflicts.is_empty() {
            return Err(conflict_status(&conflicts));
        }
    }

    let remaining = others.into_iter().map(|mut entry| {
        entry.fields = entry.fields.difference(&touched).difference(&changes.removed);
        entry
    });
    Ok(remaining.filter(|entry| !entry.fields.is_empty()).collect())
}

/// Writes `managedFields` into the merged object `after`: the `others`, and an entry that gives the `stated` fields to
/// the writer. `last` is the writer's previous entry.
fn finish(
    live: Option<&Value>,
    before: Value,
    mut after: Value,
    stated: Set,
    last: Option<Entry>,
    others: Vec<Entry>,
    writer: &Writer<'_>,
) -> Result<Value, Status> {
    let fields = managed::owned(&stated);
    // The time is that of the last apply that changed a value.
    let time = if live.is_some() && before == after {
        last.map(|last| last.time).unwrap_or_default()
    } else {
        writer.time.to_owned()
    };

    let mut entries = others;
    if !fields.is_empty() {
        entries.push(Entry {
            manager: writer.manager.to_owned(),
            operation: Operation::Apply,
            api_version: writer.api_version.to_owned(),
            time,
            subresource: writer.subresource.to_owned(),
            fields,
        });
    }

    meta::set(&mut after, "managedFields", managed::encode(entries));
    Ok(after)
}

/// Builds the 409 status with upstream's conflict message.
fn conflict_status(conflicts: &[(&Entry, Set)]) -> Status {
    let mut causes = Vec::new();
    let mut lines = Vec::new();
    for (entry, shared) in conflicts {
        if causes.len() == CONFLICTS_SHOWN {
            lines.push("(further conflicts are not shown)".to_owned());
            break;
        }

        let manager = describe(entry);
        lines.push(format!("conflicts with {manager}:"));
        for path in shared.first_paths(CONFLICTS_SHOWN - causes.len()) {
            lines.push(format!("- {path}"));
            let message = format!("conflict with {manager}");
            causes.push(Cause { reason: "FieldManagerConflict".to_owned(), message, field: path });
        }
    }

    let count: usize = conflicts.iter().map(|(_, shared)| shared.len()).sum();
    let message = match causes.as_slice() {
        [one] => format!("Apply failed with 1 conflict: {}: {}", one.message, one.field),
        _ => format!("Apply failed with {count} conflicts: {}", lines.join("\n")),
    };
    Status::apply_conflict(causes, message)
}

/// Names an entry's manager for a conflict message.
fn describe(entry: &Entry) -> String {
    let mut manager = format!("{:?}", entry.manager);
    if !entry.subresource.is_empty() {
        manager = format!("{manager} with subresource {:?}", entry.subresource);
    }
    let version = crate::bounds::abbreviate(&entry.api_version);
    match (entry.operation, entry.time.as_str()) {
        (Operation::Apply, _) => manager,
        (Operation::Update, "") => format!("{manager} using {version}"),
        (Operation::Update, time) => format!("{manager} using {version} at {time}"),
    }
}

#[cfg(test)]
mod tests;
