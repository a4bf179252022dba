//! Checks IngressClasses and Traefik's routes when they are written, and keeps protected Ingresses away from Traefik.

use std::net::IpAddr;

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::service::SERVICE;
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressClass};
use apiserver::object;
use controllers::ingress::{TRAEFIK_LABEL, TRAEFIK_MISSING};
use ingress_core::classes::handover::{self, Reason};
use ingress_core::classes::shared_ports::ROUTE_PLURALS;
use ingress_core::classes::{ADOPTED, ClassOwner, DEDICATED_CONTROLLER, RULES_ANNOTATION, parse_dialect};
use ingress_core::gateway::service::REQUESTED_IPS;
use ingress_core::ingress::{self, MIDDLEWARE_GROUPS};
use ingress_core::settings::Settings;
use store::View;

use crate::proxy::routes::ingresses::read_settings;

/// The annotation that gives Gateways their own addresses. It is an easy mistake on an IngressClass.
const GATEWAY_ADDRESSES: &str = "mesh.dev/addresses";

/// The [`apiserver::state::IngressMutator`]. Changes the class of an Ingress that must not go to Traefik because it has
/// a protection, and returns the warning for the client. Returns `None` if there is nothing to report.
pub(crate) fn retain_protected(view: &View, new: &mut Value, old: Option<&Value>) -> Option<String> {
    let (settings, _) = read_settings(view);
    *new = handover::on_write(Ingress::of(new), old.map(Ingress::of), &settings.classes)?.into();

    let reason = Reason::Protection(handover::protection(new)?.to_owned());
    Some(format!(
        "{reason}, so the Ingress gets the class {} and is served on the nodes' addresses",
        ingress::class(new)
    ))
}

/// Rejects new annotations on one of Mesh's classes that would not have the effect that they suggest.
pub(super) fn check_class(class: &IngressClass, old: Option<&IngressClass>, errors: &mut Errors) {
    let owner = ClassOwner::of(class);
    if !owner.is_built_in() {
        return;
    }

    for (name, value) in meta::annotations(class.as_value()) {
        if old.is_some_and(|old| meta::annotation(old.as_value(), name) == Some(value)) {
            continue;
        }

        let why = match name {
            RULES_ANNOTATION if parse_dialect(value).is_none() => "must be nginx, traefik or mesh".to_owned(),
            REQUESTED_IPS | GATEWAY_ADDRESSES if owner != ClassOwner::Dedicated => {
                format!("a class has its own address only if its controller is {DEDICATED_CONTROLLER}")
            }
            REQUESTED_IPS if value.split(',').any(|ip| ip.trim().parse::<IpAddr>().is_err()) => {
                "must be IP addresses, separated by commas".to_owned()
            }
            _ => continue,
        };

        errors.invalid(&Path::new("metadata").child("annotations").key(name), value, &why);
    }
}

/// Warns that further adopted classes are not separate from the others.
pub(super) fn adoption_warning(settings: &Settings) -> Option<String> {
    let is_default = |class: &str| ADOPTED.iter().any(|(name, _)| *name == class);
    let added: Vec<&str> =
        settings.adopted_classes.iter().map(String::as_str).filter(|class| !is_default(class)).collect();

    if added.is_empty() {
        return None;
    }

    Some(format!(
        "adopt-classes exposes the Ingresses of {} on every address of every node; to keep a class internal, \
         create an IngressClass with the controller {DEDICATED_CONTROLLER}",
        added.join(" and ")
    ))
}

/// Warns about one of Traefik's routes in a cluster without Traefik.
pub(super) fn route_warning(view: &View, kind: &Kind) -> Option<String> {
    if !MIDDLEWARE_GROUPS.contains(&kind.group()) || !ROUTE_PLURALS.contains(&kind.plural()) {
        return None;
    }

    let (settings, _) = read_settings(view);
    let services = object::prefix(&SERVICE, "");
    let has_service = view.by_labels(vec![TRAEFIK_LABEL], &services, None).next().is_some();

    if has_service || settings.classes.has(ClassOwner::Traefik) {
        return None;
    }
    Some(TRAEFIK_MISSING.to_owned())
}
