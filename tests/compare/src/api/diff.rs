//! Finds the differences between two responses, and names the cause of each so that they can be grouped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use crate::api::normalize;
use crate::difference::ABSENT;
use crate::json::{self, items, text};
use crate::server::Response;

/// The kind of a difference, most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Only the reference accepts the request.
    MeshRejects,
    /// Only Mesh accepts the request.
    MeshAccepts,
    /// The resulting objects differ.
    Object,
    /// A webhook receives different requests.
    Review,
    /// The status codes differ, although both servers accept or both reject the request.
    Status,
    /// The warnings differ.
    Warnings,
    /// The resulting objects differ in `metadata.managedFields`.
    Ownership,
    /// One server omits a field where the other has its zero value, such as `""`, `0`, `{}` or null.
    ZeroValue,
    /// Both servers reject the object, but name different fields or error types.
    Causes,
    /// Only the text of an error differs.
    Wording,
}

/// One difference between two responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch {
    pub(crate) class: Class,
    /// A description without the request's own values, which related differences share.
    pub(crate) cause: String,
    /// What the reference and Mesh returned.
    pub(crate) found: [String; 2],
}

/// Compares two responses. `ignored` lists the paths in the object that controllers have written.
pub(crate) fn responses(pair: &[Response; 2], ignored: &[String]) -> Vec<Mismatch> {
    let [reference, mesh] = pair;
    let summaries = || pair.each_ref().map(|one| format!("{} {}", one.code, text(&one.body["message"])));
    let single = |class, cause: String| vec![Mismatch { class, cause, found: summaries() }];
    let mut found = match (reference.is_success(), mesh.is_success()) {
        (true, false) => return single(Class::MeshRejects, rejection(mesh)),
        (false, true) => return single(Class::MeshAccepts, rejection(reference)),
        _ if reference.code != mesh.code => {
            single(Class::Status, format!("{} instead of {} {}", mesh.code, reference.code, rejection(reference)))
        }
        (true, true) => objects(Class::Object, [reference.body.clone(), mesh.body.clone()], ignored),
        (false, false) => errors(pair),
    };
    let warnings = pair.each_ref().map(|one| one.warnings.iter().map(|text| (text.clone(), text.clone())).collect());
    found.extend(one_sided(Class::Warnings, &warnings));
    if reference.reviews.len() == mesh.reviews.len() {
        let reviews = reference.reviews.iter().zip(&mesh.reviews);
        found.extend(reviews.flat_map(|(left, right)| objects(Class::Review, [left.clone(), right.clone()], ignored)));
    } else {
        let counts = pair.each_ref().map(|one| one.reviews.len().to_string());
        found.push(Mismatch { class: Class::Review, cause: "number of reviews".to_owned(), found: counts });
    }
    found
}

/// Returns the paths at which two objects differ after normalization.
pub(crate) fn changed_paths(pair: [Value; 2]) -> Vec<String> {
    leaves(pair).into_iter().map(|(path, _)| path).collect()
}

fn objects(class: Class, pair: [Value; 2], ignored: &[String]) -> Vec<Mismatch> {
    let kept = leaves(pair).into_iter().filter(|(path, _)| !ignored.iter().any(|prefix| path.starts_with(prefix)));
    let difference = |(path, found): (String, [String; 2])| {
        let is_zero = |value: &String| [ABSENT, "null", "false", "0", "\"\"", "[]", "{}"].contains(&value.as_str());
        let class = if path.contains(".managedFields") {
            Class::Ownership
        } else if found.iter().all(is_zero) {
            Class::ZeroValue
        } else {
            class
        };
        Mismatch { class, cause: generalize(&path), found }
    };
    kept.map(difference).collect()
}

fn leaves(mut pair: [Value; 2]) -> Vec<(String, [String; 2])> {
    pair.iter_mut().for_each(normalize::object);
    json::differences(pair.each_ref())
}

/// Compares two errors that have the same status code.
fn errors(pair: &[Response; 2]) -> Vec<Mismatch> {
    let causes = pair.each_ref().map(causes);
    let mut found = one_sided(Class::Causes, &causes);
    let wording =
        |cause, found: [String; 2]| (found[0] != found[1]).then_some(Mismatch { class: Class::Wording, cause, found });
    if causes.iter().all(BTreeMap::is_empty) {
        let messages = pair.each_ref().map(|one| normalize::string(text(&one.body["message"])));
        found.extend(wording(rejection(&pair[0]), messages));
    }
    for (key, left) in &causes[0] {
        found.extend(causes[1].get(key).and_then(|right| wording(generalize(key), [left.clone(), right.clone()])));
    }
    found
}

