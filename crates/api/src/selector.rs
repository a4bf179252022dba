//! Label selectors ([`Labels`]) and field selectors ([`Fields`]).
//!
//! `Gt` and `Lt` are supported only in the string form, as `>` and `<`. See
//! <https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#label-selectors> and
//! <https://kubernetes.io/docs/concepts/overview/working-with-objects/field-selectors/>.

use std::fmt;

use api_json::Value;

use crate::field::{Errors, Path};
use crate::names;

mod fields;
mod parse;

pub use fields::{FieldRequirement, Fields, escape};

/// An invalid selector. The message is returned to clients in a 400.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub String);

/// How a requirement relates a label to its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// The label has one of the values.
    In,
    /// The label has none of the values, or is absent.
    NotIn,
    /// `=`.
    Equals,
    /// `==`.
    DoubleEquals,
    /// The label has another value, or is absent.
    NotEquals,
    /// The label is present.
    Exists,
    /// The label is absent.
    DoesNotExist,
    /// The label is an integer greater than the value.
    GreaterThan,
    /// The label is an integer less than the value.
    LessThan,
}

/// A requirement on one label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The label's key.
    pub key: String,
    /// The operator.
    pub operator: Operator,
    /// The operands. Sorted, because matching uses a binary search.
    pub values: Vec<String>,
}

/// A label selector: all requirements must hold. Sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels {
    requirements: Vec<Requirement>,
    nothing: bool,
}

impl Requirement {
    fn single_value(&self) -> Option<&str> {
        match (self.operator, self.values.as_slice()) {
            (Operator::Equals | Operator::DoubleEquals | Operator::In, [value]) => Some(value),
            _ => None,
        }
    }

    /// Creates a validated requirement.
    ///
    /// # Errors
    /// Fails if the key or a value is malformed, or the number of values is wrong for the operator.
    pub fn new(key: &str, operator: Operator, mut values: Vec<String>) -> Result<Self, SelectorError> {
        let mut errors = Errors::new();
        let path = Path::new("values");

        let messages = names::qualified_name(key);
        if !messages.is_empty() {
            errors.invalid(&Path::new("key"), key, messages.join("; "));
        }
        if let Some(detail) = operator.arity_error(values.len()) {
            errors.invalid(&path, values.clone(), detail);
        }

        for (index, value) in values.iter().enumerate() {
            let at = path.index(index);
            if operator.compares() && value.parse::<i64>().is_err() {
                errors.invalid(&at, value.as_str(), "for 'Gt', 'Lt' operators, the value must be an integer");
            }
            let messages = names::label_value(value);
            if !messages.is_empty() {
                errors.invalid(&at.key(key), value.as_str(), messages.join("; "));
            }
        }

        if errors.is_empty() {
            values.sort_unstable();
            Ok(Self { key: key.to_owned(), operator, values })
        } else {
            Err(SelectorError(errors.to_string()))
        }
    }

    /// Returns whether labels, which must be sorted by key, match. Does not allocate.
    pub fn matches<K: AsRef<str>, V: AsRef<str>>(&self, labels: &[(K, V)]) -> bool {
        let found = labels.binary_search_by(|(key, _)| key.as_ref().cmp(&self.key));
        self.holds(found.ok().map(|index| labels[index].1.as_ref()))
    }

    /// Returns whether a label value matches. `None` is an absent label.
    #[must_use]
    pub fn holds(&self, value: Option<&str>) -> bool {
        match (self.operator, value) {
            (Operator::Exists, found) => found.is_some(),
            (Operator::DoesNotExist, found) => found.is_none(),
            (Operator::NotIn | Operator::NotEquals, None) => true,
            (_, None) => false,
            (Operator::In | Operator::Equals | Operator::DoubleEquals, Some(value)) => self.lists(value),
            (Operator::NotIn | Operator::NotEquals, Some(value)) => !self.lists(value),
            (Operator::GreaterThan, Some(value)) => self.compare(value, |label, bound| label > bound),
            (Operator::LessThan, Some(value)) => self.compare(value, |label, bound| label < bound),
        }
    }

