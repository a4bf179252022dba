//! Evaluates all Gateways and routes once, and then incrementally.
//!
//! Each evaluation records the objects that it looked up, including missing ones. A change therefore re-evaluates only
//! its dependents: a route only itself, a Service the routes that refer to it, and a Gateway its routes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde_json::{Value, json};

use super::attach::{self, Attached};
use super::listener::Gateway;
use super::{PLURALS, Said, World, class, class_of, condition};
use crate::entrance::Entrance;
use crate::registry::Findings;
use crate::source::{Name, Source};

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
        let plural = PLURALS.into_iter().chain(CORE).find(|known| *known == plural)?;
        // The ReferenceGrants of a namespace are tracked as one dependency.
        Some(Self { plural, name: Name::new(namespace, if plural == GRANTS { "" } else { name }) })
    }

    fn is_route(&self) -> bool {
        attach::ROUTES.contains(&self.plural)
    }
}

/// Looks up objects and records them as dependencies.
pub(super) struct Looking<'a> {
    world: &'a dyn World,
    seen: RefCell<BTreeSet<Key>>,
}

impl<'a> Looking<'a> {
    fn new(world: &'a dyn World) -> Self {
        Self { world, seen: RefCell::default() }
    }

    pub(super) fn note(&self, plural: &'static str, name: &Name) {
        self.seen.borrow_mut().insert(Key { plural, name: name.clone() });
    }

    pub(super) fn get(&self, plural: &'static str, name: &Name) -> Option<Arc<Value>> {
        self.note(plural, name);
        self.world.get(plural, name)
    }

    pub(super) fn grants(&self, namespace: &str) -> Vec<Arc<Value>> {
        self.note(GRANTS, &Name::new(namespace, ""));
        self.world.grants(namespace)
    }
}

/// The evaluated Gateways and routes, with their dependencies. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Judge {
    /// Results that depend on all objects together, including Ingresses. The owner of the [`crate::registry::Registry`]
    /// sets this.
    pub findings: Findings,
    gateways: OrdMap<Name, Arc<Gateway>>,
    routes: OrdMap<Key, Arc<Attached>>,
    /// The dependencies of each object.
    seen: OrdMap<Key, Arc<BTreeSet<Key>>>,
    /// The dependents of each object.
    seen_by: OrdMap<Key, OrdSet<Key>>,
}

impl Judge {
    /// Re-evaluates the dependents of the changed objects. Returns the objects whose source or status may have changed.
    pub fn update(&mut self, world: &dyn World, changed: impl IntoIterator<Item = Key>) -> BTreeSet<Key> {
        let mut due = BTreeSet::new();
        for key in changed {
            if key.plural != GATEWAYS {
                due.extend(self.seen_by.get(&key).into_iter().flatten().cloned());
            }
            due.insert(key);
        }
        // Evaluate Gateways first, because routes depend on their listeners.
        let gateways: Vec<Key> = due.iter().filter(|key| key.plural == GATEWAYS).cloned().collect();
        for key in gateways {
            let before = self.gateways.get(&key.name).cloned();
            self.judge_gateway(world, &key);
            let after = self.gateways.get(&key.name);
            if before.as_ref().map(|one| one.for_routes()) != after.map(|one| one.for_routes()) {
                due.extend(self.seen_by.get(&key).into_iter().flatten().cloned());
            }
        }
        let mut counted = BTreeSet::new();
        for key in due.iter().filter(|key| key.is_route()) {
            let before = self.routes.get(key).cloned();
            self.judge_route(world, key);
            let (before, after) = (before.as_deref(), self.routes.get(key).map(|route| &**route));
            if before.map(|route| &route.places) != after.map(|route| &route.places) {
                counted.extend(before.into_iter().chain(after).flat_map(|route| route.places.keys().cloned()));
            }
        }
        due.extend(counted.into_iter().map(|name| Key { plural: GATEWAYS, name }));
        due.retain(|key| PLURALS.contains(&key.plural) && key.plural != GRANTS);
        due
    }

