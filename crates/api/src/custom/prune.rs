//! Pruning and defaulting of custom resources.
//!
//! See
//! <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#field-pruning>.

use api_json::{Map, Value};

use super::OBJECT_META;
use super::schema::Schema;
use crate::strict::{DecodeError, FIELD_WARNINGS_MAX, conform_within, unknown};
use crate::type_info;

/// Fields that every resource has, whether or not the schema lists them.
const IMPLIED: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Bytes of JSON that defaults may add to one object. A default is copied into every item of a list, also of a list that is
/// itself a default, so a small schema could otherwise fill the memory.
pub(super) const DEFAULTS_MAX: usize = 3 << 19;

/// The defaults of a CRD would add more than 1.5 MiB to one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the defaults of the schema add more than {DEFAULTS_MAX} bytes")]
pub struct DefaultsTooLarge;

/// Prunes unknown fields from a resource and returns an `unknown field "x"` warning for each.
///
/// # Errors
/// Fails if the value is not an object or its metadata has the wrong type.
pub(super) fn resource(object: &mut Value, schema: &Schema) -> Result<Vec<String>, DecodeError> {
    let Value::Object(fields) = object else {
        return Err(DecodeError::Type(
            "json: cannot unmarshal into Go value of type map[string]interface {}".to_owned(),
        ));
    };

    let mut pruning = Pruning { path: Vec::new(), warnings: Vec::new() };
    pruning.object(fields, schema, true, schema.preserve)?;
    Ok(pruning.warnings)
}

struct Pruning {
    path: Vec<String>,
    warnings: Vec<String>,
}

impl Pruning {
    /// `inherited` is whether the value is an item of a list that preserves unknown fields.
    fn value(&mut self, value: &mut Value, schema: &Schema, inherited: bool) -> Result<(), DecodeError> {
        let preserve = inherited || schema.preserve;
        match value {
            Value::Object(fields) => self.object(fields, schema, schema.embedded, preserve),
            Value::Array(items) => {
                let Some(schema) = &schema.items else { return Ok(()) };
                for (index, item) in items.iter_mut().enumerate() {
                    self.path.push(format!("[{index}]"));
                    self.value(item, schema, preserve)?;
                    self.path.pop();
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn object(
        &mut self,
        fields: &mut Map,
        schema: &Schema,
        is_resource: bool,
        preserve: bool,
    ) -> Result<(), DecodeError> {
        // `retain` cannot stop early, so the fields after the first error are kept as they are.
        let mut outcome = Ok(());
        fields.retain(|name, value| {
            let keep = if outcome.is_ok() { self.field(name, value, schema, is_resource, preserve) } else { Ok(true) };
            keep.unwrap_or_else(|error| {
                outcome = Err(error);
                true
            })
        });
        outcome
    }

    /// Prunes inside a field and returns whether to keep the field.
    fn field(
        &mut self,
        name: &str,
        value: &mut Value,
        owner: &Schema,
        is_resource: bool,
        preserve: bool,
    ) -> Result<bool, DecodeError> {
        let implied = is_resource && IMPLIED.contains(&name);
        let known = owner.of(name);
        let keep = implied || known.is_some() || preserve;
        // A scalar has nothing to prune, so skip the allocation for its path.
        if keep && !value.is_object() && !value.is_array() && name != "metadata" {
            return Ok(true);
        }

        self.path.push(name.to_owned());
        match known {
            _ if implied && name == "metadata" => {
                self.warnings.extend(conform_within(value, type_info::ty(OBJECT_META), &self.path)?);
                self.warnings.truncate(FIELD_WARNINGS_MAX);
            }
            Some(schema) if !implied => self.value(value, schema, false)?,
            _ if !keep && self.warnings.len() < FIELD_WARNINGS_MAX => self.warnings.push(unknown(&self.path)),
            _ => {}
        }

        self.path.pop();
        Ok(keep)
    }
}

/// Applies schema defaults recursively, including inside defaulted values. A null in a non-nullable field counts as
/// absent. Idempotent.
///
/// Returns the number of bytes added.
///
/// # Errors
/// Stops at the first default that would exceed [`DEFAULTS_MAX`].
pub(super) fn default(value: &mut Value, schema: &Schema) -> Result<usize, DefaultsTooLarge> {
    let mut added = 0;
    add_defaults(value, schema, &mut added)?;
    Ok(added)
}

/// Removes the nulls that the schema does not allow, and fills in defaults, recursively. `added` counts their bytes.
fn add_defaults(value: &mut Value, schema: &Schema, added: &mut usize) -> Result<(), DefaultsTooLarge> {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, value| {
                !value.is_null() || schema.property(name).is_none_or(|property| property.nullable)
            });

            for (at, bytes) in &*schema.defaulted {
                let (name, property) = &schema.properties[*at];
                if let Some(default) = property.default.as_ref().filter(|_| !fields.contains_key(name)) {
                    *added += bytes;
                    if *added > DEFAULTS_MAX {
                        return Err(DefaultsTooLarge);
                    }
                    fields.insert(&**name, (**default).clone());
                }
            }

            for (name, value) in fields.iter_mut().filter(|(_, value)| value.is_object() || value.is_array()) {
                if let Some(schema) = schema.of(name) {
                    add_defaults(value, schema, added)?;
                }
            }
        }
        Value::Array(items) => {
            if let Some(schema) = &schema.items {
                items.iter_mut().try_for_each(|item| add_defaults(item, schema, added))?;
            }
        }
        _ => {}
    }
    Ok(())
}
