//! Decodes JSON as leniently as Go's `encoding/json`, against which images and registries are tested.
//!
//! Field names match in any case, the last duplicate wins, a `null` field counts as absent, and invalid UTF-8 is
//! replaced. Unknown fields are skipped without being built in memory.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::value::RawValue;
use serde_json::{Error, Result};

/// Decodes a document. Invalid UTF-8 is replaced, as in Go.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let text = String::from_utf8_lossy(bytes);
    T::deserialize(Lenient(serde_json::from_str(&text)?))
}

#[derive(Deserialize)]
#[serde(transparent)]
struct Lenient<'a>(#[serde(borrow)] &'a RawValue);

impl Lenient<'_> {
    fn is_null(&self) -> bool {
        self.0.get() == "null"
    }
}

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.0.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_null() { visitor.visit_str("") } else { self.0.deserialize_string(visitor) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let items = Vec::<Self>::deserialize(self.0)?;
        visitor.visit_seq(SeqDeserializer::new(items.into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let entries = BTreeMap::<String, Self>::deserialize(self.0)?;
        visitor.visit_map(MapDeserializer::new(entries.into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let entries = if self.is_null() { BTreeMap::new() } else { self.0.deserialize_map(FieldMatcher(fields))? };
        visitor.visit_map(MapDeserializer::new(entries.into_iter()))
    }
}

/// Collects an object's values under the names of a struct's fields.
struct FieldMatcher(&'static [&'static str]);

impl<'de> Visitor<'de> for FieldMatcher {
    type Value = BTreeMap<&'static str, Lenient<'de>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    /// Keeps the entries whose keys match a struct field in any letter case, as Go does. Null values are dropped.
    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> std::result::Result<Self::Value, A::Error> {
        let mut entries = BTreeMap::new();
        while let Some((key, value)) = object.next_entry::<String, Lenient<'de>>()? {
            if let Some(field) = self.0.iter().find(|field| field.eq_ignore_ascii_case(&key))
                && !value.is_null()
            {
                entries.insert(*field, value);
            }
        }

        Ok(entries)
    }
}
