//! Decides which Ingresses Mesh retains when the real Traefik takes over their class.
//!
//! Traefik ignores ingress-nginx's annotations, so it would serve a protected Ingress to everyone. Only another class
//! stops it. A retained Ingress therefore gets Mesh's class, and records its original class in an annotation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api::kinds::ingress::CLASS_ANNOTATION;
use api::meta;
use api_json::Value;
use api_views::Ingress;

use super::{ClassOwner, Classes};
use crate::ingress;

/// The annotation with the original class of a retained Ingress. It is empty if the Ingress had no class.
pub const ORIGINAL_CLASS: &str = "mesh.dev/original-class";

/// The prefix of ingress-nginx's annotations.
pub const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// The annotation that lists an Ingress's Middlewares.
pub const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

/// The annotations of ingress-nginx that turn access control on.
const PROTECTIONS: &[&str] = &[
    "auth-type",
    "auth-secret",
    "auth-url",
    "auth-tls-secret",
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
    "enable-modsecurity",
];

/// The directives, or parts of them, with which a snippet can deny a request.
const DENYING_DIRECTIVES: &[&str] = &["deny", "auth_", "return", "internal", "ssl_verify_client", "_by_lua"];

/// Why Traefik cannot take over an Ingress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It has this access control annotation of ingress-nginx.
    Protection(String),
    /// It relies on this feature of Mesh.
    Feature(&'static str),
    /// Mesh serves other paths of one of its hosts, for the Ingress of this name.
    SharesHost(String),
}

impl fmt::Display for Reason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Protection(annotation) => write!(out, "Traefik does not enforce the annotation {annotation}"),
            Self::Feature(feature) => write!(out, "Traefik's default configuration does not support {feature}"),
            Self::SharesHost(other) => write!(out, "it shares a host with Ingress {other}, which Mesh serves"),
        }
    }
}

/// Returns an annotation of ingress-nginx that restricts access to the Ingress.
#[must_use]
pub fn protection(ingress: &Value) -> Option<&str> {
    let protects = |(name, value): &(&str, &str)| match name.strip_prefix(NGINX_PREFIX) {
        Some(name) if name.ends_with("-snippet") => DENYING_DIRECTIVES.iter().any(|word| value.contains(word)),
        Some(name) => PROTECTIONS.contains(&name) && !["", "false"].contains(&value.trim()),
        None => false,
    };

    meta::annotations(ingress).find(protects).map(|(name, _)| name)
}

/// Returns the original class of an Ingress, if it is retained.
#[must_use]
pub fn original_class<'a>(ingress: &'a Value, classes: &Classes) -> Option<&'a str> {
    let has_own_class = classes.owner(ingress::class(ingress)) == Some(ClassOwner::Mesh);
    if has_own_class { meta::annotation(ingress, ORIGINAL_CLASS) } else { None }
}

/// Returns the Ingress with Mesh's class, or `None` if the built-in ingress is turned off.
#[must_use]
pub fn retained(ingress: &Ingress, classes: &Classes) -> Option<Ingress> {
    let mut retained = with_class(ingress, classes.own_class()?);
    retained.as_value_mut()["metadata"]["annotations"][ORIGINAL_CLASS] = ingress::class(ingress.as_value()).into();
    Some(retained)
}

/// Returns the Ingress as its author wrote it.
#[must_use]
pub fn original(ingress: &Ingress, classes: &Classes) -> Ingress {
    match original_class(ingress.as_value(), classes) {
        Some(class) => with_class(ingress, class),
        None => ingress.clone(),
    }
}

/// Sets the class where the Ingress has it now, because a new Ingress may not have both the field and the annotation.
fn with_class(ingress: &Ingress, class: &str) -> Ingress {
    let mut changed = ingress.to_value();
    if ingress.spec().ingress_class_name_opt().is_none() && meta::annotation(&changed, CLASS_ANNOTATION).is_some() {
        changed["metadata"]["annotations"][CLASS_ANNOTATION] = class.into();
    } else {
        changed["spec"]["ingressClassName"] = if class.is_empty() { Value::Null } else { class.into() };
    }

    changed.into()
}

