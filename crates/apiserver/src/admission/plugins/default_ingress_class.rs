//! The DefaultIngressClass admission plugin.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/ingress/#default-ingress-class>.

use std::cmp::Reverse;

use api::kinds::ingress::{CLASS_ANNOTATION, INGRESS};
use api::kinds::ingress_class::{DEFAULT_ANNOTATION, INGRESS_CLASS};
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressClass};
use store::View;

use crate::object;
use crate::request::Request;
use crate::state::ServerState;

/// Sets the default class on an Ingress that has none. If there are several defaults, the newest wins.
pub(super) fn set_default_class(view: &View, ingress: &mut Ingress) {
    if ingress.spec().ingress_class_name_opt().is_some()
        || meta::annotation(ingress.as_value(), CLASS_ANNOTATION).is_some()
    {
        return;
    }

    let prefix = object::prefix(&INGRESS_CLASS, "");
    let classes = view.range(&prefix, None).map(|record| IngressClass::from(object::decode(record)));
    let defaults = classes.filter(|class| meta::annotation(class.as_value(), DEFAULT_ANNOTATION) == Some("true"));
    let newest = defaults.min_by_key(|class| {
        let metadata = class.metadata();
        (Reverse(metadata.creation_timestamp().to_owned()), metadata.name().to_owned())
    });

    if let Some(class) = newest {
        ingress.as_value_mut()["spec"]["ingressClassName"] = class.metadata().name().into();
    }
}

/// Lets the node change the class of an Ingress whose controller would ignore its protection (ADR 129).
pub(crate) fn reassign(shared: &ServerState, view: &View, request: &Request, new: &mut Value, old: Option<&Value>) {
    let is_ingress = request.target.kind.is(&INGRESS) && request.target.sub.is_none();

    if is_ingress && let Some(mutate) = shared.ingress_mutator.get() {
        request.warnings.add(Vec::from_iter(mutate(view, new, old)));
    }
}