    fn lists(&self, value: &str) -> bool {
        self.values.binary_search_by(|one| one.as_str().cmp(value)).is_ok()
    }

    fn compare(&self, value: &str, holds: fn(i64, i64) -> bool) -> bool {
        let bound = self.values.first().and_then(|bound| bound.parse().ok());
        value.parse().ok().zip(bound).is_some_and(|(label, bound)| holds(label, bound))
    }
}

impl Operator {
    const fn compares(self) -> bool {
        matches!(self, Self::GreaterThan | Self::LessThan)
    }

    const fn arity_error(self, count: usize) -> Option<&'static str> {
        match self {
            Self::In | Self::NotIn if count == 0 => Some("for 'in', 'notin' operators, values set can't be empty"),
            Self::Equals | Self::DoubleEquals | Self::NotEquals if count != 1 => {
                Some("exact-match compatibility requires one single value")
            }
            Self::Exists | Self::DoesNotExist if count != 0 => {
                Some("values set must be empty for exists and does not exist")
            }
            Self::GreaterThan | Self::LessThan if count != 1 => {
                Some("for 'Gt', 'Lt' operators, exactly one value is required")
            }
            _ => None,
        }
    }
}

impl Labels {
    /// Selects every object.
    #[must_use]
    pub fn everything() -> Self {
        Self::default()
    }

    /// Selects no object.
    #[must_use]
    pub fn nothing() -> Self {
        Self { requirements: Vec::new(), nothing: true }
    }

    /// Parses the string form, as in `?labelSelector=`. The empty string selects everything.
    ///
    /// # Errors
    /// Fails with upstream's message if the selector is invalid.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        parse::labels(text).map(Self::of)
    }

    /// Creates a selector from requirements, all of which must match.
    #[must_use]
    pub fn of(mut requirements: Vec<Requirement>) -> Self {
        requirements.sort_by(|a, b| a.key.cmp(&b.key));
        Self { requirements, nothing: false }
    }

    /// Parses a LabelSelector object. Null selects nothing, and an empty object selects everything.
    ///
    /// # Errors
    /// Fails with upstream's message if the selector is invalid.
    pub fn from_object(selector: &Value) -> Result<Self, SelectorError> {
        let Some(selector) = selector.as_object() else { return Ok(Self::nothing()) };

        let mut requirements = Vec::new();
        for (key, value) in selector.get("matchLabels").and_then(Value::as_object).into_iter().flatten() {
            let value = value.as_str().unwrap_or_default().to_owned();
            requirements.push(Requirement::new(key, Operator::Equals, vec![value])?);
        }

        for expression in selector.get("matchExpressions").and_then(Value::as_array).into_iter().flatten() {
            requirements.push(from_expression(expression)?);
        }

        Ok(Self::of(requirements))
    }

    /// Returns whether labels, which must be sorted by key, match. Does not allocate.
    pub fn matches<K: AsRef<str>, V: AsRef<str>>(&self, labels: &[(K, V)]) -> bool {
        !self.nothing && self.requirements.iter().all(|requirement| requirement.matches(labels))
    }

    /// Returns whether the selector matches every object.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        !self.nothing && self.requirements.is_empty()
    }

    /// Returns whether this is [`Self::nothing`]. Contradictory requirements are not detected.
    #[must_use]
    pub const fn is_nothing(&self) -> bool {
        self.nothing
    }

    /// Returns the requirements, sorted by key.
    #[must_use]
    pub fn requirements(&self) -> &[Requirement] {
        &self.requirements
    }

    /// Returns the labels that every selected object has, by which an index can find them.
    #[must_use]
    pub fn required_labels(&self) -> Vec<(&str, &str)> {
        self.requirements.iter().filter_map(|one| Some((one.key.as_str(), one.single_value()?))).collect()
    }

    /// Returns the single value that the selector requires for a label, if any.
    #[must_use]
    pub fn exact(&self, key: &str) -> Option<&str> {
        self.requirements.iter().find(|requirement| requirement.key == key)?.single_value()
    }
}