    /// Returns whether a change to this object can affect the result.
    #[must_use]
    pub fn is_concerned(&self, key: &Key) -> bool {
        PLURALS.contains(&key.plural) || self.seen_by.contains_key(key)
    }

    /// Iterates over the names of mesh's Gateways.
    pub fn gateways(&self) -> impl Iterator<Item = &Name> {
        self.gateways.keys()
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
    pub fn said(&self, plural: &str, object: Arc<Value>, entrances: &[Entrance]) -> Option<Said> {
        let key = Key::new(plural, api::meta::namespace(&object), api::meta::name(&object))?;
        let rejection = self.findings.rejections.get(&key).cloned().unwrap_or_default();
        let status = match key.plural {
            CLASSES => class::is_ours(&object).then(|| class::status(&object)),
            GATEWAYS => {
                self.gateways.get(&key.name).map(|one| one.status(entrances, &self.attached(&key), &rejection.hosts))
            }
            _ => self.routes.get(&key).map(|route| {
                let mut parents = route.parents.clone();
                if let Some((reason, message)) = rejection.messages().first() {
                    // `Accepted` is the first condition of each parent.
                    let accepted = parents.iter_mut().map(|parent| &mut parent["conditions"][0]);
                    for accepted in accepted.filter(|accepted| accepted["status"] == "True") {
                        *accepted = condition("Accepted", false, reason, message, &object);
                    }
                }
                json!({ "parents": parents })
            }),
        };
        status.map(|status| Said { object, status })
    }

    /// Returns one listener index for each route attachment to a Gateway.
    fn attached(&self, gateway: &Key) -> Vec<usize> {
        let routes = self.seen_by.get(gateway).into_iter().flatten().filter_map(|key| self.routes.get(key));
        routes.filter_map(|route| route.places.get(&gateway.name)).flatten().copied().collect()
    }

    fn judge_gateway(&mut self, world: &dyn World, key: &Key) {
        let looking = Looking::new(world);
        let ours = looking.get(GATEWAYS, &key.name).and_then(|one| {
            let class = looking.get(CLASSES, &class_of(&one))?;
            class::is_ours(&class).then(|| Gateway::read(one, &class, &looking))
        });
        match ours {
            Some(gateway) => _ = self.gateways.insert(key.name.clone(), Arc::new(gateway)),
            None => _ = self.gateways.remove(&key.name),
        }
        self.note(key, looking);
    }

    fn judge_route(&mut self, world: &dyn World, key: &Key) {
        let looking = Looking::new(world);
        let route = looking.get(key.plural, &key.name);
        match route.and_then(|route| attach::attach(key.plural, &route, &self.gateways, &looking)) {
            Some(attached) => _ = self.routes.insert(key.clone(), Arc::new(attached)),
            None => _ = self.routes.remove(key),
        }
        self.note(key, looking);
    }

    /// Records the dependencies of `key`, or clears them if the object was deleted.
    fn note(&mut self, key: &Key, looking: Looking<'_>) {
        let is_there = looking.world.get(key.plural, &key.name).is_some();
        let mut seen = if is_there { looking.seen.into_inner() } else { BTreeSet::new() };
        seen.remove(key);
        let before = self.seen.remove(key).unwrap_or_default();
        for gone in before.difference(&seen) {
            let left = self.seen_by.remove(gone).map(|mut all| {
                all.remove(key);
                all
            });
            if let Some(left) = left.filter(|left| !left.is_empty()) {
                self.seen_by.insert(gone.clone(), left);
            }
        }
        for new in seen.difference(&before) {
            self.seen_by.entry(new.clone()).or_default().insert(key.clone());
        }
        if is_there {
            self.seen.insert(key.clone(), Arc::new(seen));
        }
    }
}
