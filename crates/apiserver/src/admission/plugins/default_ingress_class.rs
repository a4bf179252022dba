//! The DefaultIngressClass admission plugin.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/ingress/#default-ingress-class>.

use std::cmp::Reverse;

use api::kinds::ingress::{CLASS_ANNOTATION, INGRESS};
use api::kinds::ingress_class::{DEFAULT_ANNOTATION, INGRESS_CLASS};
use api::kinds::read::text;
use api::meta;
use api_json::Value;
use store::{Guard, View};

use crate::object;
use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// Sets the default class on an Ingress that has none. If there are several defaults, the newest wins.
///
/// # Errors
/// Never fails. An Ingress without a class is left unassigned.
pub(super) fn complete(view: &View, ingress: &mut Value) -> Result<Vec<Guard>, ApiError> {
    let named = ingress.pointer("/spec/ingressClassName").is_some_and(Value::is_string);
    if named || meta::annotation(ingress, CLASS_ANNOTATION).is_some() {
        return Ok(Vec::new());
    }
    let prefix = object::prefix(&INGRESS_CLASS, "");
    let classes = view.range(&prefix, None).map(|record| object::decode(record));
    let default =
        classes.filter(|class| meta::annotation(class, DEFAULT_ANNOTATION) == Some("true")).min_by_key(|class| {
            (Reverse(text(class, "/metadata/creationTimestamp").to_owned()), meta::name(class).to_owned())
        });
    if let Some(class) = default {
        ingress["spec"]["ingressClassName"] = meta::name(&class).into();
    }
    Ok(Vec::new())
}

/// Lets the node change the class of an Ingress whose controller would ignore its protection (ADR 129).
pub(crate) fn reassign(shared: &ServerState, view: &View, request: &Request, new: &mut Value, old: Option<&Value>) {
    let is_ingress = std::ptr::eq(request.target.kind, &INGRESS) && request.target.sub.is_none();

    if let Some(mutate) = shared.ingress_mutator.get().filter(|_| is_ingress) {
        request.warnings.add(Vec::from_iter(mutate(view, new, old)));
    }
}
