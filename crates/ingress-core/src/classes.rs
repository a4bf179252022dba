//! Decides which Ingress classes Mesh serves, with whose rules, and at which addresses. See ADR 129.

pub mod handover;
pub mod shared_ports;
pub mod termination;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::kinds::ingress_class::BUILT_IN_CLASS;
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressClass};

use crate::ingress::{self, CONTROLLER, PORTS};
use crate::source::{Dedicated, Dialect, Listener, Name, Protocol, Source};

/// The controller name of a class that has its own address. Release 0.2.0 takes it for another controller's, so it
/// never serves such a class on the nodes' addresses, as it would if an annotation or a setting asked for the address.
pub const DEDICATED_CONTROLLER: &str = "mesh.dev/dedicated-ingress";

/// The IngressClass annotation that names the controller whose routing rules the class follows.
pub const RULES_ANNOTATION: &str = "mesh.dev/routing-rules";

const TRAEFIK_CLASS: &str = "traefik";
const TRAEFIK_CONTROLLER: &str = "traefik.io/ingress-controller";

/// The classes that Mesh serves unless their own controller is installed, each with that controller's name.
pub const ADOPTED: [(&str, &str); 2] = [("nginx", "k8s.io/ingress-nginx"), (TRAEFIK_CLASS, TRAEFIK_CONTROLLER)];

/// The controller of a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClassOwner {
    /// Mesh, on the nodes' addresses.
    Mesh,
    /// Mesh, on the nodes' addresses, in place of a controller that is not installed.
    Adopted,
    /// Mesh, on the class's own address.
    Dedicated,
    /// The real Traefik.
    Traefik,
    /// Any other controller.
    Other,
}

impl ClassOwner {
    /// Returns the controller that an IngressClass names.
    #[must_use]
    pub fn of(class: &IngressClass) -> Self {
        match class.spec().controller() {
            CONTROLLER => Self::Mesh,
            DEDICATED_CONTROLLER => Self::Dedicated,
            TRAEFIK_CONTROLLER => Self::Traefik,
            _ => Self::Other,
        }
    }

    /// Returns whether the built-in proxy serves the class.
    #[must_use]
    pub fn is_built_in(self) -> bool {
        matches!(self, Self::Mesh | Self::Adopted | Self::Dedicated)
    }
}

/// All classes of a cluster, including the adopted ones, which have no IngressClass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Classes {
    owners: BTreeMap<String, ClassOwner>,
    /// The classes that have [`RULES_ANNOTATION`].
    dialects: BTreeMap<String, Dialect>,
}

impl Classes {
    /// Combines all IngressClasses with the setting `adopt-classes`.
    #[must_use]
    pub fn new(objects: &[IngressClass], adopted: &BTreeSet<String>) -> Self {
        let mut classes = Self::default();
        for object in objects {
            let name = object.metadata().name();
            classes.owners.insert(name.to_owned(), ClassOwner::of(object));

            if let Some(dialect) = meta::annotation(object.as_value(), RULES_ANNOTATION).and_then(parse_dialect) {
                classes.dialects.insert(name.to_owned(), dialect);
            }
        }

        // Deleting Mesh's own class turns the built-in ingress off on the nodes' addresses.
        if classes.own_class().is_none() {
            return classes;
        }

        for name in adopted {
            let is_installed = objects.iter().any(|object| ADOPTED.contains(&(name, object.spec().controller())));
            if !is_installed {
                classes.owners.entry(name.clone()).or_insert(ClassOwner::Adopted);
            }
        }

        classes
    }

    /// Returns the controller of a class, or `None` if the class is neither defined nor adopted.
    #[must_use]
    pub fn owner(&self, class: &str) -> Option<ClassOwner> {
        self.owners.get(class).copied()
    }

    /// Returns whether Mesh serves a class, at any address.
    #[must_use]
    pub fn serves(&self, class: &str) -> bool {
        self.owner(class).is_some_and(ClassOwner::is_built_in)
    }

    /// Returns whether any class has this controller.
    #[must_use]
    pub fn has(&self, owner: ClassOwner) -> bool {
        self.owners.values().any(|other| *other == owner)
    }

