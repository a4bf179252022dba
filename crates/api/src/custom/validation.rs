//! Parsing and evaluation of the entries of `x-kubernetes-validations`.

use api_cel::{Datum, FieldUsage, Rule, Steps};
use serde_json::Value;

use crate::field::{Errors, Kind, Path};
use crate::kinds::read::{is_true, text};

pub(super) mod text;

/// One rule.
#[derive(Debug)]
pub(super) struct Validation {
    rule: Rule,
    text: String,
    message: String,
    message_expression: Option<Rule>,
    reason: Kind,
    /// `fieldPath`: where to report the error, relative to the value.
    field: String,
    /// `optionalOldSelf`: evaluate a transition rule even if there is no old value.
    optional_old_self: bool,
}

/// The rules of a schema and the fields that they read from `self` and `oldSelf`.
#[derive(Debug)]
pub(super) struct Validations {
    pub(super) all: Vec<Validation>,
    pub(super) usage: FieldUsage,
}

/// Parses the rules of a schema. Returns `None` if it has none.
pub(super) fn read(schema: &Value) -> Option<Validations> {
    let all = schema.get("x-kubernetes-validations").and_then(Value::as_array).into_iter().flatten();
    let one = |one: &Value| Validation {
        rule: Rule::stored(text(one, "/rule")),
        text: text(one, "/rule").trim().to_owned(),
        message: text(one, "/message").to_owned(),
        message_expression: one.get("messageExpression").and_then(Value::as_str).and_then(|text| Rule::read(text).ok()),
        reason: match text(one, "/reason") {
            "FieldValueForbidden" => Kind::Forbidden,
            "FieldValueRequired" => Kind::Required,
            "FieldValueDuplicate" => Kind::Duplicate,
            _ => Kind::Invalid,
        },
        field: text(one, "/fieldPath").to_owned(),
        optional_old_self: is_true(one, "/optionalOldSelf"),
    };
    let all: Vec<_> = all.map(one).collect();
    let seen = FieldUsage::of(all.iter().flat_map(Validation::texts), &["self", "oldSelf"]);
    (!all.is_empty()).then_some(Validations { all, usage: seen })
}

impl Validation {
    fn texts(&self) -> impl Iterator<Item = &Rule> {
        [&self.rule].into_iter().chain(&self.message_expression)
    }

    /// Returns whether this is a transition rule, one that references `oldSelf`.
    pub(super) fn is_transition(&self) -> bool {
        self.rule.names("oldSelf")
    }

    /// Returns whether `oldSelf` is passed as a CEL optional.
    pub(super) fn is_optional(&self) -> bool {
        self.optional_old_self && self.is_transition()
    }

    /// Whether the rule or its message expression needs the old value.
    pub(super) fn uses_old(&self) -> bool {
        self.texts().any(|rule| rule.names("oldSelf"))
    }

    /// Evaluates the rule for a value and its old version. `is` names the type of the value in errors.
    pub(super) fn evaluate(
        &self,
        (this, old): (&Datum, Option<&Datum>),
        steps: &Steps,
        is: &str,
        at: Option<&Path<'_>>,
        errors: &mut Errors,
    ) {
        let old = if self.is_optional() { Datum::optional(old) } else { old.cloned().unwrap_or(Datum::NULL) };
        let variables = [("self", this), ("oldSelf", &old)];
        let result = self.rule.evaluate(&variables, steps);
        // The caller reports an exhausted budget once.
        if result == Ok(Datum::bool(true)) || steps.is_exhausted() || errors.is_full() {
            return;
        }
        let detail = match result {
            Ok(_) => {
                let composed =
                    self.message_expression.as_ref().and_then(|message| message.evaluate(&variables, steps).ok());
                composed.as_ref().and_then(Datum::as_message).map_or_else(|| self.failure_message(), str::to_owned)
            }
            Err(why) => format!("{why} evaluating rule: {}", self.failure_message()),
        };
        let field = format!("{}{}", at.map_or_else(String::new, ToString::to_string), self.field);
        let field = if field.is_empty() { "<nil>" } else { field.trim_start_matches('.') };
        errors.push(self.reason, &Path::new(field), Some(is.into()), detail);
    }

    fn failure_message(&self) -> String {
        match self.message.as_str() {
            "" => format!("failed rule: {}", self.text),
            message => message.to_owned(),
        }
    }
}
