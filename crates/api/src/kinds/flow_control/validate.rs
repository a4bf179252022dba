//! Validation of FlowSchemas and priority levels, with upstream's field paths and messages.

use api_json::Value;

use super::super::read::{is_true, items, text};
use super::super::workload::{STATUS, count};
use super::defaults::EXEMPT;
use crate::field::{Errors, Path};
use crate::{meta, names};

const SPEC: Path<'static> = Path::new("spec");

const PRECEDENCE_MAX: i64 = 10_000;

const QUEUES_MAX: i64 = 10_000_000;

/// The number of hash bits available for shuffle sharding.
const HASH_BITS: f64 = 60.0;

const VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

/// Validates the URLs in a FlowSchema's rules.
pub(super) fn urls(schema: &Value, errors: &mut Errors) {
    let problem = |url: &str| match url {
        "*" => None,
        "" => Some("must not be empty"),
        _ if !url.starts_with('/') => Some("must start with slash"),
        _ if url.contains(' ') => Some("must not contain white-space"),
        _ if url.contains("//") => Some("must not contain double slash"),
        _ if url.strip_suffix("/*").unwrap_or(url).contains('*') => Some("wildcard can only do suffix matching"),
        _ => None,
    };

    for (rule_index, rule) in items(schema, "/spec/rules").iter().enumerate() {
        for (index, one) in items(rule, "/nonResourceRules").iter().enumerate() {
            for (url_index, url) in items(one, "/nonResourceURLs").iter().enumerate() {
                if let Some(why) = url.as_str().and_then(problem) {
                    let at = format!("rules[{rule_index}].nonResourceRules[{index}].nonResourceURLs[{url_index}]");
                    errors.invalid(&SPEC.child(&at), url.clone(), why);
                }
            }
        }
    }
}

/// Validates the status of a FlowSchema or a priority level.
pub(super) fn status(object: &Value, errors: &mut Errors) {
    let list = STATUS.child("conditions");
    let mut seen = std::collections::BTreeSet::new();
    for (index, condition) in items(object, "/status/conditions").iter().enumerate() {
        let name = text(condition, "/type");
        let at = list.index(index);
        if !seen.insert(name) {
            errors.duplicate(&at.child("type"), name);
        }
        if name.is_empty() {
            errors.required(&at.child("type"), "");
        }
    }
}

