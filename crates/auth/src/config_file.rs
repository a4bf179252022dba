//! Reads the YAML files that configure authentication, authorization and auditing.
//!
//! Unknown fields are errors, because a misspelled restriction would otherwise not apply. Otherwise the reader accepts
//! what people write: an empty value is an absent one, `"true"` is a Boolean, and a number can be a string.

use std::cell::RefCell;
use std::fmt::Display;

use api_cel::{Extension, Rule, Type};
use api_json::Value;

/// Maximum number of errors reported for one file.
const MAX_ERRORS: usize = 10;

/// A mapping in a file. Its methods record errors and return defaults, so that one pass reports all errors.
pub(crate) struct Section<'a> {
    value: &'a Value,
    path: String,
    errors: &'a RefCell<Vec<String>>,
}

/// Parses a file and passes its top level to `read`. Returns all errors as one message.
pub(crate) fn parse<T>(bytes: &[u8], read: impl FnOnce(&Section<'_>) -> T) -> Result<T, String> {
    let (value, duplicates) = api::yaml::parse(bytes, None)?;
    if !value.is_object() {
        return Err(if value.is_null() { "the file is empty" } else { "expected a YAML mapping" }.to_owned());
    }

    let errors = RefCell::new(duplicates);
    let result = read(&Section { value: &value, path: String::new(), errors: &errors });

    let errors = errors.into_inner();
    if errors.is_empty() { Ok(result) } else { Err(errors[..errors.len().min(MAX_ERRORS)].join("; ")) }
}

impl<'a> Section<'a> {
    /// Records an error about a field, or about this section if `name` is empty.
    pub(crate) fn error(&self, name: &str, why: impl Display) {
        let mut errors = self.errors.borrow_mut();
        if errors.len() < MAX_ERRORS {
            errors.push(format!("{}: {why}", self.path_of(name)));
        }
    }

    fn path_of(&self, name: &str) -> String {
        let dot = if self.path.is_empty() || name.is_empty() { "" } else { "." };
        format!("{}{dot}{name}", self.path)
    }

    /// Checks `kind`, and that `apiVersion` is a version of `group`.
    pub(crate) fn expect_kind(&self, group: &str, kind: &str) {
        let version = self.text("apiVersion");
        if !["v1", "v1beta1", "v1alpha1"].iter().any(|known| version == format!("{group}/{known}")) {
            self.error("apiVersion", format_args!("must be {group}/v1"));
        }
        if self.text("kind") != kind {
            self.error("kind", format_args!("must be {kind}"));
        }
    }

    /// Rejects all fields except `names`.
    pub(crate) fn allow_only(&self, names: &[&str]) {
        let fields = self.value.as_object().into_iter().flatten();
        for (name, _) in fields.filter(|(name, _)| !names.contains(&name.as_str())) {
            self.error(name.as_str(), format_args!("unknown field (expected {})", names.join(", ")));
        }
    }

    fn get(&self, name: &str) -> Option<&'a Value> {
        self.value.get(name).filter(|value| !value.is_null())
    }

    /// Returns whether the field has a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns whether the field is written, even if it is empty.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.value.get(name).is_some()
    }

    fn section(&self, path: String, value: &'a Value) -> Self {
        let section = Self { value, path, errors: self.errors };
        if !value.is_object() && !value.is_null() {
            section.error("", "must be a mapping");
        }
        section
    }

    /// Returns a nested mapping, which is empty if the field is absent.
    pub(crate) fn child(&self, name: &str) -> Self {
        self.section(self.path_of(name), self.get(name).unwrap_or(&Value::Null))
    }

    fn list(&self, name: &str) -> &'a [Value] {
        let Some(value) = self.get(name) else { return &[] };
        value.as_array().map(Vec::as_slice).unwrap_or_else(|| {
            self.error(name, "must be a list");
            &[]
        })
    }

    /// Returns the mappings in a list.
    pub(crate) fn children(&self, name: &str) -> Vec<Self> {
        let items = self.list(name).iter().enumerate().filter(|(_, item)| !item.is_null());
        items.map(|(index, item)| self.section(format!("{}[{index}]", self.path_of(name)), item)).collect()
    }

    /// Returns a scalar as text. For a list, a mapping or a decimal number, records an error and returns an empty
    /// string.
    fn scalar(&self, name: &str, value: &Value) -> String {
        match value {
            Value::Null => String::new(),
            Value::String(text) => text.to_string(),
            Value::Bool(_) => value.to_string(),
            Value::Number(number) if !number.is_f64() => value.to_string(),
            // Parsing has lost the spelling: `1.10` is now `1.1`.
            Value::Number(_) => {
                self.error(name, "must be a string: put it in quotes");
                String::new()
            }
            Value::Array(_) | Value::Object(_) => {
                self.error(name, "must be a string");
                String::new()
            }
        }
    }

    /// Returns a string, which is empty if the field is absent.
    pub(crate) fn text(&self, name: &str) -> String {
        self.get(name).map(|value| self.scalar(name, value)).unwrap_or_default()
    }

    /// Returns a string that must not be empty.
    pub(crate) fn required(&self, name: &str) -> String {
        let text = self.text(name);
        if text.is_empty() {
            self.error(name, "required");
        }
        text
    }

    /// Returns a list of strings.
    pub(crate) fn texts(&self, name: &str) -> Vec<String> {
        self.list(name).iter().map(|item| self.scalar(name, item)).collect()
    }

    /// Returns a Boolean, or `None` if the field is absent.
    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        match self.text(name).to_ascii_lowercase().as_str() {
            "" => None,
            "true" => Some(true),
            "false" => Some(false),
            other => {
                self.error(name, format_args!("{other:?} must be true or false"));
                None
            }
        }
    }

    /// Looks up `text`, which is a value of the field `name`, among `choices`.
    pub(crate) fn choose<T: Copy>(&self, name: &str, text: &str, choices: &[(&str, T)]) -> Option<T> {
        let chosen = choices.iter().find(|(choice, _)| *choice == text).map(|(_, value)| *value);
        if chosen.is_none() {
            let names: Vec<&str> = choices.iter().map(|(choice, _)| *choice).collect();
            self.error(name, format_args!("{text:?} must be one of {}", names.join(", ")));
        }
        chosen
    }

    /// Compiles a CEL expression over one map variable. Returns `None` if the field is absent or invalid.
    pub(crate) fn expression(&self, name: &str, variable: &str, is_condition: bool) -> Option<Expression> {
        let source = Some(self.text(name)).filter(|source| !source.trim().is_empty())?;
        let compile = || {
            let rule = Rule::read(&source)?;
            let ty = rule.check(&source, &[(variable, Type::map(Type::Text, Type::Any))], Extension::None)?.ty;
            if is_condition && !matches!(ty, Type::Bool | Type::Any) {
                return Err(format!("must evaluate to bool, not {ty}"));
            }
            Ok(rule)
        };

        let rule = compile().map_err(|why: String| self.error(name, why)).ok()?;
        Some(Expression { rule, source })
    }
}

/// A compiled CEL expression and its text.
#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) rule: Rule,
    pub(crate) source: String,
}

impl Expression {
    /// Evaluates the expression with its one variable.
    pub(crate) fn evaluate(
        &self,
        variable: (&str, &api_cel::Datum),
        steps: &api_cel::Steps,
    ) -> Result<api_cel::Datum, String> {
        self.rule.evaluate(&[variable], steps).map_err(|why| format!("expression '{}' failed: {why}", self.source))
    }

    /// Evaluates a condition.
    pub(crate) fn holds(&self, variable: (&str, &api_cel::Datum), steps: &api_cel::Steps) -> Result<bool, String> {
        let result = self.evaluate(variable, steps)?.as_bool();
        result.ok_or_else(|| format!("expression '{}' must return a bool", self.source))
    }
}

/// Returns the CEL budget for all expressions that evaluate one token or request.
pub(crate) fn budget() -> api_cel::Steps {
    api_cel::Steps::new(1_000_000)
}
