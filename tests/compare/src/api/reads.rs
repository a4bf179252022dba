//! Compares what clients read: an object's Table, and the discovery document of its group version.

use anyhow::Result;
use serde_json::{Map, Value, json};

use crate::api::diff;
use crate::api::session::Session;
use crate::json::{items, text};
use crate::server::{Request, Response};

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

/// Columns whose cells depend on the time, the user or an allocated value.
const VARYING_COLUMNS: &[&str] = &["Age", "Last Seen", "First Seen", "Requestor", "Cluster-IP", "Port(s)"];

/// Compares the columns that `kubectl get` prints for the object at `path`. The cells are compared only if
/// `is_unchanged`, because a controller's writes show in them.
pub(crate) fn table(
    session: &mut Session,
    case: &str,
    path: &str,
    is_unchanged: impl FnOnce(&mut Session) -> Result<bool>,
) -> Result<()> {
    let request = Request::get(path);
    let [reference, mesh] = &mut session.servers;
    let responses = [reference.send_accepting(&request, TABLE)?, mesh.send_accepting(&request, TABLE)?];
    let has_cells = is_unchanged(session)?;
    let pair =
        responses.map(|one| Response { code: one.code, body: columns(&one.json(), has_cells), ..Response::default() });
    session.record(case, &request, diff::responses(&pair, &[]))
}

/// Returns a Table's column names in order, and each column's definition and first cell by name.
fn columns(table: &Value, has_cells: bool) -> Value {
    let definitions = items(&table["columnDefinitions"]);
    let column = |(index, definition): (usize, &Value)| {
        let name = text(&definition["name"]);
        let cell = (has_cells && !VARYING_COLUMNS.contains(&name)).then(|| &table["rows"][0]["cells"][index]);
        let [r#type, format, priority] = ["type", "format", "priority"].map(|field| &definition[field]);
        (name.to_owned(), json!({"type": r#type, "format": format, "priority": priority, "cell": cell}))
    };
    let order: Vec<&str> = definitions.iter().map(|definition| text(&definition["name"])).collect();
    json!({"order": order.join(", "), "columns": definitions.iter().enumerate().map(column).collect::<Map<_, _>>()})
}

/// Compares the resources that the servers list at `path`, such as `/apis/apps/v1`.
pub(crate) fn discovery(session: &mut Session, path: &str) -> Result<()> {
    let request = Request::get(path);
    let pair = session.send(&request)?.map(|one| Response { body: resources(&one.body), ..one });
    session.record(path, &request, diff::responses(&pair, &[]))
}

/// Indexes the resources by name. The storage version hash is an internal value of each server.
fn resources(document: &Value) -> Value {
    let entry = |resource: &Value| {
        let mut fields = resource.as_object().cloned().unwrap_or_default();
        fields.remove("storageVersionHash");
        (text(&resource["name"]).to_owned(), Value::Object(fields))
    };
    Value::Object(items(&document["resources"]).iter().map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_comparable_cells() {
        let table = json!({"columnDefinitions": [{"name": "Name"}, {"name": "Age"}], "rows": [{"cells": ["a", "1s"]}]});
        let cells = |has_cells| ["Name", "Age"].map(|name| columns(&table, has_cells)["columns"][name]["cell"].clone());
        assert_eq!(cells(true), [json!("a"), Value::Null]);
        assert_eq!(cells(false), [Value::Null, Value::Null]);
        assert_eq!(columns(&table, true)["order"], "Name, Age");
    }
}
