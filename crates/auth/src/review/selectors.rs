//! The field and label selectors of an access review. See `FieldSelectorAttributes` and `LabelSelectorAttributes` in
//! <https://kubernetes.io/docs/reference/kubernetes-api/authorization-resources/subject-access-review-v1/>.
//!
//! Requirements that cannot be parsed are dropped and reported in the status. This is safe: fewer requirements select
//! more objects, so the check can only become stricter.

use api::field::{Errors, Path};
use api::kinds::read::{items, text};
use api::selector::Operator;
use api::selector::{self, FieldRequirement, Fields, Labels};
use api_json::{Value, json};

/// The selector fields of `resourceAttributes`.
const FIELD: &str = "fieldSelector";
const LABEL: &str = "labelSelector";

/// The selectors in query syntax, as authorizers expect them. Empty if absent.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selectors {
    pub(super) fields: String,
    pub(super) labels: String,
    /// Messages for the client about what was dropped.
    pub(super) ignored: Vec<String>,
}

impl Selectors {
    /// Parses the selectors of `resourceAttributes`.
    pub(super) fn of(attributes: &Value) -> Self {
        let mut selectors = Self::default();
        if let Some(selector) = attributes.get(FIELD) {
            let (is_complete, parsed) = match items(selector, "/requirements") {
                [] => parse_raw(Fields::parse(text(selector, "/rawSelector"))),
                requirements => parse_requirements(requirements, field, |parsed| Fields(parsed).to_string()),
            };
            selectors.fields = selectors.note_ignored(FIELD, is_complete, parsed);
        }

        if let Some(selector) = attributes.get(LABEL) {
            let (is_complete, parsed) = match items(selector, "/requirements") {
                [] => parse_raw(Labels::parse(text(selector, "/rawSelector"))),
                requirements => parse_requirements(
                    requirements,
                    |expression| api::selector::from_expression(expression).ok(),
                    |parsed| Labels::of(parsed).to_string(),
                ),
            };
            selectors.labels = selectors.note_ignored(LABEL, is_complete, parsed);
        }

        selectors
    }

    /// Records whether part of a selector was dropped, and returns the rest.
    fn note_ignored(&mut self, name: &str, is_complete: bool, rest: String) -> String {
        if !is_complete {
            let part = if rest.is_empty() { "" } else { "partially " };
            self.ignored.push(format!("spec.resourceAttributes.{name} {part}ignored due to parse error"));
        }
        rest
    }
}

