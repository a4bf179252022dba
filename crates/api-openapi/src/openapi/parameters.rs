//! Path and query parameters of operations. kubectl checks that the document lists `dryRun` and `fieldValidation`
//! before it uses them.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/>.

use api_json::{Value, json};

use super::Dialect;

/// A query parameter and the actions that take it.
pub(super) struct Parameter {
    name: &'static str,
    kind: &'static str,
    description: &'static str,
    actions: &'static [&'static str],
}

const EVERY: &[&str] = &["list", "get", "post", "put", "patch", "delete", "deletecollection"];
const WRITES: &[&str] = &["post", "put", "patch"];
const DELETES: &[&str] = &["delete", "deletecollection"];
const SELECTS: &[&str] = &["list", "deletecollection"];
const CHANGES: &[&str] = &["post", "put", "patch", "delete", "deletecollection"];
const LIST: &[&str] = &["list"];
const PATCH: &[&str] = &["patch"];

const fn row(
    name: &'static str,
    kind: &'static str,
    actions: &'static [&'static str],
    description: &'static str,
) -> Parameter {
    Parameter { name, kind, description, actions }
}

/// All query parameters.
const QUERY: &[Parameter] = &[
    row("pretty", "string", EVERY, "If 'true', the response is pretty-printed."),
    row("allowWatchBookmarks", "boolean", LIST, "Whether a watch may send BOOKMARK events."),
    row("continue", "string", SELECTS, "The continue token from the previous page."),
    row("fieldSelector", "string", SELECTS, "Restricts the objects by their fields."),
    row("labelSelector", "string", SELECTS, "Restricts the objects by their labels."),
    row("limit", "integer", SELECTS, "The maximum number of objects per page."),
    row(
        "resourceVersion",
        "string",
        SELECTS,
        "The resource version that a list must reflect, or from which a watch starts.",
    ),
    row("resourceVersionMatch", "string", SELECTS, "How resourceVersion is applied: NotOlderThan or Exact."),
    row("sendInitialEvents", "boolean", LIST, "Whether a watch starts with events for the existing objects."),
    row("timeoutSeconds", "integer", SELECTS, "The timeout of the call, in seconds."),
    row("watch", "boolean", LIST, "Whether to stream changes as events."),
    row("dryRun", "string", CHANGES, "If 'All', the request is validated but not persisted."),
    row("fieldManager", "string", WRITES, "The name of the manager that makes the change, recorded in managedFields."),
    row("fieldValidation", "string", WRITES, "How to handle unknown and duplicate fields: Ignore, Warn or Strict."),
    row("force", "boolean", PATCH, "Whether an apply takes ownership of conflicting fields from other managers."),
    row("gracePeriodSeconds", "integer", DELETES, "The grace period before the object is deleted, in seconds."),
    row("orphanDependents", "boolean", DELETES, "Deprecated: use propagationPolicy."),
    row("propagationPolicy", "string", DELETES, "What happens to dependents: Orphan, Background or Foreground."),
];

/// The query parameters of an action.
pub(super) fn query(action: &str, dialect: Dialect) -> Vec<Value> {
    let rows = QUERY.iter().filter(|row| row.actions.contains(&action));
    rows.map(|row| parameter(row.name, "query", row.kind, row.description, dialect)).collect()
}

/// The parameters in a path.
pub(super) fn path(namespaced: bool, named: bool, dialect: Dialect) -> Vec<Value> {
    let rows = [("namespace", namespaced, "Namespace of the object."), ("name", named, "Name of the object.")];
    let rows = rows.into_iter().filter(|(_, present, _)| *present);
    rows.map(|(name, _, description)| parameter(name, "path", "string", description, dialect)).collect()
}

fn parameter(name: &str, location: &str, kind: &str, description: &str, dialect: Dialect) -> Value {
    let mut parameter = json!({ "name": name, "in": location, "description": description });
    match dialect {
        Dialect::V2 => parameter["type"] = json!(kind),
        Dialect::V3 => parameter["schema"] = json!({ "type": kind, "uniqueItems": true }),
    }

    match location {
        "path" => parameter["required"] = json!(true),
        _ if dialect == Dialect::V2 => parameter["uniqueItems"] = json!(true),
        _ => {}
    }
    parameter
}
