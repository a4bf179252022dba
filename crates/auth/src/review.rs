//! Evaluates SelfSubjectReview, TokenReview and the access and rules reviews. Each function returns the review with its
//! `status` set.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authorization/#checking-api-access>.

use api::field::{Errors, Path};
use api::kinds::read::entries;
use api_json::{Value, json};
use api_views::{ResourceAttributes, SelfSubjectRulesReview, SubjectAccessReview};

use crate::rbac::RbacIndex;
use crate::{Attributes, Authorizer, AuthzResult, Decision, User};

mod selectors;

use selectors::Selectors;

/// Evaluates a SelfSubjectReview, which returns the requesting user.
#[must_use]
pub fn self_subject(mut review: Value, user: &User) -> Value {
    review["status"] = json!({ "userInfo": user.to_value() });
    review
}

/// Completes a TokenReview with the token's user and audiences, or with the error.
#[must_use]
pub fn token(mut review: Value, outcome: Result<(&User, &[String]), &str>) -> Value {
    review["status"] = match outcome {
        Ok((user, audiences)) => {
            json!({ "authenticated": true, "user": user.to_value(), "audiences": audiences })
        }
        Err(error) => json!({ "user": {}, "error": error }),
    };
    review
}

/// Evaluates a SelfSubjectAccessReview for the requesting user.
#[must_use]
pub fn self_access(review: Value, user: &User, authorizer: &dyn Authorizer) -> Value {
    access(review, user, authorizer)
}

/// Evaluates a SubjectAccessReview or LocalSubjectAccessReview for the user in its `spec`.
#[must_use]
pub fn subject_access(review: Value, authorizer: &dyn Authorizer) -> Value {
    let user = subject(SubjectAccessReview::of(&review));
    access(review, &user, authorizer)
}

