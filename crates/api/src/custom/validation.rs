//! Parsing and evaluation of the entries of `x-kubernetes-validations`.

use std::ops::ControlFlow;

use api_cel::{COST_EXCEEDED, Datum, FieldUsage, Rule, Steps};
use api_json::Value;

use crate::field::{Errors, Kind, Path};
use crate::kinds::read::{is_true, text};

pub(super) mod text;

pub(super) const OVER_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// One rule.
#[derive(Debug)]
pub(super) struct Validation {
    rule: Rule,
    text: String,
    message: String,
    /// With its source.
    message_expression: Option<(Rule, String)>,
    reason: Kind,
    /// `fieldPath`: where to report the error, relative to the value.
    field: Option<String>,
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
    let parse = |entry: &Value| Validation {
        rule: Rule::stored(text(entry, "/rule")),
        text: text(entry, "/rule").trim().to_owned(),
        message: text(entry, "/message").trim().to_owned(),
        message_expression: entry
            .get("messageExpression")
            .and_then(Value::as_str)
            .and_then(|text| Some((Rule::read(text).ok()?, text.to_owned()))),
        reason: match text(entry, "/reason") {
            "FieldValueForbidden" => Kind::Forbidden,
            "FieldValueRequired" => Kind::Required,
            "FieldValueDuplicate" => Kind::Duplicate,
            _ => Kind::Invalid,
        },
        field: field_path(text(entry, "/fieldPath"), schema),
        optional_old_self: is_true(entry, "/optionalOldSelf"),
    };

    let all: Vec<_> = all.map(parse).collect();
    let usage = FieldUsage::of(all.iter().flat_map(Validation::texts), &["self", "oldSelf"]);
    (!all.is_empty()).then_some(Validations { all, usage })
}

/// Converts a `fieldPath` such as `.a['b']` to the notation of errors. Returns `None` unless it names a field of the schema.
fn field_path(mut rest: &str, mut schema: &Value) -> Option<String> {
    let mut path = String::new();
    while !rest.is_empty() {
        let name;
        (name, rest) = match rest.strip_prefix("['") {
            Some(quoted) => quoted.split_once("']")?,
            None => {
                rest.strip_prefix('.').map(|plain| plain.split_at(plain.find(['.', '[']).unwrap_or(plain.len())))?
            }
        };

        let name = name.replace(r"\'", "'").replace(r"\\", r"\");
        if let Some(property) = schema["properties"].get(&name) {
            path.extend([if path.is_empty() { "" } else { "." }, &name]);
            schema = property;
        } else {
            path.extend(["[", &name, "]"]);
            schema = schema.get("additionalProperties")?;
        }
    }

    (!path.is_empty()).then_some(path)
}

/// A value that rules are evaluated for.
pub(super) struct Subject<'a> {
    pub(super) value: &'a Value,
    pub(super) this: Datum,
    pub(super) old: Option<Datum>,
    /// The `type` of its schema.
    pub(super) type_name: &'a str,
    /// `None` for the whole object.
    pub(super) path: Option<&'a Path<'a>>,
}

impl Validation {
    fn texts(&self) -> impl Iterator<Item = &Rule> {
        [&self.rule].into_iter().chain(self.message_expression.iter().map(|(rule, _)| rule))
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

    /// Evaluates the rule. Breaks if it reaches a cost limit, after which no other rule runs.
    pub(super) fn evaluate(&self, subject: &Subject<'_>, steps: &Steps, errors: &mut Errors) -> ControlFlow<()> {
        let old = subject.old.as_ref();
        let old = if self.is_optional() { Datum::optional(old) } else { old.cloned().unwrap_or(Datum::NULL) };
        let variables = [("self", &subject.this), ("oldSelf", &old)];

        let path = subject.path.copied().unwrap_or(Path::new("<nil>"));
        let mut fail = |detail: String| errors.invalid(&path, subject.type_name, detail);
        let stop = "no further validation rules will be run due to call cost exceeds limit";
        let name = self.name();

        match self.rule.evaluate(&variables, steps) {
            _ if steps.is_exhausted() => {
                fail(OVER_BUDGET.to_owned());
                return ControlFlow::Break(());
            }
            Ok(result) if result.as_bool() == Some(true) => {}
            Err(why) if why == COST_EXCEEDED => {
                fail(format!("'{why}': {stop} for rule: {name}"));
                return ControlFlow::Break(());
            }
            Err(why) if why.starts_with("no such overload") => fail(format!(
                "'{why}': call arguments did not match a supported operator, function or macro signature for rule: {name}"
            )),
            Err(why) => fail(format!("{why} evaluating rule: {name}")),
            // The rule does not hold. If its message expression fails, other than on cost, the plain message is used.
            Ok(_) => {
                match self.message_expression.as_ref().map(|(rule, source)| (rule.evaluate(&variables, steps), source))
                {
                    Some((Err(why), source)) if why == COST_EXCEEDED => {
                        fail(format!("{stop} for messageExpression: {source:?}"));
                        return ControlFlow::Break(());
                    }
                    Some((Ok(message), _)) => self.report(subject, message.as_message(), errors),
                    _ => self.report(subject, None, errors),
                }
            }
        }

        ControlFlow::Continue(())
    }

    /// What errors call the rule.
    fn name(&self) -> &str {
        if self.message.is_empty() { &self.text } else { &self.message }
    }

    /// Reports that the rule does not hold. `composed` is the result of its message expression.
    fn report(&self, subject: &Subject<'_>, composed: Option<&str>, errors: &mut Errors) {
        let detail = match composed {
            _ if self.reason == Kind::Duplicate => String::new(),
            Some(composed) => composed.to_owned(),
            None if self.message.is_empty() => format!("failed rule: {}", self.text),
            None => self.message.clone(),
        };

        let path = match (subject.path, &self.field) {
            (Some(path), Some(field)) => path.child(field),
            (Some(path), None) => *path,
            (None, field) => Path::new(field.as_deref().unwrap_or("<nil>")),
        };

        let is_shown = !subject.value.is_object() && !subject.value.is_array() && !errors.is_full();
        errors.push(self.reason, &path, is_shown.then(|| subject.value.clone()), detail);
    }
}