/// Parses one entry of `matchExpressions`.
///
/// # Errors
/// Fails with upstream's message if the entry is invalid.
pub fn from_expression(expression: &Value) -> Result<Requirement, SelectorError> {
    let text = |field: &str| expression.get(field).and_then(Value::as_str).unwrap_or_default();
    let operator = match text("operator") {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        other => return Err(SelectorError(format!("{other:?} is not a valid label selector operator"))),
    };

    let values = expression.get("values").and_then(Value::as_array).into_iter().flatten();
    let values = values.map(|value| value.as_str().unwrap_or_default().to_owned()).collect();
    Requirement::new(text("key"), operator, values)
}

/// Validates a LabelSelector embedded in another object.
pub fn validate(selector: &Value, path: &Path<'_>, errors: &mut Errors) {
    let labels = selector.get("matchLabels").and_then(Value::as_object);
    crate::object_meta::check_labels(labels, &path.child("matchLabels"), errors);

    let list = path.child("matchExpressions");
    let expressions = selector.get("matchExpressions").and_then(Value::as_array).into_iter().flatten();
    for (index, expression) in expressions.enumerate() {
        validate_expression(expression, &list.index(index), errors);
    }
}

fn validate_expression(expression: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !validate_operator(expression, path, errors) {
        let operator = expression.get("operator").and_then(Value::as_str).unwrap_or_default();
        errors.invalid(&path.child("operator"), operator, "not a valid selector operator");
    }

    validate_label(expression, path, errors);
}

/// Returns whether the operator of a label or field requirement is known. If it is, also validates the number of
/// values.
pub fn validate_operator(requirement: &Value, path: &Path<'_>, errors: &mut Errors) -> bool {
    let path = path.child("values");
    let empty = requirement.get("values").and_then(Value::as_array).is_none_or(Vec::is_empty);
    match (requirement.get("operator").and_then(Value::as_str).unwrap_or_default(), empty) {
        ("In" | "NotIn", true) => errors.required(&path, "must be specified when `operator` is 'In' or 'NotIn'"),
        ("Exists" | "DoesNotExist", false) => {
            errors.forbidden(&path, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        ("In" | "NotIn" | "Exists" | "DoesNotExist", _) => {}
        _ => return false,
    }

    true
}

/// Validates the key and values of a label requirement.
pub fn validate_label(requirement: &Value, path: &Path<'_>, errors: &mut Errors) {
    let key = requirement.get("key").and_then(Value::as_str).unwrap_or_default();
    for message in names::qualified_name(key) {
        errors.invalid(&path.child("key"), key, message);
    }

    let list = path.child("values");
    let values = requirement.get("values").and_then(Value::as_array).into_iter().flatten();
    for (index, value) in values.enumerate() {
        let value = value.as_str().unwrap_or_default();
        for message in names::label_value(value) {
            errors.invalid(&list.index(index), value, message);
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        let values = self.values.join(",");
        match self.operator {
            Operator::In => write!(f, "{key} in ({values})"),
            Operator::NotIn => write!(f, "{key} notin ({values})"),
            Operator::Equals => write!(f, "{key}={values}"),
            Operator::DoubleEquals => write!(f, "{key}=={values}"),
            Operator::NotEquals => write!(f, "{key}!={values}"),
            Operator::Exists => f.write_str(key),
            Operator::DoesNotExist => write!(f, "!{key}"),
            Operator::GreaterThan => write!(f, "{key}>{values}"),
            Operator::LessThan => write!(f, "{key}<{values}"),
        }
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.requirements.iter().map(ToString::to_string).collect();
        f.write_str(&parts.join(","))
    }
}

#[cfg(test)]
mod tests;
