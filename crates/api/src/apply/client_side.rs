//! Upgrade from client-side to server-side apply: fields set by client-side `kubectl apply` do not conflict.
//!
//! This uses the last-applied-configuration annotation and applies only to kubectl's default field manager. kubectl
//! itself migrates the old manager's fields by patching `managedFields`. See
//! <https://kubernetes.io/docs/reference/using-api/server-side-apply/#upgrading-from-client-side-apply-to-server-side-apply>.

use api_json::Value;

use crate::managed::{Entry, Set, Writer, fields_of, walk};
use crate::object_meta::ANNOTATIONS_MAX;
use crate::schema::Cursor;
use crate::{meta, strict};

/// kubectl's default field manager for server-side apply. Using another name opts out.
const KUBECTL: &str = "kubectl";

/// The annotation in which kubectl stores the last applied configuration.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Drops conflicts on fields that client-side `kubectl apply` set and that have not changed since.
pub(super) fn filter_conflicts<'e>(
    conflicts: Vec<(&'e Entry, Set)>,
    live: &Value,
    node: Cursor<'_>,
    writer: &Writer<'_>,
) -> Vec<(&'e Entry, Set)> {
    if conflicts.is_empty() || writer.manager != KUBECTL {
        return conflicts;
    }

    let Some(applied) = unchanged_fields(live, node, writer) else { return conflicts };
    let remaining = conflicts.into_iter().map(|(entry, shared)| (entry, shared.difference(&applied)));
    remaining.filter(|(_, shared)| !shared.is_empty()).collect()
}

/// Returns the fields of the last applied configuration that still have the applied values.
fn unchanged_fields(live: &Value, node: Cursor<'_>, writer: &Writer<'_>) -> Option<Set> {
    let (mut last, _) = strict::parse(meta::annotation(live, LAST_APPLIED)?.as_bytes()).ok()?;
    node.conform(&mut last).ok()?;
    if meta::api_version(&last) != writer.api_version {
        return None;
    }

    let since = walk::compare(Some(&last), Some(live), node);
    Some(fields_of(&last, node).difference(&since.added).difference(&since.modified).difference(&since.removed))
}

/// Updates the last-applied annotation if the object has one, so that client-side and server-side apply can alternate.
pub(super) fn record(object: &mut Value, config: &Value, writer: &Writer<'_>) {
    let has_annotation = meta::annotation(object, LAST_APPLIED).is_some_and(|last| !last.is_empty());
    if writer.manager != KUBECTL || !has_annotation {
        return;
    }

    let mut applied = config.clone();
    if let Some(annotations) = annotations(&mut applied) {
        annotations.remove(LAST_APPLIED);
    }

    let Some(annotations) = annotations(object) else { return };
    annotations.insert(LAST_APPLIED, format!("{applied}\n").into());

    // The annotation is only a convenience, so it must not push the object over the size limit.
    let bytes = annotations.iter().map(|(name, value)| name.len() + value.as_str().map_or(0, str::len));
    if bytes.sum::<usize>() > ANNOTATIONS_MAX {
        annotations.remove(LAST_APPLIED);
    }
}

fn annotations(object: &mut Value) -> Option<&mut api_json::Map> {
    meta::get_mut(object)?.get_mut("annotations")?.as_object_mut()
}
