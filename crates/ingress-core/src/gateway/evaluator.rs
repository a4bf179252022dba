//! Evaluates all Gateways and routes once, and then incrementally.
//!
//! Each evaluation records the objects that it looked up, including missing ones. A change therefore re-evaluates only
//! its dependents: a route only itself, a Service the routes that refer to it, and a Gateway its routes
//! and ListenerSets.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_json::{Value, json};
use imbl::{OrdMap, OrdSet};

use super::attach::{self, Attached};
use super::backend_tls::{Policies, Policy};
use super::listener::Mode;
use super::merged::Gateway;
use super::status::Reporter;
use super::{DesiredStatus, Fault, GatewayObjects, PLURALS, class, class_of, condition_unless, parent_of, service};
use crate::ingress_address::IngressAddress;
use crate::registry::{Findings, Rejection};
use crate::source::{Forward, Forwards, Name, Source};
use crate::views::gateway_api;

/// The core resources that Gateways and routes depend on.
const CORE: [&str; 4] = ["configmaps", "namespaces", "secrets", "services"];

pub(super) const CLASSES: &str = "gatewayclasses";
pub(super) const GATEWAYS: &str = "gateways";
pub(super) const LISTENER_SETS: &str = "listenersets";
/// A route depends on all policies of a namespace, under a key with an empty name.
pub(super) const POLICIES: &str = "backendtlspolicies";
const GRANTS: &str = "referencegrants";

