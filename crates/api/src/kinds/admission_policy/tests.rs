//! Validation tests for admission policies and bindings.

use super::*;
use crate::field::Errors;

fn error_fields(kind: &Kind, spec: Value) -> Vec<String> {
    let mut object = json!({ "metadata": { "name": "p.example.com" }, "spec": spec });
    (kind.hooks().default)(&mut object);
    let mut errors = Errors::new();
    (kind.hooks().validate)(&object, &mut errors);
    errors.0.iter().map(|error| error.field.clone()).collect()
}

fn constraints(operations: &[&str]) -> Value {
    let rule =
        json!({ "operations": operations, "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"] });
    json!({ "resourceRules": [rule] })
}

#[test]
fn validates_policy_expressions() {
    let policy = |rule: &str| {
        let rule = json!({ "expression": rule });
        error_fields(
            &VALIDATING_ADMISSION_POLICY,
            json!({ "matchConstraints": constraints(&["CREATE"]), "validations": [rule] }),
        )
    };
    assert!(policy("object.spec.replicas <= 5").is_empty());
    assert_eq!(policy("object."), ["spec.validations[0].expression"]);
    assert_eq!(
        error_fields(&VALIDATING_ADMISSION_POLICY, json!({})),
        ["spec.matchConstraints", "spec.validations", "spec.auditAnnotations"]
    );
}

#[test]
fn expressions_are_checked_with_the_types_of_the_request_and_of_earlier_variables() {
    let variables = json!([
        { "name": "user", "expression": "request.userInfo.username" },
        { "name": "parts", "expression": "variables.user.split(':')" },
    ]);
    for (field, source, is_valid) in [
        ("expression", "variables.parts[0] == 'system'", true),
        ("expression", "variables.parts[0] == 1", false),
        ("expression", "request.user == 'a'", false),
        ("expression", "namespaceObject.metadata.labels.a == 1", false),
        ("expression", "authorizer.requestResource.check('get').allowed()", true),
        ("expression", "authorizer.resource('pods').check('get').allowed()", false),
        ("expression", "object.spec.paused", false),
        ("messageExpression", "'a' + object.kind", true),
        ("messageExpression", "authorizer.path('/').check('get').reason()", false),
    ] {
        let mut validation = json!({ "expression": "true" });
        validation[field] = source.into();
        let spec = json!({ "matchConstraints": constraints(&["CREATE"]), "variables": variables, "validations": [validation] });
        assert_eq!(error_fields(&VALIDATING_ADMISSION_POLICY, spec).is_empty(), is_valid, "{source}");
    }
}

#[test]
fn a_stored_expression_that_is_now_rejected_can_stay() {
    let policy = |source: &str| {
        let spec = json!({ "matchConstraints": constraints(&["CREATE"]), "validations": [{ "expression": source }] });
        let mut policy = json!({ "metadata": { "name": "a" }, "spec": spec });
        VALIDATING_ADMISSION_POLICY.default(&mut policy);
        policy
    };
    for source in ["object.spec.paused", "math.abs(1) == 1"] {
        for (old, is_valid) in [(source, true), ("true", false)] {
            let mut errors = Errors::new();
            VALIDATING_ADMISSION_POLICY.validate(&policy(source), Some(&policy(old)), &mut errors);
            assert_eq!(errors.is_empty(), is_valid, "{source} after {old}");
        }
    }
}

#[test]
fn type_checking_follows_variables_and_parameters() {
    let policy = json!({ "spec": {
        "matchConstraints": constraints(&["CREATE"]), "paramKind": { "apiVersion": "v1", "kind": "ConfigMap" },
        "variables": [{ "name": "a", "expression": "object.spec.replicas" }, { "name": "b", "expression": "variables.a" }],
        "validations": [{ "expression": "variables.b == params.data.most" }],
    } });
    let found = type_check::built_in(&policy);
    assert!(text(&found, "/expressionWarnings/0/warning").contains("applied to '(int, string)'"), "{found}");
}

#[test]
fn mutations_do_not_match_deletes() {
    let policy = |operations: &[&str]| {
        let change =
            json!({ "patchType": "JSONPatch", "jsonPatch": { "expression": "[JSONPatch{op: 'remove', path: '/a'}]" } });
        error_fields(
            &MUTATING_ADMISSION_POLICY,
            json!({ "matchConstraints": constraints(operations), "mutations": [change], "reinvocationPolicy": "Never" }),
        )
    };
    assert!(policy(&["CREATE", "UPDATE", "CONNECT"]).is_empty());
    assert_eq!(policy(&["DELETE"]), ["spec.matchConstraints.resourceRules.operations"]);
}

#[test]
fn binding_requires_validation_actions() {
    let binding = |actions: &[&str]| {
        error_fields(&VALIDATING_ADMISSION_POLICY_BINDING, json!({ "policyName": "a", "validationActions": actions }))
    };
    assert!(binding(&["Deny", "Audit"]).is_empty());
    assert_eq!(binding(&["Deny", "Warn"]), ["spec.validationActions"]);
    assert_eq!(binding(&[]), ["spec.validationActions"]);
}

#[test]
fn status_reports_type_check_warnings() {
    let rules = json!([{ "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "operations": ["CREATE"] }]);
    let mut policy = json!({ "metadata": { "name": "a" }, "spec": {
        "matchConstraints": { "resourceRules": rules },
        "variables": [{ "name": "most", "expression": "object.spec.replicas" }],
        "validations": [{ "expression": "variables.most <= 5" }, { "expression": "object.replicas > 1", "messageExpression": "object.spec.template.kind" }],
    } });
    prepare_create(&mut policy, &Ctx { now: jiff::Timestamp::UNIX_EPOCH });

    let error_fields = items(&policy, "/status/typeChecking/expressionWarnings");
    assert_eq!(error_fields.len(), 2, "{error_fields:?}");
    assert_eq!(error_fields[0]["fieldRef"], "spec.validations[1].expression");
    let why = "apps/v1, Kind=Deployment: ERROR: <input>:1:7: undefined field 'replicas'\n | object.replicas > 1\n | ......^\n";
    assert_eq!(error_fields[0]["warning"], why);
}
