//! A watched object whose JSON is parsed only when needed.
//!
//! Every node watches all Services and EndpointSlices, and only forwards most of them. Parsed, they would take six
//! times the memory.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use api_json::Value;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::Key;

/// An object as raw JSON, with a lazily parsed value.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Object {
    json: Box<RawValue>,
    #[serde(skip)]
    value: OnceLock<Arc<Value>>,
}

#[derive(Default, Deserialize)]
struct Head<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata<'a> {
    namespace: String,
    name: String,
    #[serde(borrow)]
    resource_version: Cow<'a, str>,
}

impl Object {
    /// Returns the raw JSON.
    pub fn json(&self) -> &str {
        self.json.get()
    }

    /// Returns the parsed value, which is cached. It is null if the JSON is nested deeper than the API allows.
    pub fn value(&self) -> &Arc<Value> {
        self.value.get_or_init(|| Arc::new(serde_json::from_str(self.json()).unwrap_or_default()))
    }

    /// Returns the object's key and its revision, if it has one.
    pub(super) fn identity(&self) -> (Key, Option<u64>) {
        let Head { metadata } = serde_json::from_str(self.json()).unwrap_or_default();
        ((metadata.namespace, metadata.name), metadata.resource_version.parse().ok())
    }
}

impl From<Value> for Object {
    fn from(value: Value) -> Self {
        Self { json: to_raw_value(&value).expect("a Value is always JSON"), value: OnceLock::new() }
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.json() == other.json()
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn reads_identity_without_full_parse() {
        let other = json!({ "metadata": { "name": "other" } });
        let rows = [
            (json!({ "name": "a", "namespace": "n", "resourceVersion": "7" }), ("n", "a"), Some(7)),
            (json!({ "name": "a\"b", "labels": { "namespace": "n" } }), ("", "a\"b"), None),
            (Value::Null, ("", ""), None),
        ];
        for (metadata, (namespace, name), revision) in rows {
            let value = json!({ "data": other, "metadata": metadata });
            let object = Object::from(value.clone());
            assert_eq!(object.identity(), ((namespace.into(), name.into()), revision));
            assert!(object.value.get().is_none());
            assert_eq!(**object.value(), value);
        }
    }
}
