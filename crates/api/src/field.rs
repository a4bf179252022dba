//! Field validation errors, formatted as upstream formats them.
//!
//! [`crate::status`] wraps them in a Status. See `field` in the
//! [API
//! conventions](https://github.com/kubernetes/community/blob/master/contributors/devel/sig-architecture/api-conventions.md#response-status-kind).

use std::collections::HashSet;
use std::fmt;

use api_json::Value;
use serde::{Deserialize, Serialize};

use crate::gotext;

/// Maximum number of errors recorded for one object.
const ERRORS_MAX: usize = 1_000;

/// Approximate bytes after which no more errors are kept. Each error may quote a large part of the object.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// One entry of `details.causes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cause {
    /// A machine-readable reason, such as `FieldValueInvalid`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// A human-readable message.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The path of the field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub field: String,
}

/// A field path such as `spec.containers[0].name`. It is a chain of borrowed steps, so checks that pass do not
/// allocate.
#[derive(Clone, Copy, Debug)]
pub struct Path<'a> {
    parent: Option<&'a Path<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    Name(&'a str),
    Index(usize),
    Key(&'a str),
}

/// The type of a field error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The value refers to something that does not exist.
    NotFound,
    /// The value is missing.
    Required,
    /// The value must be unique.
    Duplicate,
    /// The value is malformed or out of bounds.
    Invalid,
    /// The value is not one of the allowed values.
    NotSupported,
    /// The value is not allowed in this context.
    Forbidden,
    /// The value has too many bytes.
    TooLong,
    /// The value has too few characters.
    TooShort,
    /// The list has too many items.
    TooMany,
    /// The list has too few items.
    TooFew,
    /// The value has the wrong JSON type.
    TypeInvalid,
    /// A server error, not caused by the input.
    Internal,
}

/// One field error.
#[derive(Clone, Debug, PartialEq)]
pub struct Error {
    /// The type of error.
    pub kind: Kind,
    /// The field path, as formatted by [`Path`].
    pub field: String,
    /// The offending value, or `None` if the message does not show it.
    pub value: Option<Value>,
    /// An explanation of what is expected.
    pub detail: String,
}

/// Field errors in the order found, and their approximate size in bytes. See [`Errors::is_full`] for the limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Errors(pub Vec<Error>, usize);

impl<'a> Path<'a> {
    /// Creates the path of a top-level field.
    #[must_use]
    pub const fn new(name: &'a str) -> Self {
        Self { parent: None, step: Step::Name(name) }
    }

    /// Returns the path of a field of this object.
    #[must_use]
    pub const fn child<'b>(&'b self, name: &'b str) -> Path<'b> {
        Path { parent: Some(self), step: Step::Name(name) }
    }

    /// Returns the path of an item of this list.
    #[must_use]
    pub const fn index<'b>(&'b self, index: usize) -> Path<'b> {
        Path { parent: Some(self), step: Step::Index(index) }
    }

    /// Returns the path of an entry of this map.
    #[must_use]
    pub const fn key<'b>(&'b self, key: &'b str) -> Path<'b> {
        Path { parent: Some(self), step: Step::Key(key) }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            // Upstream's spelling for an error about the whole object.
            Step::Name("") => f.write_str("[]"),
            Step::Name(name) if self.parent.is_some() => write!(f, ".{name}"),
            Step::Name(name) => f.write_str(name),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Key(key) => write!(f, "[{key}]"),
        }
    }
}

impl Kind {
    /// Returns the `reason` of the Status cause.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NotFound => "FieldValueNotFound",
            Self::Required => "FieldValueRequired",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooShort => "FieldValueTooShort",
            Self::TooMany => "FieldValueTooMany",
            Self::TooFew => "FieldValueTooFew",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::Internal => "InternalError",
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::NotFound => "Not found",
            Self::Required => "Required value",
            Self::Duplicate => "Duplicate value",
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooShort => "Too short",
            Self::TooMany => "Too many",
            Self::TooFew => "Too few",
            Self::Internal => "Internal error",
        }
    }

    const fn shows_value(self) -> bool {
        !matches!(self, Self::Required | Self::Forbidden | Self::TooLong | Self::TooShort | Self::Internal)
    }
}

impl Error {
    /// Returns the message without the field path.
    #[must_use]
    pub fn body(&self) -> String {
        let mut body = self.kind.label().to_owned();
        if let Some(value) = self.value.as_ref().filter(|_| self.kind.shows_value()) {
            body.push_str(": ");
            match value {
                Value::String(text) => body.push_str(&gotext::quote(text)),
                other => body.push_str(&gotext::json(other)),
            }
        }

        if !self.detail.is_empty() {
            body.push_str(": ");
            body.push_str(&self.detail);
        }

        body
    }

