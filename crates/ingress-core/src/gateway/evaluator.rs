//! Evaluates all Gateways and routes once, and then incrementally.
//!
//! Each evaluation records the objects that it looked up, including missing ones. A change therefore re-evaluates only
//! its dependents: a route only itself, a Service the routes that refer to it, and a Gateway its routes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use api_json::{Value, json};
use imbl::{OrdMap, OrdSet};

use super::attach::{self, Attached};
use super::listener::Gateway;
use super::{DesiredStatus, GatewayObjects, PLURALS, class, class_of, condition};
use crate::ingress_address::IngressAddress;
use crate::registry::{Findings, Rejection};
use crate::source::{Name, Source};
use crate::views::gateway_api;

/// The core resources that Gateways and routes depend on.
const CORE: [&str; 3] = ["namespaces", "secrets", "services"];

pub(super) const CLASSES: &str = "gatewayclasses";
pub(super) const GATEWAYS: &str = "gateways";
const GRANTS: &str = "referencegrants";

/// Identifies an object by resource and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// One of [`PLURALS`], or `namespaces`, `secrets`, `services`, `ingresses`.
    pub plural: &'static str,
    /// The object's name. The namespace is empty for cluster-scoped objects.
    pub name: Name,
}

impl Key {
    /// Returns the key of an object, or `None` if its resource is irrelevant here.
    #[must_use]
    pub fn new(plural: &str, namespace: &str, name: &str) -> Option<Self> {
        let plural = PLURALS.into_iter().chain(CORE).find(|relevant| *relevant == plural)?;
        // The ReferenceGrants of a namespace are tracked as one dependency.
        Some(Self { plural, name: Name::new(namespace, if plural == GRANTS { "" } else { name }) })
    }

    fn is_route(&self) -> bool {
        attach::ROUTES.contains(&self.plural)
    }
}

/// Looks up objects and records them as dependencies.
pub(super) struct TrackedLookup<'a> {
    objects: &'a dyn GatewayObjects,
    dependencies: RefCell<BTreeSet<Key>>,
}

impl<'a> TrackedLookup<'a> {
    fn new(objects: &'a dyn GatewayObjects) -> Self {
        Self { objects, dependencies: RefCell::default() }
    }

    pub(super) fn track(&self, plural: &'static str, name: &Name) {
        self.dependencies.borrow_mut().insert(Key { plural, name: name.clone() });
    }

    pub(super) fn get(&self, plural: &'static str, name: &Name) -> Option<Arc<Value>> {
        self.track(plural, name);
        self.objects.get(plural, name)
    }

    pub(super) fn grants(&self, namespace: &str) -> Vec<Arc<Value>> {
        self.track(GRANTS, &Name::new(namespace, ""));
        self.objects.grants(namespace)
    }
}

/// The evaluated Gateways and routes, with their dependencies. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct GatewayEvaluator {
    /// Results that depend on all objects together, including Ingresses. The owner of the [`crate::registry::Registry`]
    /// sets this.
    pub findings: Findings,
    gateways: OrdMap<Name, Arc<Gateway>>,
    routes: OrdMap<Key, Arc<Attached>>,
    /// The dependencies of each object.
    dependencies: OrdMap<Key, Arc<BTreeSet<Key>>>,
    /// The dependents of each object.
    dependents: OrdMap<Key, OrdSet<Key>>,
}

impl GatewayEvaluator {
    /// Re-evaluates the dependents of the changed objects. Returns the objects whose source or status may have changed.
    pub fn update(&mut self, objects: &dyn GatewayObjects, changed: impl IntoIterator<Item = Key>) -> BTreeSet<Key> {
        let mut due = BTreeSet::new();
        for key in changed {
            // A Gateway's routes are added below, and only if the change affects them.
            if key.plural != GATEWAYS {
                due.extend(self.dependents.get(&key).into_iter().flatten().cloned());
            }
            due.insert(key);
        }

        // Evaluate Gateways first, because routes depend on their listeners.
        let gateways: Vec<Key> = due.iter().filter(|key| key.plural == GATEWAYS).cloned().collect();
        for key in gateways {
            let before = self.gateways.get(&key.name).cloned();
            self.evaluate_gateway(objects, &key);
            let after = self.gateways.get(&key.name);
            if before.as_ref().map(|gateway| gateway.for_routes()) != after.map(|gateway| gateway.for_routes()) {
                due.extend(self.dependents.get(&key).into_iter().flatten().cloned());
            }
        }

        // A Gateway's status counts its attached routes.
        let mut to_recount = BTreeSet::new();
        for key in due.iter().filter(|key| key.is_route()) {
            let before = self.routes.get(key).cloned();
            self.evaluate_route(objects, key);
            let after = self.routes.get(key);
            if before.as_ref().map(|route| &route.listener_indexes) != after.map(|route| &route.listener_indexes) {
                for route in before.iter().chain(after) {
                    to_recount.extend(route.listener_indexes.keys().cloned());
                }
            }
        }

        due.extend(to_recount.into_iter().map(|name| Key { plural: GATEWAYS, name }));
        due.retain(|key| PLURALS.contains(&key.plural) && key.plural != GRANTS);
        due
    }

