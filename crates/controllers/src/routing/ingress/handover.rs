//! Retains the Ingresses that Traefik cannot take over, and gives them their class back when the reason is gone.

use api::kinds::ingress::{CLASS_ANNOTATION, INGRESS};
use api::meta;
use api_json::{Value, json};
use api_views::Ingress;
use ingress_core::classes::handover::{self, NGINX_PREFIX, ORIGINAL_CLASS, Reason};
use ingress_core::classes::{ClassOwner, Classes};
use ingress_core::{acme, ingress};
use jiff::{SignedDuration, Timestamp};

use super::allowlists::BlindAllowlists;
use super::{COMPONENT, Problem, traefik};
use crate::resource_ext::ResourceExt;
use crate::{Action, Event, Patch, Preconditions, Target, View};

/// How long after Traefik's installation the older Ingresses count as Mesh's. It allows for a change of leader.
const HANDOVER_PERIOD: SignedDuration = SignedDuration::from_mins(5);

/// Annotations of ingress-nginx without which an application's requests go wrong.
const FORWARDING_ANNOTATIONS: [&str; 5] =
    ["rewrite-target", "use-regex", "backend-protocol", "ssl-passthrough", "canary"];

/// Returns the class changes and warnings for the Ingresses of a namespace.
///
/// An Ingress is retained by changing its class to one that Mesh serves. An annotation stores the original class.
pub(super) fn plan(view: &dyn View, classes: &Classes, namespace: &str, now: Timestamp) -> Vec<Action> {
    let ingresses: Vec<Ingress> = view.ingresses().list(namespace).collect();
    let is_retained = |ingress: &Ingress| handover::original_class(ingress.as_value(), classes).is_some();
    if !ingresses.iter().any(|ingress| is_retained(ingress) || classes.is_for_traefik(ingress)) {
        return Vec::new();
    }

    if !traefik::is_installed(view, classes) {
        let has_controller = |original: &Ingress| classes.serves(ingress::class(original.as_value()));
        return ingresses.iter().filter_map(|ingress| restore(ingress, classes, has_controller)).collect();
    }

    let installed_at = recent_installation(view, now);
    let was_with_mesh = |ingress: &Ingress| {
        is_retained(ingress)
            || installed_at.is_some_and(|at| created(ingress.as_value()).is_some_and(|created| created <= at))
    };
    let shares_ports = traefik::shared_ports(view).is_some();
    let allowlists = BlindAllowlists::read(view);
    let reasons = handover::reasons(&ingresses, classes, |ingress| {
        if was_with_mesh(ingress) { needed_feature(view, ingress, &allowlists) } else { None }
    });

    let action = |ingress: &Ingress| match reasons.get(ingress.name()) {
        None => restore(ingress, classes, |original| {
            classes.is_for_traefik(original) || classes.serves(ingress::class(original.as_value()))
        }),
        Some(_) if is_retained(ingress) => None,
        Some(reason) if shares_ports || was_with_mesh(ingress) => retain(ingress, classes, reason),

        // Traefik's address may be an internal one, and retaining the Ingress would publish it on the nodes'.
        Some(reason @ Reason::SharesHost(_)) => {
            let message = format!("{reason}; Traefik does not apply the rules and access control of that Ingress");
            Some(Problem::new(ingress.as_value(), "HostSplit", message).into_event())
        }
        Some(_) => ignored_protection(ingress, classes).map(Problem::into_event),
    };
    ingresses.iter().filter_map(action).collect()
}

/// Reports an Ingress that Traefik serves without its protection.
pub(super) fn ignored_protection(ingress: &Ingress, classes: &Classes) -> Option<Problem> {
    if !classes.has(ClassOwner::Traefik) || !classes.is_for_traefik(ingress) {
        return None;
    }

    let reason = Reason::Protection(handover::protection(ingress.as_value())?.to_owned());
    Some(Problem::new(ingress.as_value(), "ProtectionIgnored", format!("{reason}: replace it with a Middleware")))
}

/// Returns when Traefik's first class was created, if that is within [`HANDOVER_PERIOD`].
fn recent_installation(view: &dyn View, now: Timestamp) -> Option<Timestamp> {
    let classes = view.ingress_classes().list("").filter(|class| ClassOwner::of(class) == ClassOwner::Traefik);
    let installed_at = classes.filter_map(|class| created(class.as_value())).min()?;

    (now.duration_since(installed_at).abs() < HANDOVER_PERIOD).then_some(installed_at)
}

fn created(object: &Value) -> Option<Timestamp> {
    meta::parse_time(meta::creation_timestamp(object))
}

/// Returns a feature that an Ingress would lose with Traefik.
fn needed_feature(view: &dyn View, ingress: &Ingress, allowlists: &BlindAllowlists) -> Option<&'static str> {
    if allowlists.used_by(ingress.as_value()).is_some() {
        return Some("allowlists of client addresses");
    }

    let namespace = ingress.namespace();

    let mut secrets =
        acme::of_ingress(ingress.as_value()).into_keys().filter_map(|name| view.secrets().get(namespace, &name.name));
    if secrets.any(|secret| secret.annotation(acme::DIRECTORY).is_some()) {
        return Some("the certificates that Mesh renews");
    }

    let paths = ingress.spec().rules().iter().flat_map(|rule| rule.http().paths());
    let backends = paths.map(|path| path.backend()).chain(ingress.spec().default_backend_opt());
    let mut services = backends.filter_map(|backend| view.services().get(namespace, backend.service().name()));
    if services.any(|service| service.spec().type_() == "ExternalName") {
        return Some("ExternalName Services");
    }

    let mut annotations = meta::annotations(ingress.as_value()).filter_map(|(name, _)| name.strip_prefix(NGINX_PREFIX));
    annotations.any(|name| FORWARDING_ANNOTATIONS.contains(&name)).then_some("the annotations of ingress-nginx")
}

/// Gives an Ingress a class that Mesh serves. If that is not possible, it only warns about any protection that Traefik
/// ignores.
fn retain(ingress: &Ingress, classes: &Classes, reason: &Reason) -> Option<Action> {
    let Some(retained) = handover::retained(ingress, classes) else {
        return ignored_protection(ingress, classes).map(Problem::into_event);
    };

    let message = format!("changed the class to {}, because {reason}", ingress::class(retained.as_value()));
    Some(change_class(&retained, Some(ingress::class(ingress.as_value())), message))
}

/// Gives a retained Ingress its original class, if a controller then serves it.
fn restore(ingress: &Ingress, classes: &Classes, has_controller: impl Fn(&Ingress) -> bool) -> Option<Action> {
    let class = handover::original_class(ingress.as_value(), classes)?;
    let original = handover::original(ingress, classes);

    has_controller(&original).then(|| change_class(&original, None, format!("restored the class {class:?}")))
}

fn change_class(desired: &Ingress, original_class: Option<&str>, message: String) -> Action {
    let annotations = json!({
        CLASS_ANNOTATION: desired.annotation(CLASS_ANNOTATION),
        ORIGINAL_CLASS: original_class,
    });
    let patch = json!({
        "metadata": { "annotations": annotations },
        "spec": { "ingressClassName": desired.spec().ingress_class_name_opt() },
    });

    let write = Action::Patch {
        target: Target::of(&INGRESS, desired.as_value()),
        part: "",
        patch: Patch::Merge(patch),
        only: Preconditions::unchanged(desired.as_value()),
    };
    let about = desired.to_value();
    write.then(Action::Event(Event {
        about,
        component: COMPONENT,
        severity: "Normal",
        reason: "ClassChanged",
        message,
    }))
}
