//! The `authorizer` library, with which expressions check permissions.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-authorizer-library>.

use std::fmt;
use std::sync::Arc;

use crate::cost;
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

/// Cost units for copying an [`AccessCheck`], apart from its text.
const COPY_COST: u64 = 10;

pub(crate) const FUNCTIONS: &str = "allowed check error errored fieldSelector group labelSelector name namespace
    path reason resource serviceAccount subresource";

/// The attributes of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessCheck {
    /// The URL path, for a non-resource check.
    pub path: String,
    /// The API group of the resource.
    pub group: String,
    /// The plural resource name.
    pub resource: String,
    /// The subresource.
    pub subresource: String,
    /// The namespace of the object.
    pub namespace: String,
    /// The name of the object.
    pub name: String,
    /// The verb.
    pub verb: String,
    /// The namespace and name of a ServiceAccount to check instead of the requesting user.
    pub account: Option<(String, String)>,
    /// The field selector.
    pub fields: String,
    /// The label selector.
    pub labels: String,
}

/// The callback that decides a check. Returns whether it is allowed, and the reason.
pub type AuthorizeFn = dyn Fn(&AccessCheck) -> (bool, String) + Send + Sync;

/// The `authorizer` variable, or a check that is being built from it.
pub(crate) struct Authorizer {
    pub(crate) access: AccessCheck,
    pub(crate) authorize: Arc<AuthorizeFn>,
    /// `authorizer.requestResource`: a check for the resource of the current request.
    pub(crate) request_resource: Option<Value>,
}

#[derive(Debug)]
pub(crate) struct Decision {
    allowed: bool,
    pub(crate) reason: Arc<str>,
}

impl fmt::Debug for Authorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.access.fmt(f)
    }
}

impl Authorizer {
    pub(crate) fn text_len(&self) -> usize {
        let AccessCheck { path, group, resource, subresource, namespace, name, verb, account, fields, labels } =
            &self.access;
        let account = account.iter().flat_map(|(namespace, name)| [namespace, name]);
        let texts = [path, group, resource, subresource, namespace, name, verb, fields, labels];
        texts.into_iter().chain(account).map(String::len).sum()
    }
}

/// Calls a method of the authorizer library. `check` asks for a decision. The other methods of an authorizer return a
/// copy of it with more of the request filled in.
pub(crate) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let (authorizer, rest) = match (name, arguments) {
        ("allowed", [Value::Decision(decision)]) => return Ok(Value::Bool(decision.allowed)),
        ("reason", [Value::Decision(decision)]) => return Ok(Value::String(decision.reason.clone())),
        ("errored", [Value::Decision(_)]) => return Ok(Value::Bool(false)),
        ("error", [Value::Decision(_)]) => return Ok(Value::text("")),
        (_, [Value::Authorizer(authorizer), rest @ ..]) => (authorizer, rest),
        _ => return Err(Error::NoOverload),
    };

    meter.charge(if name == "check" { cost::AUTHORIZATION } else { COPY_COST })?;
    let mut access = authorizer.access.clone();
    match (name, rest) {
        ("serviceAccount", [Value::String(namespace), Value::String(account)]) => {
            access.account = Some((namespace.to_string(), account.to_string()));
        }
        (_, [Value::String(text)]) => *attribute(&mut access, name).ok_or(Error::NoOverload)? = text.to_string(),
        _ => return Err(Error::NoOverload),
    }

    if name == "check" {
        let (allowed, reason) = (authorizer.authorize)(&access);
        return Ok(Value::Decision(Arc::new(Decision { allowed, reason: reason.into() })));
    }

    Ok(Value::Authorizer(Arc::new(Authorizer {
        access,
        authorize: authorizer.authorize.clone(),
        request_resource: None,
    })))
}

/// The attribute that a function sets.
fn attribute<'a>(access: &'a mut AccessCheck, function: &str) -> Option<&'a mut String> {
    Some(match function {
        "path" => &mut access.path,
        "group" => &mut access.group,
        "resource" => &mut access.resource,
        "subresource" => &mut access.subresource,
        "namespace" => &mut access.namespace,
        "name" => &mut access.name,
        "fieldSelector" => &mut access.fields,
        "labelSelector" => &mut access.labels,
        "check" => &mut access.verb,
        _ => return None,
    })
}