/// Returns the Ingress to store in place of `new`, or `None` to store `new` as it is. `old` is the stored version.
///
/// The replacement has Mesh's class. It is chosen during the write, because Traefik would serve a protected Ingress
/// to everyone until a controller changed the class.
#[must_use]
pub fn on_write(new: &Ingress, old: Option<&Ingress>, classes: &Classes) -> Option<Ingress> {
    if !classes.is_for_traefik(new) {
        return None;
    }

    // If the manifest of a retained Ingress is applied again, the class reverts to the one in the annotation.
    let is_reapplied = meta::annotation(new.as_value(), ORIGINAL_CLASS) == Some(ingress::class(new.as_value()));
    if is_reapplied {
        return retained(new, classes);
    }

    let would_be_exposed = classes.has(ClassOwner::Traefik) && protection(new.as_value()).is_some();

    // Traefik already serves such an Ingress without its access control. An unrelated update must not move the
    // Ingress to another address.
    let was_already_exposed =
        old.is_some_and(|old| classes.is_for_traefik(old) && protection(old.as_value()).is_some());

    if would_be_exposed && !was_already_exposed { retained(new, classes) } else { None }
}

/// Returns the Ingresses of one namespace that Traefik cannot take over, by name. `needed_feature` returns the feature
/// of Mesh that an Ingress relies on.
///
/// Other namespaces are not considered, so that no tenant can cause a change to another's Ingress.
pub fn reasons<'a>(
    ingresses: &'a [Ingress],
    classes: &Classes,
    needed_feature: impl Fn(&Ingress) -> Option<&'static str>,
) -> BTreeMap<&'a str, Reason> {
    let mut reasons = BTreeMap::new();
    let mut with_mesh = Vec::new();
    let mut undecided: BTreeMap<&str, Vec<&Ingress>> = BTreeMap::new();

    for ingress in ingresses {
        if !classes.is_for_traefik(&original(ingress, classes)) {
            let owner = classes.owner(ingress::class(ingress.as_value()));
            if matches!(owner, Some(ClassOwner::Mesh | ClassOwner::Adopted)) {
                with_mesh.push(ingress);
            }
            continue;
        }

        let protected = protection(ingress.as_value()).map(|annotation| Reason::Protection(annotation.to_owned()));
        match protected.or_else(|| needed_feature(ingress).map(Reason::Feature)) {
            Some(reason) => {
                reasons.insert(ingress.metadata().name(), reason);
                with_mesh.push(ingress);
            }
            None => hosts(ingress).for_each(|host| undecided.entry(host).or_default().push(ingress)),
        }
    }

    // A host needs one controller. Otherwise the `/` of one would serve the `/admin` that the other protects.
    while let Some(anchor) = with_mesh.pop() {
        for sibling in hosts(anchor).filter_map(|host| undecided.get(host)).flatten() {
            if reasons.contains_key(sibling.metadata().name()) {
                continue;
            }

            // A copy of an unprotected Ingress under Traefik's class is a deliberate migration.
            if is_open(anchor) && paths(anchor) == paths(sibling) {
                continue;
            }

            reasons.insert(sibling.metadata().name(), Reason::SharesHost(anchor.metadata().name().to_owned()));
            with_mesh.push(sibling);
        }
    }

    reasons
}

/// Whether an Ingress has neither access control annotations nor Middlewares.
fn is_open(ingress: &Ingress) -> bool {
    let middlewares = meta::annotation(ingress.as_value(), MIDDLEWARES);
    protection(ingress.as_value()).is_none() && middlewares.is_none()
}

/// Returns the host patterns of an Ingress. One without rules has a default backend, for every host.
pub fn hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let rules = ingress.spec().rules();
    rules.iter().map(|rule| rule.host()).chain(rules.is_empty().then_some(""))
}

fn paths(ingress: &Ingress) -> BTreeSet<(&str, &str)> {
    let rules = ingress.spec().rules().iter();
    rules.flat_map(|rule| rule.http().paths().iter().map(|path| (rule.host(), path.path()))).collect()
}