/// Returns the messages of an error's causes, by field and error type.
fn causes(response: &Response) -> BTreeMap<String, String> {
    let mut all = BTreeMap::<String, BTreeSet<String>>::new();
    for cause in items(&response.body["details"]["causes"]) {
        let key = format!("{} {}", text(&cause["field"]), text(&cause["reason"]));
        all.entry(key).or_default().insert(normalize::string(text(&cause["message"])));
    }
    all.into_iter().map(|(key, messages)| (key, Vec::from_iter(messages).join("; "))).collect()
}

/// Reports the keys that only one side has.
fn one_sided(class: Class, pair: &[BTreeMap<String, String>; 2]) -> Vec<Mismatch> {
    let only = |side: usize, label: &'static str| {
        pair[side].keys().filter(move |key| !pair[1 - side].contains_key(*key)).map(move |key| Mismatch {
            class,
            cause: format!("{label}: {}", generalize(key)),
            found: pair.each_ref().map(|all| all.get(key).map_or(ABSENT, String::as_str).to_owned()),
        })
    };
    only(0, "missing").chain(only(1, "extra")).collect()
}

/// Describes why a request was rejected.
fn rejection(response: &Response) -> String {
    let first = causes(response).into_keys().next();
    generalize(first.as_deref().unwrap_or(text(&response.body["message"]))).chars().take(160).collect()
}

/// Removes names, values, indexes and the path to a pod template.
fn generalize(text: &str) -> String {
    static SPECIFIC: LazyLock<Regex> = LazyLock::new(|| {
        let pattern =
            r#"\\"[^"]*\\"| "[^"]*"|\[[^\]]*\]|\{[^}]*\}|\b[0-9]+\b|(spec\.jobTemplate\.)?(spec\.)?template\."#;
        Regex::new(pattern).expect("a valid expression")
    });
    SPECIFIC.replace_all(text, "").into_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn response(code: u16, body: Value) -> Response {
        Response { code, body, ..Response::default() }
    }

    fn invalid(field: &str, message: &str) -> Response {
        response(422, json!({"details": {"causes": [{"field": field, "reason": "Invalid", "message": message}]}}))
    }

    #[test]
    fn classifies_differences() {
        let ok = || response(201, json!({"a": [{"b": 1}]}));
        let cases = [
            ([ok(), ok()], vec![]),
            ([ok(), invalid("spec.template.spec.a[3]", "x")], vec![(Class::MeshRejects, "spec.a Invalid")]),
            ([invalid("spec.a[0]", "x"), ok()], vec![(Class::MeshAccepts, "spec.a Invalid")]),
            ([ok(), response(201, json!({"a": [{}]}))], vec![(Class::Object, ".a.b")]),
            ([invalid("a", "x"), response(400, json!({}))], vec![(Class::Status, "400 instead of 422 a Invalid")]),
            ([ok(), response(201, json!({"a": [{"b": 1, "c": ""}]}))], vec![(Class::ZeroValue, ".a.c")]),
            ([invalid("a", "x"), invalid("a", "y")], vec![(Class::Wording, "a Invalid")]),
            (
                [invalid("a", "x"), invalid("b", "x")],
                vec![(Class::Causes, "missing: a Invalid"), (Class::Causes, "extra: b Invalid")],
            ),
            ([ok(), Response { warnings: vec!["w".to_owned()], ..ok() }], vec![(Class::Warnings, "extra: w")]),
            ([ok(), Response { reviews: vec![json!({})], ..ok() }], vec![(Class::Review, "number of reviews")]),
        ];
        for (pair, expected) in cases {
            let found = responses(&pair, &[]);
            assert_eq!(found.iter().map(|one| (one.class, one.cause.as_str())).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn ignores_only_the_paths_that_controllers_wrote() {
        let ignored = changed_paths([json!({"status": {}}), json!({"status": {"replicas": 1}})]);
        let pair = [json!({"spec": 1, "status": {}}), json!({"spec": 2, "status": {"replicas": 2}})];
        let found = responses(&pair.map(|body| response(200, body)), &ignored);
        assert_eq!(found, [Mismatch { class: Class::Object, cause: ".spec".into(), found: ["1".into(), "2".into()] }]);
    }
}