    /// Converts the error to an entry of `details.causes`.
    #[must_use]
    pub fn cause(&self) -> Cause {
        Cause { reason: self.kind.reason().to_owned(), message: self.body(), field: self.field.clone() }
    }

    /// Returns the message, without list positions if it shows the value.
    fn identity(&self) -> String {
        if self.value.is_none() {
            return self.to_string();
        }

        let without_index = |part| str::trim_start_matches(part, |letter: char| letter.is_ascii_digit());
        format!("{}: {}", self.field.split('[').map(without_index).collect::<String>(), self.body())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.body())
    }
}

impl Errors {
    /// Creates an empty list.
    #[must_use]
    pub const fn new() -> Self {
        Self(Vec::new(), 0)
    }

    /// Returns whether there are no errors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether further errors are dropped. A loop that builds a large message for each error should stop then.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.0.len() >= ERRORS_MAX || self.1 >= ERROR_BYTES_MAX
    }

    /// Adds one error, unless the list is full.
    pub fn push(&mut self, kind: Kind, path: &Path<'_>, value: Option<Value>, detail: impl Into<String>) {
        if self.is_full() {
            return;
        }

        let field = path.to_string();
        let detail = detail.into();
        self.1 += field.len() + detail.len() + value.as_ref().map_or(0, |value| value.to_string().len());
        self.0.push(Error { kind, field, value, detail });
    }

    /// Reports a missing value.
    pub fn required(&mut self, path: &Path<'_>, detail: impl Into<String>) {
        self.push(Kind::Required, path, None, detail);
    }

    /// Reports a malformed value.
    pub fn invalid(&mut self, path: &Path<'_>, value: impl Into<Value>, detail: impl Into<String>) {
        if !self.is_full() {
            self.push(Kind::Invalid, path, Some(value.into()), detail);
        }
    }

    /// Reports a value of the wrong JSON type.
    pub fn type_invalid(&mut self, path: &Path<'_>, value: impl Into<Value>, detail: impl Into<String>) {
        self.push(Kind::TypeInvalid, path, Some(value.into()), detail);
    }

    /// Reports a value that is not one of `allowed`.
    pub fn not_supported(&mut self, path: &Path<'_>, value: impl Into<Value>, allowed: &[&str]) {
        let quoted: Vec<String> = allowed.iter().map(|word| gotext::quote(word)).collect();
        let detail = if quoted.is_empty() { String::new() } else { format!("supported values: {}", quoted.join(", ")) };
        self.push(Kind::NotSupported, path, Some(value.into()), detail);
    }

    /// Reports a duplicate value.
    pub fn duplicate(&mut self, path: &Path<'_>, value: impl Into<Value>) {
        self.push(Kind::Duplicate, path, Some(value.into()), "");
    }

    /// Reports a reference to something that does not exist.
    pub fn not_found(&mut self, path: &Path<'_>, value: impl Into<Value>) {
        self.push(Kind::NotFound, path, Some(value.into()), "");
    }

    /// Reports a value that is not allowed in this context.
    pub fn forbidden(&mut self, path: &Path<'_>, detail: impl Into<String>) {
        self.push(Kind::Forbidden, path, None, detail);
    }

    /// Reports a value with more than `max` bytes.
    pub fn too_long(&mut self, path: &Path<'_>, max: usize) {
        self.push(Kind::TooLong, path, None, format!("may not be more than {max} {}", plural(max, "byte")));
    }

    /// Reports a value with fewer than `min` characters.
    pub fn too_short(&mut self, path: &Path<'_>, min: usize) {
        self.push(Kind::TooShort, path, None, format!("must be at least {min} {}", plural(min, "character")));
    }

    /// Reports a list with more than `max` items.
    pub fn too_many(&mut self, path: &Path<'_>, actual: usize, max: usize) {
        let detail = format!("must have at most {max} {}", plural(max, "item"));
        self.push(Kind::TooMany, path, Some(actual.into()), detail);
    }

    /// Reports a list with fewer than `min` items.
    pub fn too_few(&mut self, path: &Path<'_>, actual: usize, min: usize) {
        let detail = format!("must have at least {min} {}", plural(min, "item"));
        self.push(Kind::TooFew, path, Some(actual.into()), detail);
    }

    /// Reports that the server could not check the value.
    pub fn internal(&mut self, path: &Path<'_>, detail: impl Into<String>) {
        self.push(Kind::Internal, path, None, detail);
    }

    /// Runs a check on `new`, and ignores the errors that `old` has too. A stored object that breaks a newer rule can
    /// therefore still be updated, and an invalid value may move within its list.
    pub fn ratchet(&mut self, check: impl Fn(&Value, &mut Self), new: &Value, old: Option<&Value>) {
        let mut new_errors = Self::new();
        let mut stored = Self::new();
        check(new, &mut new_errors);

        // The stored object is checked only if there is an error to excuse.
        if let Some(old) = old.filter(|_| !new_errors.is_empty()) {
            check(old, &mut stored);
        }

        let stored: HashSet<String> = stored.0.iter().map(Error::identity).collect();
        self.0.extend(new_errors.0.into_iter().filter(|error| !stored.contains(&error.identity())));
    }

    /// Converts the errors to `details.causes`. Duplicates are kept, as upstream does.
    #[must_use]
    pub fn causes(&self) -> Vec<Cause> {
        self.0.iter().map(Error::cause).collect()
    }
}

