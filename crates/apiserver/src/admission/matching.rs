//! Which requests webhooks and admission policies are about: rules on resources, and selectors of namespaces and objects. Main type:
//! [`Matching`]. Spec:
//! <https://kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers/#matching-requests-rules>.

use std::sync::Arc;

use api::{
    kinds::{
        Kind,
        namespace::NAMESPACE,
        read::{items, text},
    },
    meta,
};
use auth::{Attributes, User};
use rules::{Datum, Rule, Steps, authorizer::Question};
use serde_json::{Value, json};
use store::View;

use crate::{
    object,
    request::Request,
    state::{ServerState, match_rules::Matching},
    status::ApiError,
};

/// What is done, as rules name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// An object is made.
    Create,
    /// An object is changed.
    Update,
    /// An object is removed.
    Delete,
    /// Somebody is connected to it.
    Connect,
}

/// What is to be stored, and what is there.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// The new object, served form; null where it goes.
    pub new: &'a Value,
    /// The old one; null where there is none.
    pub old: &'a Value,
}

/// A request and what it does.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked<'a> {
    pub(crate) request: &'a Request,
    pub(crate) operation: Operation,
    pub(crate) change: Change<'a>,
    pub(crate) dry_run: bool,
    /// The version that its objects are told in.
    pub(crate) version: &'static Kind,
    pub(crate) shared: &'a ServerState,
}

impl Operation {
    /// As rules write it.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }

    fn options(self) -> Value {
        let kind = match self {
            Self::Create => "CreateOptions",
            Self::Update => "UpdateOptions",
            Self::Delete => "DeleteOptions",
            Self::Connect => return Value::Null,
        };
        json!({ "apiVersion": "meta.k8s.io/v1", "kind": kind })
    }
}

impl Change<'_> {
    /// The object that it is about.
    pub(crate) fn subject(&self) -> &Value {
        if self.new.is_null() { self.old } else { self.new }
    }
}