/// Identifies an object by resource and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// One of [`PLURALS`], a core resource that they refer to, or `ingresses`.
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

    pub(super) fn of(plural: &'static str, object: &Value) -> Self {
        Self { plural, name: Name::new(api::meta::namespace(object), api::meta::name(object)) }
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
    pub(super) fn new(objects: &'a dyn GatewayObjects) -> Self {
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
    /// The Gateway that each ListenerSet names.
    parents: OrdMap<Name, Name>,
    policies: Policies,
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
                due.extend(self.dependents_of(&key).cloned());
            }
            due.insert(key);
        }

        // Each kind depends on the results of those before it.
        let of_kind = |due: &BTreeSet<Key>, plural: &str| -> Vec<Key> {
            due.iter().filter(|key| key.plural == plural).cloned().collect()
        };
        for key in of_kind(&due, LISTENER_SETS) {
            due.extend(self.evaluate_set(objects, &key));
        }
        for key in of_kind(&due, GATEWAYS) {
            if self.evaluate_gateway(objects, &key) {
                due.extend(self.dependents_of(&key).cloned());
            }
        }

        let mut changed_policies = BTreeSet::new();
        for key in of_kind(&due, POLICIES) {
            if self.evaluate_policy(objects, &key) {
                changed_policies.insert(key.name.namespace);
            }
        }
        for namespace in &changed_policies {
            due.extend(self.policies_in(namespace));
            due.extend(self.dependents_of(&Key { plural: POLICIES, name: Name::new(namespace, "") }).cloned());
        }

        let routes: Vec<Key> = due.iter().filter(|key| key.is_route()).cloned().collect();
        for key in routes {
            let before = self.routes.get(&key).cloned().unwrap_or_default();
            self.evaluate_route(objects, &key);
            due.extend(self.affected_by_route(&before, &self.routes.get(&key).cloned().unwrap_or_default()));
        }

        due.retain(|key| PLURALS.contains(&key.plural) && key.plural != GRANTS);
        due
    }

    fn dependents_of(&self, key: &Key) -> impl Iterator<Item = &Key> + use<'_> {
        self.dependents.get(key).into_iter().flatten()
    }

    fn dependent_routes(&self, key: &Key) -> impl Iterator<Item = &Arc<Attached>> + use<'_> {
        self.dependents_of(key).filter_map(|key| self.routes.get(key))
    }

    fn policies_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = Key> + 'a {
        self.policies.in_namespace(namespace).map(|(name, _)| Key { plural: POLICIES, name: name.clone() })
    }

    /// Returns the objects whose status or source reports on a route that has changed.
    fn affected_by_route(&self, before: &Attached, after: &Attached) -> Vec<Key> {
        let mut affected = Vec::new();

        if before.listener_indexes != after.listener_indexes || before.forwarded != after.forwarded {
            for (name, indexes) in before.listener_indexes.iter().chain(&after.listener_indexes) {
                affected.push(Key { plural: GATEWAYS, name: name.clone() });

                let listeners = indexes.iter().filter_map(|index| self.gateways.get(name)?.listeners.get(*index));
                affected.extend(listeners.map(|listener| listener.owner.clone()));
            }
        }

        if before.services != after.services {
            let services = before.services.keys().chain(after.services.keys());
            let namespaces: BTreeSet<&str> = services.map(|service| service.namespace.as_str()).collect();
            affected.extend(namespaces.into_iter().flat_map(|namespace| self.policies_in(namespace)));
        }
        affected
    }

    /// Returns whether a change to this object can affect the result.
    #[must_use]
    pub fn is_relevant(&self, key: &Key) -> bool {
        PLURALS.contains(&key.plural) || self.dependents.contains_key(key)
    }

    /// Returns Mesh's Gateways and their ListenerSets.
    #[must_use]
    pub fn listener_owners(&self) -> Vec<Key> {
        let mut owners = Vec::new();
        for (name, gateway) in &self.gateways {
            owners.push(Key { plural: GATEWAYS, name: name.clone() });
            owners.extend(gateway.sets.keys().map(|name| Key { plural: LISTENER_SETS, name: name.clone() }));
        }
        owners
    }

    /// Returns whether Mesh serves any Ingress or Gateway.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        !self.findings.ingresses.is_empty() || !self.gateways.is_empty()
    }

    /// Returns the Gateway with this key, or that of the ListenerSet with it.
    fn gateway_of(&self, key: &Key) -> Option<&Arc<Gateway>> {
        match key.plural {
            GATEWAYS => self.gateways.get(&key.name),
            LISTENER_SETS => self.gateways.get(self.parents.get(&key.name)?),
            _ => None,
        }
    }

    /// Returns an object's contribution to the routing table.
    #[must_use]
    pub fn source(&self, key: &Key) -> Option<Source> {
        if let Some(route) = self.routes.get(key) {
            let is_served = !(route.source.routes.is_empty() && route.source.dedicated.is_empty());
            return is_served.then(|| route.source.clone());
        }

        let gateway = self.gateway_of(key)?;
        let forwards = if key.plural == GATEWAYS { self.forwards(key, gateway) } else { None };
        Some(Source { forwards, ..gateway.source(key)? })
    }

    /// Returns the TCP and UDP listeners of a Gateway and its ListenerSets, each with the backends of its oldest route.
    fn forwards(&self, key: &Key, gateway: &Gateway) -> Option<Forwards> {
        let mut ports = BTreeMap::new();
        for (index, listener) in gateway.listeners.iter().enumerate().filter(|(_, listener)| listener.is_served()) {
            if let Mode::Forward(protocol) = listener.mode {
                ports.insert(index, Forward { protocol, port: listener.port, backends: Vec::new() });
            }
        }
        if ports.is_empty() {
            return None;
        }

        // The sort is stable, so the name breaks a tie. The oldest route is applied last.
        let mut routes: Vec<_> = self.dependent_routes(key).collect();
        routes.sort_by_key(|route| &route.source.created);
        for route in routes.into_iter().rev() {
            for index in route.listener_indexes.get(&key.name).into_iter().flatten() {
                ports.entry(*index).and_modify(|port| port.backends.clone_from(&route.forwarded));
            }
        }

        Some(Forwards { service: service::name(&gateway.object), ports: ports.into_values().collect() })
    }

    /// Returns an evaluated Gateway or ListenerSet, and the certificate Secrets that the proxies need for it.
    #[must_use]
    pub fn certificates(&self, key: &Key) -> Option<(&Value, BTreeSet<Name>)> {
        let gateway = self.gateway_of(key)?;
        Some((gateway.owner(key)?, gateway.secrets(key).cloned().collect()))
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
            GATEWAYS => self.reporter(&key, addresses)?.gateway_status(),
            LISTENER_SETS => self.reporter(&key, addresses)?.set_status(&key)?,
            POLICIES => self.policies.status(&key.name, &object, &self.ancestors(&key.name)?)?,
            _ => route_status(self.routes.get(&key)?, &object, &rejection),
        };
        Some(DesiredStatus { object, status })
    }

    fn reporter(&self, key: &Key, addresses: &[IngressAddress]) -> Option<Reporter<'_>> {
        let gateway = self.gateway_of(key)?;
        let name = gateway.name();

        let routes = self.dependent_routes(key);
        let attached = routes.filter_map(|route| route.listener_indexes.get(&name)).flatten().copied().collect();
        Some(Reporter::new(gateway, &self.findings, attached, addresses))
    }

    /// Returns the Gateways that connect to the Services of a policy.
    fn ancestors(&self, name: &Name) -> Option<BTreeSet<&Name>> {
        let policy = self.policies.0.get(name)?;
        let routes = self.dependent_routes(&Key { plural: POLICIES, name: Name::new(&name.namespace, "") });

        let services = routes.flat_map(|route| &route.services);
        let targeted =
            services.filter(|(service, _)| service.namespace == name.namespace && policy.has_service(&service.name));
        Some(targeted.flat_map(|(_, gateways)| gateways).collect())
    }

    /// Records which Gateway a ListenerSet names, and returns it. That Gateway evaluates the listeners.
    fn evaluate_set(&mut self, objects: &dyn GatewayObjects, key: &Key) -> Option<Key> {
        let lookup = TrackedLookup::new(objects);
        let parent = lookup.get(LISTENER_SETS, &key.name).and_then(|set| parent_of(&set));

        self.parents.remove(&key.name);
        if let Some(parent) = &parent {
            lookup.track(GATEWAYS, parent);
            self.parents.insert(key.name.clone(), parent.clone());
        }

        self.record_dependencies(key, lookup);
        parent.map(|name| Key { plural: GATEWAYS, name })
    }

    /// Reads a Gateway again, or forgets it if it is gone or its class is not Mesh's. Returns whether that affects its
    /// dependents.
    fn evaluate_gateway(&mut self, objects: &dyn GatewayObjects, key: &Key) -> bool {
        let lookup = TrackedLookup::new(objects);
        let evaluated = lookup.get(GATEWAYS, &key.name).and_then(|object| {
            let class = lookup.get(CLASSES, &class_of(&object)).filter(|class| class::is_ours(class))?;

            let sets = self.dependents_of(key).filter(|dependent| dependent.plural == LISTENER_SETS);
            let sets = sets.filter_map(|set| lookup.get(LISTENER_SETS, &set.name)).collect();
            Some(Arc::new(Gateway::read(object, &class, sets, &lookup)))
        });
        self.record_dependencies(key, lookup);

        match evaluated {
            Some(after) => {
                let before = self.gateways.insert(key.name.clone(), after.clone());
                before.is_none_or(|before| !before.is_equivalent(&after))
            }
            None => self.gateways.remove(&key.name).is_some(),
        }
    }

    /// Returns whether the result has changed.
    fn evaluate_policy(&mut self, objects: &dyn GatewayObjects, key: &Key) -> bool {
        let lookup = TrackedLookup::new(objects);
        let object = lookup.get(POLICIES, &key.name);
        let after = object.map(|object| Arc::new(Policy::read(gateway_api::BackendTlsPolicy(&object), &lookup)));
        self.record_dependencies(key, lookup);

        let before = match after.clone() {
            Some(policy) => self.policies.0.insert(key.name.clone(), policy),
            None => self.policies.0.remove(&key.name),
        };
        before != after
    }

    fn evaluate_route(&mut self, objects: &dyn GatewayObjects, key: &Key) {
        let lookup = TrackedLookup::new(objects);
        let cx = attach::Context { gateways: &self.gateways, policies: &self.policies, lookup: &lookup };

        let route = lookup.get(key.plural, &key.name);
        match route.and_then(|route| attach::attach(key.plural, gateway_api::Route(&route), &cx)) {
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
    let of_registry = rejection.messages().into_iter().next().map(|(reason, message)| Fault::new(reason, message));

    if let Some(fault) = of_registry.as_ref().or(route.rejection.as_ref()) {
        for parent in &mut parents {
            // `Accepted` is the first condition of each parent.
            let accepted = &mut parent["conditions"][0];
            if accepted["status"] == "True" {
                *accepted = condition_unless("Accepted", Some(fault), object);
            }
        }
    }

    json!({ "parents": parents })
}