impl fmt::Display for Errors {
    /// Formats a single error as is, and several errors in brackets without duplicates.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut seen = HashSet::new();
        let messages: Vec<String> =
            self.0.iter().map(Error::to_string).filter(|message| seen.insert(message.clone())).collect();
        match messages.as_slice() {
            [message] => f.write_str(message)?,
            many => write!(f, "[{}]", many.join(", "))?,
        }

        if self.is_full() { f.write_str(" (further errors are not shown)") } else { Ok(()) }
    }
}

fn plural(count: usize, word: &str) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(add: impl FnOnce(&mut Errors, &Path<'_>), expect: &str) {
        let mut errors = Errors::new();
        let spec = Path::new("spec");
        add(&mut errors, &spec.child("list").index(2).child("x").key("k"));
        assert_eq!(errors.to_string(), format!("spec.list[2].x[k]: {expect}"));
    }

    #[test]
    fn ratchet_exempts_a_stored_value_at_any_position() {
        let negative = |list: &Value, errors: &mut Errors| {
            let numbers = list.as_array().into_iter().flatten().filter_map(Value::as_i64).enumerate();
            for (index, number) in numbers.filter(|(_, number)| *number < 0) {
                errors.invalid(&Path::new("list").index(index), number, "negative");
            }
        };
        for (new, expect) in [(json!([-1]), 0), (json!([5, -1]), 0), (json!([-2]), 1), (json!([-2, -1]), 1)] {
            let mut errors = Errors::new();
            errors.ratchet(negative, &new, Some(&json!([-1])));
            assert_eq!(errors.0.len(), expect, "{new}: {errors}");
        }
    }

    #[test]
    fn formats_errors_as_upstream_does() {
        check(|e, p| e.required(p, ""), "Required value");
        check(|e, p| e.required(p, "say it"), "Required value: say it");
        check(|e, p| e.invalid(p, "a\"b", "no"), r#"Invalid value: "a\"b": no"#);
        check(|e, p| e.invalid(p, json!({"b": "<", "a": 1}), "no"), r#"Invalid value: {"a":1,"b":"\u003c"}: no"#);
        check(
            |e, p| e.invalid(p, -1, "must be greater than or equal to 0"),
            "Invalid value: -1: must be greater than or equal to 0",
        );
        check(|e, p| e.not_supported(p, "x", &["a", "b"]), r#"Unsupported value: "x": supported values: "a", "b""#);
        check(|e, p| e.duplicate(p, "x"), r#"Duplicate value: "x""#);
        check(|e, p| e.not_found(p, "x"), r#"Not found: "x""#);
        check(|e, p| e.forbidden(p, "never"), "Forbidden: never");
        check(|e, p| e.too_long(p, 1), "Too long: may not be more than 1 byte");
        check(|e, p| e.too_many(p, 5, 2), "Too many: 5: must have at most 2 items");
        check(|e, p| e.too_few(p, 0, 1), "Too few: 0: must have at least 1 item");
        check(|e, p| e.internal(p, "oops"), "Internal error: oops");
        check(|e, p| e.type_invalid(p, true, "is a bool"), "Invalid value: true: is a bool");
    }

    #[test]
    fn root_path_is_empty_brackets() {
        let mut errors = Errors::new();
        errors.too_long(&Path::new(""), 1024);
        assert_eq!(errors.to_string(), "[]: Too long: may not be more than 1024 bytes");
    }

    #[test]
    fn brackets_and_deduplicates_several_errors() {
        let mut errors = Errors::new();
        let a = Path::new("a");
        let b = Path::new("b");

        errors.required(&a, "");
        errors.required(&a, "");
        assert_eq!(errors.to_string(), "a: Required value");

        errors.required(&b, "");
        assert_eq!(errors.to_string(), "[a: Required value, b: Required value]");
        assert_eq!(errors.causes().len(), 3);
        assert_eq!(errors.causes()[0].reason, "FieldValueRequired");
    }
}
