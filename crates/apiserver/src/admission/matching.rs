//! Matches requests against the resource rules and the namespace and object selectors of webhooks and admission
//! policies.
//!
//! See
//! <https://kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers/#matching-requests-rules>.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::meta;
use api_cel::authorizer::AccessCheck;
use api_cel::{Datum, Rule, Steps};
use api_json::{Value, json};
use api_views::NamedRuleWithOperations;
use auth::{Attributes, User};
use store::View;

use crate::object;
use crate::request::Request;
use crate::request::options::DeleteOptions;
use crate::state::ServerState;
use crate::state::match_rules::MatchCriteria;
use crate::status::ApiError;

/// An admission operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    Update,
    Delete,
    /// A connection to a subresource such as `exec`.
    Connect,
}

/// The new and the old object of a write.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The new object in its served form, or null for a delete.
    pub new: &'a Value,
    /// The old object, or null if there is none.
    pub old: &'a Value,
}

/// A request as seen by admission.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmissionRequest<'a> {
    pub(crate) request: &'a Request,
    pub(crate) operation: Operation,
    pub(crate) change: Change<'a>,
    pub(crate) dry_run: bool,
    /// The version in which its objects are presented.
    pub(crate) version: &'a Kind,
    pub(crate) shared: &'a ServerState,
}

impl Operation {
    /// Returns the name used in rules.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

impl Change<'_> {
    /// Returns the new object, or the old one for a delete.
    pub(crate) fn subject(&self) -> &Value {
        if self.new.is_null() { self.old } else { self.new }
    }
}

impl AdmissionRequest<'_> {
    /// Returns the CEL `authorizer` variable.
    pub(crate) fn authorizer(&self) -> Datum {
        let target = &self.request.target;
        let request = AccessCheck {
            group: target.kind.group().to_owned(),
            resource: target.kind.plural().to_owned(),
            subresource: target.sub.map_or("", |sub| sub.name).to_owned(),
            namespace: target.namespace.clone(),
            name: self.name().to_owned(),
            ..AccessCheck::default()
        };

        let authorizers = Arc::clone(&self.shared.authorizers);
        let user = Arc::clone(&self.request.user);
        let authorize = Arc::new(move |input: &AccessCheck| {
            let account = input.account.as_ref().map(|(namespace, name)| User::service_account(namespace, name, ""));
            let attributes = Attributes {
                user: account.as_ref().unwrap_or(&user),
                verb: &input.verb,
                is_resource: input.path.is_empty(),
                group: &input.group,
                version: "*",
                resource: &input.resource,
                subresource: &input.subresource,
                namespace: &input.namespace,
                name: &input.name,
                path: &input.path,
                field_selector: &input.fields,
                label_selector: &input.labels,
            };

            let decision = authorizers.authorize(&attributes);
            (decision.is_allowed(), decision.reason.clone())
        });
        Datum::authorizer(authorize, request)
    }

    /// Converts an object from the request's version to `version`.
    ///
    /// # Errors
    /// Fails if the conversion is still pending.
    pub(crate) fn in_version(&self, version: &Kind, object: &Value) -> Result<Value, ApiError> {
        let mut object = object.clone();
        if !object.is_null() && !version.is(&self.request.target.kind) {
            self.request.to_storage(&mut object)?;
            self.request.conversions.served(version, &mut object)?;
        }
        Ok(object)
    }

    /// Converts an object from `version` to the request's version.
    ///
    /// # Errors
    /// See [`Self::in_version`].
    pub(crate) fn convert_back(&self, version: &Kind, mut object: Value) -> Result<Value, ApiError> {
        if !object.is_null() && !version.is(&self.request.target.kind) {
            self.request.conversions.stored(version, &mut object)?;
            self.request.conversions.served(&self.request.target.kind, &mut object)?;
        }
        Ok(object)
    }

    /// Returns the object's name, or else the name in the path.
    fn name(&self) -> &str {
        match meta::name(self.change.subject()) {
            "" => &self.request.target.name,
            name => name,
        }
    }

    /// Returns the options of the operation. A patch has those of the create or update that it causes.
    fn options(&self) -> Value {
        let (kind, parameters): (_, &[&str]) = match self.operation {
            Operation::Create => ("CreateOptions", &["fieldManager", "fieldValidation"]),
            Operation::Update => ("UpdateOptions", &["fieldManager", "fieldValidation"]),
            Operation::Delete => ("DeleteOptions", &[]),
            Operation::Connect => return Value::Null,
        };

        let mut options = match self.operation {
            Operation::Delete => DeleteOptions::of(self.request).map_or(Value::Null, |options| options.to_json()),
            _ => Value::Null,
        };
        options["apiVersion"] = "meta.k8s.io/v1".into();
        options["kind"] = kind.into();

        for name in parameters {
            if let Some(value) = self.request.query.get(name) {
                options[name] = value.into();
            }
        }
        if self.dry_run {
            options["dryRun"] = json!(["All"]);
        }

        options
    }

    /// Returns the request without its objects, as used in an AdmissionReview and in the CEL `request` variable.
    pub(crate) fn info(&self) -> Value {
        let target = &self.request.target;
        let user = &self.request.user;
        let resource =
            |kind: &Kind| json!({ "group": kind.group(), "version": kind.version(), "resource": kind.plural() });
        let body_kind = |kind: &Kind| match target.sub {
            Some(sub) if sub.version.is_empty() => {
                json!({ "group": kind.group(), "version": kind.version(), "kind": kind.body_kind(sub) })
            }
            Some(sub) => json!({ "group": sub.group, "version": sub.version, "kind": sub.kind }),
            None => json!({ "group": kind.group(), "version": kind.version(), "kind": kind.kind() }),
        };

        let mut info = json!({
            "kind": body_kind(self.version),
            "resource": resource(self.version),
            "requestKind": body_kind(&target.kind),
            "requestResource": resource(&target.kind),
            "operation": self.operation.as_str(),
            "userInfo": { "username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra },
            "dryRun": self.dry_run,
            "options": self.options(),
        });

        if !self.name().is_empty() {
            info["name"] = self.name().into();
        }
        if !target.namespace.is_empty() {
            info["namespace"] = target.namespace.as_str().into();
        }
        if let Some(sub) = target.sub {
            info["subResource"] = sub.name.into();
            info["requestSubResource"] = sub.name.into();
        }
        info
    }
}