/// Returns the `spec` of a SubjectAccessReview for a request. Empty fields are present, so that CEL can compare them.
pub(crate) fn spec(request: &Attributes<'_>) -> Value {
    let Attributes { user, verb, group, version, resource, subresource, namespace, name, path, .. } = *request;
    let mut spec = json!({ "user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra });
    if !request.is_resource {
        spec["nonResourceAttributes"] = json!({ "verb": verb, "path": path });
        return spec;
    }

    spec["resourceAttributes"] = json!({
        "verb": verb, "group": group, "version": version, "resource": resource, "subresource": subresource,
        "namespace": namespace, "name": name,
    });
    selectors::describe(request, &mut spec["resourceAttributes"]);
    spec
}

/// Evaluates a SelfSubjectRulesReview, which lists the user's permissions in a namespace.
#[must_use]
pub fn self_rules(mut review: Value, user: &User, index: &RbacIndex) -> Value {
    let (rules, errors) = index.rules_for(user, SelfSubjectRulesReview::of(&review).spec().namespace());
    let select = |is_resource_rule: bool| -> Vec<Value> {
        let selected = rules.iter().filter(|rule| rule.non_resource_urls.is_empty() == is_resource_rule);
        selected.map(crate::rbac::Rule::to_value).collect()
    };

    review["status"] = json!({ "resourceRules": select(true), "nonResourceRules": select(false), "incomplete": false });
    if !errors.is_empty() {
        review["status"]["evaluationError"] = errors.join(", ").into();
    }
    review
}

/// Validates an access review, with upstream's field errors.
pub fn validate_access(review: &Value, kind: &str, errors: &mut Errors) {
    let review = SubjectAccessReview::of(review);
    let spec = Path::new("spec");
    let part = |name: &str| review.as_value().pointer(&format!("/spec/{name}")).filter(|part| part.is_object());
    let resource = part("resourceAttributes");
    let path = part("nonResourceAttributes");
    match (resource, path) {
        (Some(_), Some(both)) => errors.invalid(
            &spec.child("nonResourceAttributes"),
            both.clone(),
            "cannot be specified in combination with resourceAttributes",
        ),
        (None, None) => errors.invalid(
            &spec.child("resourceAttributes"),
            Value::Null,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        ),
        _ => {}
    }

    let names_subject = kind != "SelfSubjectAccessReview";
    if names_subject && review.spec().user().is_empty() && review.spec().groups().is_empty() {
        errors.invalid(&spec.child("user"), "", "at least one of user or group must be specified");
    }

    if let Some(resource) = resource {
        selectors::validate(resource, &spec.child("resourceAttributes"), errors);
    }

    let is_local = kind == "LocalSubjectAccessReview";
    validate_metadata(review.as_value(), is_local, errors);
    if is_local {
        validate_local(review, (resource, path), errors);
    }
}

/// A review has no metadata, except for the namespace of a local review.
fn validate_metadata(review: &Value, is_local: bool, errors: &mut Errors) {
    let is_set = |name: &str, value: &Value| !(is_empty(value) || (is_local && name == "namespace"));
    if entries(review, "/metadata").any(|(name, value)| is_set(name, value)) {
        let why = if is_local { "must be empty except for namespace" } else { "must be empty" };
        errors.invalid(&Path::new("metadata"), review["metadata"].clone(), why);
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A local review is confined to its namespace.
fn validate_local(
    review: &SubjectAccessReview,
    (resource, path): (Option<&Value>, Option<&Value>),
    errors: &mut Errors,
) {
    let spec = Path::new("spec");
    let requested = resource.map(|attributes| ResourceAttributes::of(attributes).namespace());
    let review_namespace = review.metadata().namespace();
    if let Some(namespace) = requested.filter(|requested| *requested != review_namespace) {
        let at = spec.child("resourceAttributes");
        errors.invalid(&at.child("namespace"), namespace, "must match metadata.namespace");
    }
    if let Some(path) = path {
        errors.invalid(&spec.child("nonResourceAttributes"), path.clone(), "disallowed on this kind of request");
    }
}

/// Authorizes the request that a review describes as `user`, and sets the review's `status`.
fn access(mut review: Value, user: &User, authorizer: &dyn Authorizer) -> Value {
    let selectors = Selectors::of(SubjectAccessReview::of(&review).spec().resource_attributes().as_value());
    let result = authorizer.authorize(&attributes(SubjectAccessReview::of(&review), &selectors, user));
    review["status"] = status(&result, &selectors);
    review
}

fn attributes<'a>(review: &'a SubjectAccessReview, selectors: &'a Selectors, user: &'a User) -> Attributes<'a> {
    if let Some(path) = review.spec().non_resource_attributes_opt() {
        return Attributes::path(user, path.verb(), path.path());
    }

    let given = review.spec().resource_attributes();
    let group = given.group();
    let resource = given.resource();
    let request = Attributes::resource(user, given.verb(), group, resource, given.namespace(), given.name());
    Attributes {
        subresource: given.subresource(),
        version: given.version(),
        field_selector: &selectors.fields,
        label_selector: &selectors.labels,
        ..request
    }
}

/// Returns the user that a review asks about.
fn subject(review: &SubjectAccessReview) -> User {
    let strings = |list: &[Value]| list.iter().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>();
    let extra = review
        .spec()
        .extra()
        .iter()
        .map(|(key, values)| (key.to_lowercase(), strings(values.as_array().map_or(&[], Vec::as_slice))));

    User {
        name: review.spec().user().to_owned(),
        uid: review.spec().uid().to_owned(),
        groups: strings(review.spec().groups()),
        extra: extra.collect(),
    }
}

fn status(result: &AuthzResult, selectors: &Selectors) -> Value {
    let mut status = json!({ "allowed": result.is_allowed() });
    if result.decision == Decision::Deny {
        status["denied"] = true.into();
    }
    if !result.reason.is_empty() {
        status["reason"] = result.reason.as_str().into();
    }
    if !selectors.ignored.is_empty() {
        status["evaluationError"] = selectors.ignored.join("; ").into();
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decision::Masters;

    #[test]
    fn evaluates_access_review_for_its_subject() {
        let check = |groups: Value, expect: bool| {
            let review = json!({ "spec": { "user": "x", "groups": groups,
                "resourceAttributes": { "verb": "get", "resource": "pods" } } });
            assert_eq!(subject_access(review, &Masters)["status"]["allowed"], expect);
        };
        check(json!(["system:masters"]), true);
        check(json!(["others"]), false);
    }

    #[test]
    fn lists_users_rules() {
        let mut index = RbacIndex::new();
        index.put(&json!({ "kind": "ClusterRole", "metadata": { "name": "r" },
            "rules": [{ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"] },
                      { "verbs": ["get"], "nonResourceURLs": ["/x"] }] }));
        index.put(&json!({ "kind": "RoleBinding", "metadata": { "name": "b", "namespace": "a" },
            "roleRef": { "kind": "ClusterRole", "name": "r" }, "subjects": [{ "kind": "User", "name": "u" }] }));
        let review = json!({ "spec": { "namespace": "a" } });
        let status = &self_rules(review, &User::new("u", &[]), &index)["status"];
        assert_eq!(status["resourceRules"][0]["resources"], json!(["pods"]));
        assert_eq!(status["nonResourceRules"][0]["nonResourceURLs"], json!(["/x"]));
    }

    #[test]
    fn validates_access_reviews() {
        let check = |kind: &str, review: Value, expect: &[&str]| {
            let mut errors = Errors::new();
            validate_access(&review, kind, &mut errors);
            let found: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
            assert_eq!(found, expect, "{kind} {review}");
        };
        let all = "SubjectAccessReview";
        let own = "SelfSubjectAccessReview";
        let local = "LocalSubjectAccessReview";
        let neither = "spec.resourceAttributes: Invalid value: null: exactly one of nonResourceAttributes or resourceAttributes must be specified";
        let no_subject = "spec.user: Invalid value: \"\": at least one of user or group must be specified";
        check(all, json!({ "metadata": { "creationTimestamp": null }, "spec": {} }), &[neither, no_subject]);
        check(own, json!({ "spec": {} }), &[neither]);
        check(
            own,
            json!({ "metadata": { "name": "x" }, "spec": { "resourceAttributes": {} } }),
            &["metadata: Invalid value: {\"name\":\"x\"}: must be empty"],
        );
        let at = |namespace: &str, spec: Value| json!({ "metadata": { "namespace": namespace }, "spec": spec });
        check(local, at("a", json!({ "user": "u", "resourceAttributes": { "namespace": "a" } })), &[]);
        check(
            local,
            at("a", json!({ "user": "u", "resourceAttributes": { "namespace": "b" } })),
            &["spec.resourceAttributes.namespace: Invalid value: \"b\": must match metadata.namespace"],
        );
        check(
            local,
            at("a", json!({ "user": "u", "nonResourceAttributes": { "path": "/x" } })),
            &["spec.nonResourceAttributes: Invalid value: {\"path\":\"/x\"}: disallowed on this kind of request"],
        );
    }
}