/// Validates a FlowSchema.
pub(super) fn schema(schema: &Value, errors: &mut Errors) {
    let precedence = count(schema, "/spec/matchingPrecedence");
    let path = SPEC.child("matchingPrecedence");
    if precedence <= 0 {
        errors.invalid(&path, precedence, "must be a positive value");
    }
    if precedence > PRECEDENCE_MAX {
        errors.invalid(&path, precedence, format!("must not be greater than {PRECEDENCE_MAX}"));
    }
    if precedence == 1 && meta::name(schema) != EXEMPT {
        errors.invalid(&path, precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
    }

    if let Some(method) = schema.pointer("/spec/distinguisherMethod").filter(|method| method.is_object()) {
        let allowed = ["ByNamespace", "ByUser"];
        if !allowed.contains(&text(method, "/type")) {
            let path = SPEC.child("distinguisherMethod");
            errors.not_supported(&path.child("type"), method.clone(), &allowed);
        }
    }

    let path = SPEC.child("priorityLevelConfiguration");
    let path = path.child("name");
    match super::level(schema) {
        "" => errors.required(&path, "must reference a priority level"),
        name => names::dns1123_subdomain(name).into_iter().for_each(|why| errors.invalid(&path, name, why)),
    }

    let path = SPEC.child("rules");
    for (index, one) in items(schema, "/spec/rules").iter().enumerate() {
        rule(one, &path.index(index), errors);
    }
}

fn rule(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("subjects");
    let subjects = items(rule, "/subjects");
    if subjects.is_empty() {
        errors.required(&at, "subjects must contain at least one value");
    }
    for (index, one) in subjects.iter().enumerate() {
        subject(one, &at.index(index), errors);
    }

    let resources = items(rule, "/resourceRules");
    let non_resources = items(rule, "/nonResourceRules");
    if resources.is_empty() && non_resources.is_empty() {
        errors.required(path, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }

    let at = path.child("resourceRules");
    for (index, one) in resources.iter().enumerate() {
        resource(one, &at.index(index), errors);
    }

    let at = path.child("nonResourceRules");
    for (index, one) in non_resources.iter().enumerate() {
        let path = at.index(index);
        verbs(one, &path, errors);
        let why = "nonResourceURLs must contain at least one value";
        listed(one, "nonResourceURLs", why, "non-resource URLs", &path, errors);
    }
}

fn subject(subject: &Value, path: &Path<'_>, errors: &mut Errors) {
    const SUBJECT_KINDS: &[(&str, &str)] =
        &[("Group", "group"), ("ServiceAccount", "serviceAccount"), ("User", "user")];
    let subject_kind = text(subject, "/kind");
    let Some((_, own_field)) = SUBJECT_KINDS.iter().find(|(kind, _)| *kind == subject_kind) else {
        let kinds: Vec<&str> = SUBJECT_KINDS.iter().map(|(kind, _)| *kind).collect();
        return errors.not_supported(&path.child("kind"), subject_kind, &kinds);
    };

    let at = path.child(own_field);
    match subject.get(*own_field) {
        None => errors.required(&at, format!("{own_field} is required when subject kind is '{subject_kind}'")),
        Some(named) => {
            if text(named, "/name").is_empty() {
                errors.required(&at.child("name"), "");
            }
            if subject_kind == "ServiceAccount" && text(named, "/namespace").is_empty() {
                errors.required(&at.child("namespace"), "must specify namespace for service account");
            }
        }
    }

    for (kind, other) in
        SUBJECT_KINDS.iter().filter(|(kind, other)| *kind != subject_kind && subject.get(*other).is_some())
    {
        let why = format!("{other} is forbidden when subject kind is not '{kind}'");
        errors.forbidden(&path.child(other), why);
    }
}

fn verbs(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    listed(rule, "verbs", "verbs must contain at least one value", "verbs", path, errors);
    let listed_verbs = items(rule, "/verbs");
    let unknown = |verb: &Value| verb.as_str().is_none_or(|verb| verb != "*" && !VERBS.contains(&verb));
    if listed_verbs.iter().any(unknown) {
        errors.not_supported(&path.child("verbs"), listed_verbs.to_vec(), VERBS);
    }
}

/// Checks that a list is not empty and that `*` is not combined with other values.
fn listed(rule: &Value, field: &str, missing: &str, others: &str, path: &Path<'_>, errors: &mut Errors) {
    let all = rule.get(field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let path = path.child(field);
    if all.is_empty() {
        errors.required(&path, missing);
    } else if all.len() > 1 && all.iter().any(|one| one == "*") {
        errors.invalid(&path, all.to_vec(), format!("if '*' is present, must not specify other {others}"));
    }
}

fn resource(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    verbs(rule, path, errors);
    listed(rule, "apiGroups", "resource rules must supply at least one api group", "api groups", path, errors);
    listed(rule, "resources", "resource rules must supply at least one resource", "resources", path, errors);

    if !is_true(rule, "/clusterScope") || !items(rule, "/namespaces").is_empty() {
        let why = "resource rules that are not cluster scoped must supply at least one namespace";
        listed(rule, "namespaces", why, "namespaces", path, errors);
    }

    let path = path.child("namespaces");
    for (index, name) in items(rule, "/namespaces").iter().filter_map(Value::as_str).enumerate() {
        for why in names::dns1123_label(name).into_iter().filter(|_| name != "*") {
            let why = format!("each member of this list must be '*' or a DNS-1123 label; {why}");
            errors.invalid(&path.index(index), name, why);
        }
    }
}

/// Validates a priority level.
pub(super) fn level(level: &Value, errors: &mut Errors) {
    let level_type = text(level, "/spec/type");
    if (meta::name(level) == EXEMPT) != (level_type == "Exempt") {
        errors.invalid(&SPEC.child("type"), level_type, "must be 'Exempt' if and only if `name` is 'exempt'");
    }

    let limited = level.pointer("/spec/limited").filter(|limited| limited.is_object());
    let exempt = level.pointer("/spec/exempt").filter(|exempt| exempt.is_object());
    let path = SPEC.child("limited");
    match (level_type, limited) {
        ("Exempt", Some(_)) => errors.forbidden(&path, "must be nil if the type is not Limited"),
        ("Limited", None) => errors.required(&path, "must not be empty when type is Limited"),
        ("Limited", Some(limited)) => {
            shares(limited, &path, errors);
            response(&limited["limitResponse"], &path.child("limitResponse"), errors);
        }
        ("Exempt", None) => {}
        _ => errors.not_supported(&SPEC.child("type"), level_type, &["Exempt", "Limited"]),
    }

    match exempt {
        Some(_) if level_type == "Limited" => {
            errors.forbidden(&SPEC.child("exempt"), "must be nil if the type is Limited")
        }
        Some(exempt) => shares(exempt, &SPEC.child("exempt"), errors),
        None => {}
    }
}

/// Validates the concurrency shares and percentages in a priority level's `limited` or `exempt` section.
fn shares(of: &Value, path: &Path<'_>, errors: &mut Errors) {
    let number = |field: &str| of.get(field).and_then(Value::as_i64);
    if let Some(shares) = number("nominalConcurrencyShares").filter(|shares| *shares < 0) {
        errors.invalid(&path.child("nominalConcurrencyShares"), shares, "must be a non-negative integer");
    }
    if let Some(percent) = number("lendablePercent").filter(|percent| !(0..=100).contains(percent)) {
        errors.invalid(&path.child("lendablePercent"), percent, "must be between 0 and 100, inclusive");
    }
    if let Some(percent) = number("borrowingLimitPercent").filter(|percent| *percent < 0) {
        errors.invalid(&path.child("borrowingLimitPercent"), percent, "if specified, must be a non-negative integer");
    }
}

fn response(response: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("queuing");
    let queuing = response.get("queuing").filter(|queuing| queuing.is_object());
    match (text(response, "/type"), queuing) {
        ("Reject", Some(_)) => {
            // Upstream's messages say "Limited" where they mean "Queue".
            errors.forbidden(&at, "must be nil if limited.limitResponse.type is not Limited");
        }
        ("Reject", None) => {}
        ("Queue", None) => errors.required(&at, "must not be empty if limited.limitResponse.type is Limited"),
        ("Queue", Some(queuing)) => queues(queuing, &at, errors),
        (other, _) => errors.not_supported(&path.child("type"), other, &["Queue", "Reject"]),
    }
}

fn queues(queuing: &Value, path: &Path<'_>, errors: &mut Errors) {
    let number = |field: &str| queuing.get(field).and_then(Value::as_i64).unwrap_or_default();
    let queues = number("queues");
    let hand_size = number("handSize");

    for field in ["queueLengthLimit", "queues", "handSize"] {
        if number(field) <= 0 {
            errors.invalid(&path.child(field), number(field), "must be positive");
        }
    }

    if queues > QUEUES_MAX {
        errors.invalid(&path.child("queues"), queues, format!("must not be greater than {QUEUES_MAX}"));
    }
    if hand_size > queues && queues > 0 {
        errors.invalid(&path.child("handSize"), hand_size, format!("should not be greater than queues ({queues})"));
    } else if hand_size > 0 && bits(queues, hand_size) > HASH_BITS {
        let why = format!(
            "required entropy bits of deckSize {queues} and handSize {hand_size} should not be greater than 60"
        );
        errors.invalid(&path.child("handSize"), hand_size, why);
    }
}

/// Returns the entropy bits needed to deal a hand of queues.
fn bits(queues: i64, hand_size: i64) -> f64 {
    // The cap only bounds the loop: a hand of 64 already needs too many bits.
    (queues - hand_size.min(64) + 1..=queues).map(|left| (left.max(1) as f64).log2()).sum::<f64>().ceil()
}