    /// Returns whether a change to this object can affect the result.
    #[must_use]
    pub fn is_relevant(&self, key: &Key) -> bool {
        PLURALS.contains(&key.plural) || self.dependents.contains_key(key)
    }

    /// Iterates over the names of mesh's Gateways.
    pub fn gateways(&self) -> impl Iterator<Item = &Name> {
        self.gateways.keys()
    }

    /// Returns whether Mesh serves any Ingress or Gateway.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        !self.findings.ingresses.is_empty() || !self.gateways.is_empty()
    }

    /// Returns an object's contribution to the routing table.
    #[must_use]
    pub fn source(&self, key: &Key) -> Option<Source> {
        match key.plural {
            GATEWAYS => self.gateways.get(&key.name).map(|gateway| gateway.source()),
            _ => self.routes.get(key).and_then(|route| route.source.clone()),
        }
    }

    /// Returns an evaluated Gateway and the certificate Secrets that its listeners serve.
    #[must_use]
    pub fn gateway(&self, name: &Name) -> Option<(&Value, BTreeSet<Name>)> {
        self.gateways.get(name).map(|gateway| (&*gateway.object, gateway.secrets().collect()))
    }

    /// Returns the status that an object should have, if mesh is responsible for it.
    #[must_use]
    pub fn desired_status(
        &self,
        plural: &str,
        object: Arc<Value>,
        addresses: &[IngressAddress],
    ) -> Option<DesiredStatus> {
        let key = Key::new(plural, api::meta::namespace(&object), api::meta::name(&object))?;
        let rejection = self.findings.rejections.get(&key).cloned().unwrap_or_default();

        let status = match key.plural {
            CLASSES if class::is_ours(&object) => class::status(&object),
            CLASSES => return None,
            GATEWAYS => self.gateways.get(&key.name)?.status(addresses, &self.attached(&key), &rejection.hosts),
            _ => route_status(self.routes.get(&key)?, &object, &rejection),
        };
        Some(DesiredStatus { object, status })
    }

    /// Returns one listener index for each route attachment to a Gateway.
    fn attached(&self, gateway: &Key) -> Vec<usize> {
        let routes = self.dependents.get(gateway).into_iter().flatten().filter_map(|key| self.routes.get(key));
        routes.filter_map(|route| route.listener_indexes.get(&gateway.name)).flatten().copied().collect()
    }

    /// Reads a Gateway again, or forgets it if it is gone or its class is not Mesh's.
    fn evaluate_gateway(&mut self, objects: &dyn GatewayObjects, key: &Key) {
        let lookup = TrackedLookup::new(objects);
        let evaluated = lookup.get(GATEWAYS, &key.name).and_then(|object| {
            let class = lookup.get(CLASSES, &class_of(&object))?;
            class::is_ours(&class).then(|| Gateway::read(object, &class, &lookup))
        });

        match evaluated {
            Some(gateway) => _ = self.gateways.insert(key.name.clone(), Arc::new(gateway)),
            None => _ = self.gateways.remove(&key.name),
        }
        self.record_dependencies(key, lookup);
    }

    fn evaluate_route(&mut self, objects: &dyn GatewayObjects, key: &Key) {
        let lookup = TrackedLookup::new(objects);
        let route = lookup.get(key.plural, &key.name);
        match route.and_then(|route| attach::attach(key.plural, gateway_api::Route(&route), &self.gateways, &lookup)) {
            Some(attached) => _ = self.routes.insert(key.clone(), Arc::new(attached)),
            None => _ = self.routes.remove(key),
        }
        self.record_dependencies(key, lookup);
    }

    /// Records the dependencies of `key`, or clears them if the object was deleted.
    fn record_dependencies(&mut self, key: &Key, lookup: TrackedLookup<'_>) {
        let exists = lookup.objects.get(key.plural, &key.name).is_some();
        let mut dependencies = if exists { lookup.dependencies.into_inner() } else { BTreeSet::new() };
        dependencies.remove(key);

        let before = self.dependencies.remove(key).unwrap_or_default();
        for gone in before.difference(&dependencies) {
            let Some(dependents) = self.dependents.get_mut(gone) else { continue };
            dependents.remove(key);
            if dependents.is_empty() {
                self.dependents.remove(gone);
            }
        }
        for new in dependencies.difference(&before) {
            self.dependents.entry(new.clone()).or_default().insert(key.clone());
        }

        if exists {
            self.dependencies.insert(key.clone(), Arc::new(dependencies));
        }
    }
}

/// Returns a route's status. A rejection by the registry overrides the acceptance by each parent.
fn route_status(route: &Attached, object: &Value, rejection: &Rejection) -> Value {
    let mut parents = route.parents.clone();
    if let Some((reason, message)) = rejection.messages().first() {
        for parent in &mut parents {
            // `Accepted` is the first condition of each parent.
            let accepted = &mut parent["conditions"][0];
            if accepted["status"] == "True" {
                *accepted = condition("Accepted", false, reason, message, object);
            }
        }
    }

    json!({ "parents": parents })
}