/// Returns whether all `matchConditions` are true.
///
/// # Errors
/// Fails if a condition cannot be evaluated and no other is false.
pub(crate) fn conditions_hold(conditions: &[Rule], variables: &[(&str, &Datum)]) -> Result<bool, String> {
    /// Cost units for all conditions of a policy or webhook, as upstream.
    const COST_MAX: i64 = 2_500_000;

    let steps = Steps::new(COST_MAX);
    let mut first_error = None;
    for condition in conditions {
        let error = match condition.evaluate(variables, &steps).map(|value| value.as_bool()) {
            Ok(Some(true)) => continue,
            Ok(Some(false)) => return Ok(false),
            Ok(None) => "a match condition must evaluate to bool".to_owned(),
            Err(error) => error,
        };
        first_error.get_or_insert(error);
    }

    first_error.map_or(Ok(true), Err)
}

impl MatchCriteria {
    /// Returns the version in which to present the request, or `None` if it does not match. Without rules, only the
    /// selectors apply.
    pub(crate) fn matching_version(&self, input: &AdmissionRequest<'_>, view: &View) -> Option<Kind> {
        let version = self.version(input)?;
        let is_excluded =
            self.excluded.iter().any(|rule| rule_matches(NamedRuleWithOperations::of(rule), input, &version));
        if is_excluded || !self.matches_namespace(input, view) {
            return None;
        }

        let is_selected = |object: &Value| !object.is_null() && self.objects.matches(&labels(object));
        let is_match = is_selected(input.change.new) || is_selected(input.change.old);
        is_match.then_some(version)
    }

    /// Returns the request's version if a rule matches it, or else an equivalent version that a rule matches.
    fn version(&self, input: &AdmissionRequest<'_>) -> Option<Kind> {
        let target = &input.request.target;
        let has_rule =
            |kind: &Kind| self.rules.iter().any(|rule| rule_matches(NamedRuleWithOperations::of(rule), input, kind));
        if self.rules.is_empty() || has_rule(&target.kind) {
            return Some(target.kind.clone());
        }
        if self.exact || target.sub.is_some() {
            return None;
        }

        // Versions are equivalent if they share their stored objects.
        let served = input.shared.catalogs.current();
        served
            .catalog
            .kinds()
            .find(|kind| kind.storage_prefix() == target.kind.storage_prefix() && has_rule(kind))
            .cloned()
    }

    /// Returns whether `namespaceSelector` matches. A Namespace is matched by its own labels. Other cluster-scoped
    /// objects always match, and so does an object whose namespace does not exist.
    fn matches_namespace(&self, input: &AdmissionRequest<'_>, view: &View) -> bool {
        let target = &input.request.target;
        if target.kind.is(&NAMESPACE) {
            return self.namespaces.matches(&labels(input.change.subject()));
        }
        if !target.kind.namespaced() {
            return true;
        }

        let namespace = view.get(&object::key(&NAMESPACE, "", &target.namespace));
        namespace.is_none_or(|namespace| self.namespaces.matches(&namespace.labels))
    }
}

pub(crate) fn labels(object: &Value) -> Vec<(&str, &str)> {
    meta::labels(object).collect()
}

/// Returns whether `rule` matches the request, treated as a request for `kind`.
fn rule_matches(rule: &NamedRuleWithOperations, input: &AdmissionRequest<'_>, kind: &Kind) -> bool {
    let includes = |patterns: &[Value], value: &str| patterns.iter().any(|pattern| pattern == "*" || pattern == value);
    let subresource = input.request.target.sub.map_or("", |sub| sub.name);
    let matches_resource = |pattern: &Value| {
        let pattern = pattern.as_str().unwrap_or_default();
        let (plural, sub) = pattern.split_once('/').unwrap_or((pattern, ""));
        (plural == "*" || plural == kind.plural()) && (sub == "*" || sub == subresource)
    };
    let matches_scope = match rule.scope() {
        "Cluster" => !kind.namespaced(),
        "Namespaced" => kind.namespaced(),
        _ => true,
    };
    let names = rule.resource_names();

    matches_scope
        && includes(rule.operations(), input.operation.as_str())
        && includes(rule.api_groups(), kind.group())
        && includes(rule.api_versions(), kind.version())
        && rule.resources().iter().any(matches_resource)
        && (names.is_empty() || names.iter().any(|name| name == input.name()))
}
