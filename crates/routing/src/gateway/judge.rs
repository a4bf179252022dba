//! All Gateways and routes, judged once and then as they change. Main type: [`Judge`].
//!
//! Whatever is judged notes what it looked at, there or not. So a change costs what hangs on it: a route costs itself, a Service the
//! routes that name it, a Gateway its own routes.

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

/// Kinds of others that matter here.
const CORE: [&str; 3] = ["namespaces", "secrets", "services"];

pub(super) const CLASSES: &str = "gatewayclasses";
pub(super) const GATEWAYS: &str = "gateways";
const GRANTS: &str = "referencegrants";

/// An object, by its kind's plural and its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// One of [`PLURALS`], or `namespaces`, `secrets`, `services`, `ingresses`.
    pub plural: &'static str,
    /// Its name; without a namespace where it is in none.
    pub name: Name,
}

impl Key {
    /// Of an object that may matter; `None` for all other kinds.
    #[must_use]
    pub fn new(plural: &str, namespace: &str, name: &str) -> Option<Self> {
        let plural = PLURALS.into_iter().chain(CORE).find(|known| *known == plural)?;
        // Those of a namespace are looked at together.
        Some(Self { plural, name: Name::new(namespace, if plural == GRANTS { "" } else { name }) })
    }

    fn is_route(&self) -> bool {
        attach::ROUTES.contains(&self.plural)
    }
}

/// The world, and what of it was looked at.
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

/// See the file's head. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Judge {
    /// What follows from all objects together, Ingresses included. Whoever keeps the [`crate::registry::Registry`] sets it.
    pub findings: Findings,
    gateways: OrdMap<Name, Arc<Gateway>>,
    routes: OrdMap<Key, Arc<Attached>>,
    /// What each looked at.
    seen: OrdMap<Key, Arc<BTreeSet<Key>>>,
    /// By whom each was looked at.
    seen_by: OrdMap<Key, OrdSet<Key>>,
}

impl Judge {
    /// Judges anew what hangs on these objects. Returns those of which something else may be true now.
    pub fn update(&mut self, world: &dyn World, changed: impl IntoIterator<Item = Key>) -> BTreeSet<Key> {
        let mut due = BTreeSet::new();
        for key in changed {
            if key.plural != GATEWAYS {
                due.extend(self.seen_by.get(&key).into_iter().flatten().cloned());
            }
            due.insert(key);
        }
        // First: routes look at their listeners.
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

    /// Whether a change of this object may matter.
    #[must_use]
    pub fn is_concerned(&self, key: &Key) -> bool {
        PLURALS.contains(&key.plural) || self.seen_by.contains_key(key)
    }

    /// Every Gateway of ours.
    pub fn gateways(&self) -> impl Iterator<Item = &Name> {
        self.gateways.keys()
    }

    /// What an object contributes to what is served.
    #[must_use]
    pub fn source(&self, key: &Key) -> Option<Source> {
        match key.plural {
            GATEWAYS => self.gateways.get(&key.name).map(|gateway| gateway.source()),
            _ => self.routes.get(key).and_then(|route| route.source.clone()),
        }
    }

    /// A Gateway of ours as it was judged, and the Secrets that its listeners show.
    #[must_use]
    pub fn gateway(&self, name: &Name) -> Option<(&Value, BTreeSet<Name>)> {
        self.gateways.get(name).map(|gateway| (&*gateway.object, gateway.secrets().collect()))
    }

    /// The status that an object should have, where that is ours to say.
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

    /// How many routes each listener of a Gateway has, by its place.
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

    /// Takes note of what was looked at for `key`; nothing where it is gone.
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
