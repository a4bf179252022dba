//! A request's label and field selectors, evaluated on records without parsing their bodies.
//!
//! See <https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors>.

use std::sync::Arc;

use api::kinds::Kind;
use api::selector::{Fields, Labels};
use store::{Record, Scope};

use crate::http::query::Query;
use crate::object;
use crate::status::ApiError;

/// Maximum number of label and field requirements combined. Each is evaluated for every object and event.
const REQUIREMENTS_MAX: usize = 100;

/// The objects of a collection that a request selects.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The keys to scan: the collection, or the single key named by the field selector.
    pub scope: Scope,
    labels: Option<Labels>,
    fields: Option<Fields>,
    /// The storage version, if it is built in.
    built_in: Option<Kind>,
    /// Whether a selected field may be missing from stored records, because it belongs to another version or was added
    /// to the CRD later. Records must then be converted before they are matched.
    pub needs_conversion: bool,
}

impl Selection {
    /// Returns the labels that every selected object has.
    pub(crate) fn required_labels(&self) -> Vec<(&str, &str)> {
        self.labels.as_ref().map(Labels::required_labels).unwrap_or_default()
    }

    /// Parses `labelSelector` and `fieldSelector`. A field selector may narrow the scope to one name or namespace.
    ///
    /// # Errors
    /// 400 if a selector is malformed or uses an unsupported field.
    pub fn of(kind: &Kind, namespace: &str, query: &Query) -> Result<Self, ApiError> {
        let labels = query.get("labelSelector").map(Labels::parse).transpose().map_err(bad)?;
        let fields = query.get("fieldSelector").map(|text| fields(kind, text)).transpose()?;

        let count =
            labels.as_ref().map_or(0, |all| all.requirements().len()) + fields.as_ref().map_or(0, |all| all.0.len());
        if count > REQUIREMENTS_MAX {
            return Err(bad(format!(
                "selectors may have at most {REQUIREMENTS_MAX} requirements in total, found {count}"
            )));
        }

        // The selector only narrows a request for all namespaces. It never replaces the namespace that was authorized.
        let namespace = match fields.as_ref().and_then(|fields| fields.exact("metadata.namespace")) {
            Some(named) if namespace.is_empty() => named,
            _ => namespace,
        };
        let name = fields.as_ref().and_then(|fields| fields.exact("metadata.name"));
        let prefix = match name {
            Some(name) if !kind.namespaced() || !namespace.is_empty() => object::key(kind, namespace, name),
            _ => object::prefix(kind, namespace),
        };
        let index = fields.as_ref().and_then(|fields| indexed(kind, fields));

        let is_metadata = |name: &str| name.starts_with("metadata.");
        let selects_own_field =
            fields.iter().flat_map(|fields| &fields.0).any(|requirement| !is_metadata(&requirement.field));
        let needs_conversion =
            selects_own_field && kind.custom().is_some_and(|custom| custom.has_changed || !kind.is_storage_version());
        let built_in = kind.custom().is_none().then(|| kind.stored().clone());
        Ok(Self { scope: Scope { prefix, index }, labels, fields, built_in, needs_conversion })
    }

    /// Selects a whole collection.
    #[must_use]
    pub fn all(kind: &Kind, namespace: &str) -> Self {
        let scope = Scope { prefix: object::prefix(kind, namespace), index: None };
        Self { scope, labels: None, fields: None, built_in: None, needs_conversion: false }
    }

    /// Returns whether everything in the scope is selected.
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.labels.is_none() && self.fields.is_none()
    }

    /// Returns the selection without its field selector, for matching records before conversion.
    #[must_use]
    pub fn without_fields(&self) -> Self {
        Self { fields: None, needs_conversion: false, ..self.clone() }
    }

    /// Returns whether the record is selected.
    #[must_use]
    pub fn matches(&self, record: &Record) -> bool {
        self.labels.as_ref().is_none_or(|labels| labels.matches(&record.labels))
            && self.fields.as_ref().is_none_or(|fields| self.matches_fields(fields, record))
    }

    /// A record has the fields that were selectable in the release that wrote it. Others are read from its body.
    fn matches_fields(&self, fields: &Fields, record: &Record) -> bool {
        let is_recorded = |name: &str| record.fields.iter().any(|(field, _)| **field == *name);

        match &self.built_in {
            Some(kind) if !fields.0.iter().all(|requirement| is_recorded(&requirement.field)) => {
                fields.matches(&object::fields(kind, &object::decode(record)))
            }
            _ => fields.matches(&record.fields),
        }
    }
}

fn bad(error: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(error.to_string())
}

/// Parses a field selector and maps its field labels to the stored ones.
fn fields(kind: &Kind, text: &str) -> Result<Fields, ApiError> {
    let mut fields = Fields::parse(text).map_err(bad)?;
    fields.check(|label| stored_label(kind, label).is_some()).map_err(bad)?;

    for requirement in &mut fields.0 {
        if let Some(stored) = stored_label(kind, &requirement.field) {
            stored.clone_into(&mut requirement.field);
        }
    }
    Ok(fields)
}

/// Returns the name under which records store a selectable field, or `None` if the kind does not support it.
fn stored_label<'a>(kind: &'a Kind, label: &str) -> Option<&'a str> {
    match label {
        "metadata.name" => Some("metadata.name"),
        "metadata.namespace" if kind.namespaced() => Some("metadata.namespace"),
        other => kind.stored_field(other),
    }
}

/// Returns the index name and value to scan, if the selector matches an indexed field exactly.
fn indexed(kind: &Kind, fields: &Fields) -> Option<(Arc<str>, Arc<str>)> {
    kind.stored().indexes().iter().find_map(|index| Some((index.name.into(), fields.exact(index.name)?.into())))
}
