//! Renders Tables, which `kubectl get` prints.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#receiving-resources-as-tables>.

use api_json::{Value, json};

use super::{Renderer, list_metadata, partial};
use crate::http::accept::MetaVersion;
use crate::object;
use crate::request::Items;
use crate::status::ApiError;

/// What a row includes in addition to its cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Include {
    /// Nothing.
    None,
    /// `PartialObjectMetadata`.
    #[default]
    Metadata,
    /// The object.
    Object,
}

impl Include {
    /// Parses `includeObject`.
    ///
    /// # Errors
    /// 400 for an unknown value.
    pub fn parse(text: Option<&str>) -> Result<Self, ApiError> {
        match text {
            None | Some("Metadata") => Ok(Self::Metadata),
            Some("None") => Ok(Self::None),
            Some("Object") => Ok(Self::Object),
            Some(other) => Err(ApiError::bad_request(format!("unrecognized includeObject value: {other:?}"))),
        }
    }
}

/// Returns the Table for one served object.
#[must_use]
pub fn of_one(renderer: &Renderer, version: MetaVersion, object: &Value) -> Value {
    let metadata = json!({ "resourceVersion": object["metadata"]["resourceVersion"] });
    table(renderer, version, metadata, vec![row(renderer, version, object)])
}

/// Returns the Table for a list.
#[must_use]
pub fn of_list(renderer: &Renderer, version: MetaVersion, items: &Items) -> Value {
    let rows = items.records.iter().map(|record| row(renderer, version, &object::served(&renderer.kind, record)));
    table(renderer, version, list_metadata(items), rows.collect())
}

fn table(renderer: &Renderer, version: MetaVersion, metadata: Value, rows: Vec<Value>) -> Value {
    let column = |c: &api::kinds::Column| json!({ "name": c.name, "type": c.r#type, "format": c.format, "description": c.description, "priority": c.priority });
    let columns: Vec<_> = renderer.kind.columns().iter().map(column).collect();
    json!({ "kind": "Table", "apiVersion": version.api_version(), "metadata": metadata, "columnDefinitions": columns, "rows": rows })
}

fn row(renderer: &Renderer, version: MetaVersion, object: &Value) -> Value {
    let cells = renderer.kind.cells(object, renderer.now);
    let carried = match renderer.include {
        Include::None => Value::Null,
        Include::Metadata => partial(version, object),
        Include::Object => object.clone(),
    };
    json!({ "cells": cells, "object": carried })
}