/// Adds a request's selectors to `resourceAttributes`. Leaving out a requirement only widens the request.
pub(super) fn describe(request: &crate::Attributes<'_>, attributes: &mut Value) {
    let requirement =
        |key: &str, operator: &str, values: &[String]| json!({ "key": key, "operator": operator, "values": values });

    let fields = Fields::parse(request.field_selector).map(|fields| fields.0).unwrap_or_default();
    let fields = fields.iter().map(|term| {
        requirement(&term.field, if term.equal { "In" } else { "NotIn" }, std::slice::from_ref(&term.value))
    });

    let labels = Labels::parse(request.label_selector).unwrap_or_else(|_| Labels::everything());
    let labels = labels.requirements().iter().filter_map(|term| {
        let operator = match term.operator {
            Operator::Equals | Operator::DoubleEquals | Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(requirement(&term.key, operator, &term.values))
    });

    for (name, requirements) in [(FIELD, fields.collect::<Vec<_>>()), (LABEL, labels.collect())] {
        if !requirements.is_empty() {
            attributes[name] = json!({ "requirements": requirements });
        }
    }
}

/// Returns whether `rawSelector` was parsed, and its canonical form.
fn parse_raw<T: ToString, E>(read: Result<T, E>) -> (bool, String) {
    read.map_or_else(|_| (false, String::new()), |parsed| (true, parsed.to_string()))
}

/// Returns whether all requirements were parsed, and the selector made of those that were.
fn parse_requirements<T>(
    all: &[Value],
    read: impl Fn(&Value) -> Option<T>,
    write: impl FnOnce(Vec<T>) -> String,
) -> (bool, String) {
    let parsed: Vec<T> = all.iter().filter_map(read).collect();
    (parsed.len() == all.len(), write(parsed))
}

/// Field selectors support only a single value.
fn field(requirement: &Value) -> Option<FieldRequirement> {
    let equal = match text(requirement, "/operator") {
        "In" => true,
        "NotIn" => false,
        _ => return None,
    };
    let [value] = items(requirement, "/values") else { return None };
    let value = value.as_str().unwrap_or_default().to_owned();
    Some(FieldRequirement { field: text(requirement, "/key").to_owned(), equal, value })
}

/// Validates the selectors, with upstream's field errors. Unknown operators are accepted, so that newer clients work
/// with older servers.
pub(super) fn validate(attributes: &Value, path: &Path<'_>, errors: &mut Errors) {
    validate_one(attributes, (FIELD, path), errors, |requirement, path, errors| {
        if text(requirement, "/key").is_empty() {
            errors.required(&path.child("key"), "must be specified");
        }
        selector::validate_operator(requirement, path, errors);
    });
    validate_one(attributes, (LABEL, path), errors, |requirement, path, errors| {
        selector::validate_operator(requirement, path, errors);
        selector::validate_label(requirement, path, errors);
    });
}

fn validate_one(
    attributes: &Value,
    (name, parent): (&str, &Path<'_>),
    errors: &mut Errors,
    check: fn(&Value, &Path<'_>, &mut Errors),
) {
    let Some(selector) = attributes.get(name).filter(|selector| selector.is_object()) else { return };

    let path = parent.child(name);
    let list = path.child("requirements");
    let raw = text(selector, "/rawSelector");
    let requirements = items(selector, "/requirements");

    match (raw.is_empty(), requirements.is_empty()) {
        (false, false) => {
            errors.invalid(&path.child("rawSelector"), raw, "may not specified at the same time as requirements");
        }
        (true, true) => {
            errors.required(&list, format!("when {path} is specified, requirements or rawSelector is required"));
        }
        _ => {}
    }

    requirements.iter().enumerate().for_each(|(index, requirement)| check(requirement, &list.index(index), errors));
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn one(key: &str, operator: &str, values: &[&str]) -> Value {
        json!({ "key": key, "operator": operator, "values": values })
    }

    /// `expect` holds the field selector, the label selector and the ignored messages.
    fn check(field: Value, label: Value, expect: (&str, &str, &[&str])) {
        let attributes = json!({ "fieldSelector": field, "labelSelector": label });
        let read = Selectors::of(&attributes);
        assert_eq!((&*read.fields, &*read.labels), (expect.0, expect.1), "{attributes}");
        let expected_ignored =
            expect.2.iter().map(|fragment| format!("spec.resourceAttributes.{fragment} due to parse error"));
        assert_eq!(read.ignored, expected_ignored.collect::<Vec<_>>(), "{attributes}");
    }

    #[test]
    fn keeps_parsed_requirements_and_reports_the_rest() {
        assert_eq!(Selectors::of(&json!({})), Selectors::default());
        let raw = |text: &str| json!({ "rawSelector": text });
        check(raw("spec.nodeName==a"), raw("b in (c)"), ("spec.nodeName=a", "b in (c)", &[]));
        check(raw("key in value"), raw("&"), ("", "", &["fieldSelector ignored", "labelSelector ignored"]));
        let all = |requirements: &[Value]| json!({ "requirements": requirements });
        check(
            all(&[one("a", "In", &["1,2"]), one("b", "NotIn", &["x"]), one("c", "Exists", &[])]),
            all(&[one("a", "Near", &[])]),
            ("a=1\\,2,b!=x", "", &["fieldSelector partially ignored", "labelSelector ignored"]),
        );
        check(
            all(&[one("a", "In", &["1", "2"])]),
            all(&[one("b", "DoesNotExist", &[]), one("a", "In", &["1", "2"])]),
            ("", "a in (1,2),!b", &["fieldSelector ignored"]),
        );
    }

    fn check_invalid(attributes: Value, expect: &[&str]) {
        let mut errors = Errors::new();
        validate(&attributes, &Path::new("spec").child("resourceAttributes"), &mut errors);
        let found: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
        let expect: Vec<String> = expect.iter().map(|fragment| format!("spec.resourceAttributes.{fragment}")).collect();
        assert_eq!(found, expect, "{attributes}");
    }

    #[test]
    fn validates_raw_selector_or_requirements() {
        check_invalid(json!({ "fieldSelector": { "rawSelector": "&" }, "labelSelector": { "rawSelector": "&" } }), &[]);
        check_invalid(
            json!({ "fieldSelector": {}, "labelSelector": {} }),
            &[
                "fieldSelector.requirements: Required value: when spec.resourceAttributes.fieldSelector is specified, requirements or rawSelector is required",
                "labelSelector.requirements: Required value: when spec.resourceAttributes.labelSelector is specified, requirements or rawSelector is required",
            ],
        );
        check_invalid(
            json!({ "fieldSelector": { "rawSelector": "foo", "requirements": [{}, { "key": "k", "operator": "In" }] } }),
            &[
                r#"fieldSelector.rawSelector: Invalid value: "foo": may not specified at the same time as requirements"#,
                "fieldSelector.requirements[0].key: Required value: must be specified",
                "fieldSelector.requirements[1].values: Required value: must be specified when `operator` is 'In' or 'NotIn'",
            ],
        );
        check_invalid(
            json!({ "labelSelector": { "requirements": [one("k", "Exists", &["v"]), one("k", "Newer", &["-"])] } }),
            &[
                "labelSelector.requirements[0].values: Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
                "labelSelector.requirements[1].values[0]: Invalid value: \"-\": a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')",
            ],
        );
    }
}