impl Asked<'_> {
    /// What rules ask about rights.
    pub(crate) fn authorizer(&self) -> Datum {
        let (rights, user) = (Arc::clone(&self.shared.rules), Arc::clone(&self.request.user));
        let target = &self.request.target;
        let request = Question {
            group: target.kind.group.to_owned(),
            resource: target.kind.plural.to_owned(),
            subresource: target.sub.map_or("", |sub| sub.name).to_owned(),
            namespace: target.namespace.clone(),
            name: self.name().to_owned(),
            ..Question::default()
        };
        let authorize = Arc::new(move |asked: &Question| {
            let account = asked.account.as_ref().map(|(namespace, name)| User::service_account(namespace, name, ""));
            let attributes = Attributes {
                user: account.as_ref().unwrap_or(&user),
                verb: &asked.verb,
                is_resource: asked.path.is_empty(),
                group: &asked.group,
                version: "*",
                resource: &asked.resource,
                subresource: &asked.subresource,
                namespace: &asked.namespace,
                name: &asked.name,
                path: &asked.path,
                field_selector: &asked.fields,
                label_selector: &asked.labels,
            };
            let answer = rights.ask(&attributes);
            (answer.is_allowed(), answer.reason.clone())
        });
        Datum::authorizer(authorize, request)
    }

    /// An object of the request's version in another one.
    ///
    /// # Errors
    /// It has yet to be converted.
    pub(crate) fn in_version(&self, version: &'static Kind, object: &Value) -> Result<Value, ApiError> {
        let mut object = object.clone();
        if !object.is_null() && !std::ptr::eq(version, self.request.target.kind) {
            self.request.to_storage(&mut object)?;
            self.request.conversions.served(version, &mut object)?;
        }
        Ok(object)
    }

    /// The way back.
    ///
    /// # Errors
    /// As [`Self::in_version`].
    pub(crate) fn back_from(&self, version: &'static Kind, mut object: Value) -> Result<Value, ApiError> {
        if !object.is_null() && !std::ptr::eq(version, self.request.target.kind) {
            self.request.conversions.stored(version, &mut object)?;
            self.request.conversions.served(self.request.target.kind, &mut object)?;
        }
        Ok(object)
    }

    /// The name of what it is about: the object's, or, where that has none, the one in the path.
    fn name(&self) -> &str {
        Some(meta::name(self.change.subject())).filter(|name| !name.is_empty()).unwrap_or(&self.request.target.name)
    }

    /// The request as a review, and `request` in rules, tell it; without its objects.
    pub(crate) fn info(&self) -> Value {
        let (target, user) = (&self.request.target, &self.request.user);
        let told = |kind: &Kind| {
            let own = match target.sub {
                Some(sub) if sub.version.is_empty() => (kind.group, kind.version, sub.kind),
                Some(sub) => (sub.group, sub.version, sub.kind),
                None => (kind.group, kind.version, kind.kind),
            };
            let resource = json!({ "group": kind.group, "version": kind.version, "resource": kind.plural });
            (json!({ "group": own.0, "version": own.1, "kind": own.2 }), resource)
        };
        let ((kind, resource), (request_kind, request_resource)) = (told(self.version), told(target.kind));
        let mut info = json!({
            "kind": kind, "resource": resource, "requestKind": request_kind, "requestResource": request_resource,
            "name": self.name(), "operation": self.operation.as_str(),
            "userInfo": { "username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra },
            "dryRun": self.dry_run, "options": self.operation.options(),
        });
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

/// Whether all `matchConditions` are true.
///
/// # Errors
/// One cannot be evaluated, and no other is false.
pub(crate) fn conditions_hold(conditions: &[Rule], variables: &[(&str, &Datum)]) -> Result<bool, String> {
    /// Cost units for all conditions of a policy or webhook, as upstream.
    const COST_MAX: i64 = 2_500_000;
    let (steps, mut outcome) = (Steps::new(COST_MAX), Ok(true));
    for condition in conditions {
        let holds = condition.ask(variables, &steps);
        match holds
            .and_then(|value| value.as_bool().ok_or_else(|| "a match condition must evaluate to bool".to_owned()))
        {
            Ok(false) => return Ok(false),
            other => outcome = outcome.and(other),
        }
    }
    outcome
}

impl Matching {
    /// Whether it is about this, and in which version it wants to see it; without any rule it is about everything that the selectors take.
    pub(crate) fn takes(&self, asked: &Asked<'_>, view: &View) -> Option<&'static Kind> {
        let version = self.version(asked)?;
        let objects = [asked.change.new, asked.change.old];
        let takes = !self.excluded.iter().any(|rule| fits(rule, asked, version))
            && self.takes_namespace(asked, view)
            && objects.into_iter().any(|object| !object.is_null() && self.objects.matches(&labels(object)));
        takes.then_some(version)
    }

    /// The request's own version, or else another one of the same objects that a rule names.
    fn version(&self, asked: &Asked<'_>) -> Option<&'static Kind> {
        let (own, is_part) = (asked.request.target.kind, asked.request.target.sub.is_some());
        let named =
            |kind: &&'static Kind| self.rules.is_empty() || self.rules.iter().any(|rule| fits(rule, asked, kind));
        if named(&own) || self.exact || is_part {
            return Some(own).filter(named);
        }
        let of = |kind: &Kind| kind.storage.as_ref().map(|storage| storage.prefix);
        let served = asked.shared.catalogs.now();
        served.catalog.kinds().filter(|kind| of(kind) == of(own)).find(named)
    }

    fn takes_namespace(&self, asked: &Asked<'_>, view: &View) -> bool {
        let target = &asked.request.target;
        if std::ptr::eq(target.kind, &NAMESPACE) {
            return self.namespaces.matches(&labels(asked.change.subject()));
        }
        if !target.kind.namespaced {
            return true;
        }
        let namespace = view.get(&object::key(&NAMESPACE, "", &target.namespace));
        namespace.is_none_or(|namespace| self.namespaces.matches(&namespace.labels))
    }
}

pub(crate) fn labels(object: &Value) -> Vec<(&str, &str)> {
    meta::labels(object).collect()
}

/// Whether a rule is about this request, seen as one for this kind.
fn fits(rule: &Value, asked: &Asked<'_>, kind: &Kind) -> bool {
    let has = |field: &str, wanted: &str| items(rule, field).iter().any(|one| one == "*" || one == wanted);
    let target = &asked.request.target;
    let sub = target.sub.map_or("", |sub| sub.name);
    let resource = |named: &Value| {
        let (plural, part) =
            named.as_str().and_then(|name| name.split_once('/')).unwrap_or((named.as_str().unwrap_or_default(), ""));
        (plural == "*" || plural == kind.plural) && (part == sub || part == "*")
    };
    let scope = match text(rule, "/scope") {
        "Cluster" => !kind.namespaced,
        "Namespaced" => kind.namespaced,
        _ => true,
    };
    let names = items(rule, "/resourceNames");
    scope
        && has("/operations", asked.operation.as_str())
        && has("/apiGroups", kind.group)
        && has("/apiVersions", kind.version)
        && items(rule, "/resources").iter().any(resource)
        && (names.is_empty() || names.iter().any(|name| name == asked.name()))
}