    /// Returns a class of Mesh's own on the nodes' addresses, preferably `mesh`.
    fn own_class(&self) -> Option<&str> {
        let mesh_classes = self.owners.iter().filter(|(_, owner)| **owner == ClassOwner::Mesh);
        mesh_classes.map(|(name, _)| name.as_str()).min_by_key(|name| *name != BUILT_IN_CLASS)
    }

    /// Returns whether a running Traefik with default settings serves an Ingress. Unless the Ingress has the field
    /// `ingressClassName`, Traefik does not consult the IngressClasses.
    #[must_use]
    pub fn is_for_traefik(&self, ingress: &Ingress) -> bool {
        match ingress.spec().ingress_class_name_opt() {
            Some(class) => self.owner(class) == Some(ClassOwner::Traefik),
            None => ["", TRAEFIK_CLASS].contains(&ingress::class(ingress.as_value())),
        }
    }

    /// Returns the routing rules for an Ingress. One that Mesh retained follows those of its original class.
    #[must_use]
    pub fn dialect(&self, ingress: &Value) -> Dialect {
        let class = handover::original_class(ingress, self).unwrap_or(ingress::class(ingress));

        match self.dialects.get(class) {
            Some(dialect) => *dialect,
            None if class.contains("traefik") || self.owner(class) == Some(ClassOwner::Traefik) => Dialect::Traefik,
            None if class.contains("nginx") => Dialect::Nginx,
            None => Dialect::Mesh,
        }
    }

    /// Returns a warning if no controller serves an Ingress.
    #[must_use]
    pub fn missing_controller(&self, ingress: &Ingress) -> Option<String> {
        let class = ingress::class(ingress.as_value());
        let is_served_by_traefik = self.has(ClassOwner::Traefik) && self.is_for_traefik(ingress);
        let is_turned_off = !self.owners.values().any(|owner| owner.is_built_in());
        if self.owner(class).is_some() || is_served_by_traefik || is_turned_off {
            return None;
        }

        if class.is_empty() {
            // Many controllers can be configured to serve such Ingresses.
            let message = "not served: the Ingress has no class; set spec.ingressClassName";
            return (!self.has(ClassOwner::Other)).then(|| message.to_owned());
        }

        let usual = ["mesh", "nginx", "traefik"];
        if let Some(similar) = usual.into_iter().find(|usual| strsim::osa_distance(usual, class) == 1) {
            return Some(format!("IngressClass {class:?} does not exist; did you mean {similar:?}?"));
        }

        Some(format!(
            "IngressClass {class:?} does not exist; create it with the controller {DEDICATED_CONTROLLER} to have Mesh \
             serve it at an address of its own (see docs/networking/ingress-classes.md)"
        ))
    }
}

/// Parses the value of [`RULES_ANNOTATION`].
#[must_use]
pub fn parse_dialect(value: &str) -> Option<Dialect> {
    match value {
        "mesh" => Some(Dialect::Mesh),
        "nginx" => Some(Dialect::Nginx),
        "traefik" => Some(Dialect::Traefik),
        _ => None,
    }
}

/// Moves everything that an Ingress contributes into the table of its class. No request reaches that table until
/// [`address_source`] gives it an address.
pub fn dedicate(source: &mut Source, class: &str) {
    source.dedicated.push(Dedicated {
        gateway: table_name(class),
        listeners: std::mem::take(&mut source.listeners),
        routes: std::mem::take(&mut source.routes),
        canaries: std::mem::take(&mut source.canaries),
        ..Dedicated::default()
    });
}

/// Returns the source that serves the table of a class at these addresses.
#[must_use]
pub fn address_source(class: &str, addresses: Vec<IpAddr>) -> Source {
    let part = Dedicated { gateway: table_name(class), addresses, listeners: web_listeners(), ..Dedicated::default() };
    Source { dedicated: vec![part], ..Source::default() }
}

/// The empty namespace distinguishes the table of a class from those of Gateways.
fn table_name(class: &str) -> Name {
    Name::new("", class)
}

/// Returns whether a part belongs to a class, whose address all namespaces share, rather than to a Gateway.
pub(crate) fn is_class_part(part: &Dedicated) -> bool {
    part.gateway.namespace.is_empty()
}

fn web_listeners() -> Vec<Listener> {
    let ports = PORTS.into_iter().zip([Protocol::Http, Protocol::Https]);
    ports.map(|(port, protocol)| Listener { port, protocol, ..Listener::default() }).collect()
}
