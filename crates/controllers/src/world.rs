//! An in-memory `View` for tests. It describes plans with one line per action.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::catalog::Catalog;
use api::kinds::{Kind, OWNER_INDEX};
use api::meta;
use api_json::{Value, json};
use ingress_core::gateway::GatewayEvaluator;
use jiff::Timestamp;

use crate::{Action, Change, Cluster, Controller, Key, Object, Patch, Plan, Target, View};

mod apply;

/// Objects by storage prefix, namespace and name.
#[derive(Debug)]
pub(crate) struct World {
    catalog: Arc<Catalog>,
    objects: BTreeMap<(String, String, String), Object>,
    cluster: Cluster,
    failure: Option<String>,
    evaluator: GatewayEvaluator,
    now: Timestamp,
    set_back_at: Option<Timestamp>,
}

impl Default for World {
    fn default() -> Self {
        let default_tolerations = crate::view::DefaultTolerations {
            replaceable: jiff::SignedDuration::from_secs(10),
            ordinary: jiff::SignedDuration::from_secs(300),
        };
        Self {
            catalog: Catalog::built_in(),
            objects: BTreeMap::new(),
            cluster: Cluster { root_ca_pem: "PEM".into(), default_tolerations, ..Cluster::default() },
            failure: None,
            evaluator: GatewayEvaluator::default(),
            now: Timestamp::UNIX_EPOCH,
            set_back_at: None,
        }
    }
}

/// Returns a terminating object.
pub(crate) fn dying(finalizers: &[&str]) -> Value {
    json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": finalizers } })
}

/// Fills in the metadata of a stored object. The UID is `u-<name>`.
fn complete(kind: &Kind, namespace: &str, name: &str, mut object: Value) -> Value {
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind().into();
    meta::set_name(&mut object, name);
    meta::set_namespace(&mut object, namespace);
    meta::set_uid(&mut object, format!("u-{name}"));
    meta::set_resource_version(&mut object, "1");
    object
}

fn prefix(kind: &Kind) -> String {
    kind.storage_prefix().expect("a stored kind").to_owned()
}

impl World {
    pub(crate) fn with(mut self, kind: &Kind, namespace: &str, name: &str, object: Value) -> Self {
        let object = Arc::new(complete(kind, namespace, name, object));
        self.objects.insert((prefix(kind), namespace.into(), name.into()), object);
        self
    }

    pub(crate) fn with_custom_kinds(self, kinds: &[Kind]) -> Self {
        Self { catalog: Catalog::with(kinds.iter().cloned()).into(), ..self }
    }

    pub(crate) fn member(mut self, member: crate::view::Member) -> Self {
        self.cluster.members.push(member);
        self
    }

    pub(crate) fn set_outage(&mut self, name: &str, outage: Option<crate::view::Outage>) {
        self.cluster.members.iter_mut().find(|member| member.name == name).expect("a member").outage = outage;
    }

    pub(crate) fn lan_address(mut self, node: &str, ip: &str) -> Self {
        self.cluster.lan_addresses.insert(node.to_owned(), vec![ip.parse().expect("an address")]);
        self
    }

    pub(crate) fn voters(mut self, ids: &[&str]) -> Self {
        self.cluster.voters = ids.iter().map(|id| (*id).to_owned()).collect();
        self
    }

    pub(crate) fn leader_started_at(mut self, second: i64) -> Self {
        self.cluster.leader_started_at = Timestamp::from_second(second).ok();
        self
    }

    pub(crate) fn dns(mut self, addresses: &[&str]) -> Self {
        self.cluster.dns = addresses.iter().map(|address| address.parse().expect("an address")).collect();
        self
    }

    pub(crate) fn without(mut self, kind: &Kind, namespace: &str, name: &str) -> Self {
        self.objects.remove(&(prefix(kind), namespace.into(), name.into()));
        self
    }

    pub(crate) fn object(&self, kind: &Kind, namespace: &str, name: &str) -> Object {
        self.get(kind, namespace, name).unwrap_or_else(|| panic!("{} {namespace}/{name} does not exist", kind.plural()))
    }

    pub(crate) fn with_evaluator(self, evaluator: GatewayEvaluator) -> Self {
        Self { evaluator, ..self }
    }

    /// Simulates that the last plan failed with this error.
    pub(crate) fn failed(mut self, why: &str) -> Self {
        self.failure = Some(why.into());
        self
    }

    /// Sets the time, in seconds since the Unix epoch.
    pub(crate) fn at(mut self, second: i64) -> Self {
        self.now = Timestamp::from_second(second).expect("a valid timestamp");
        self
    }

    pub(crate) fn set_time(&mut self, now: Timestamp) {
        self.now = now;
    }

    /// Sets the clock back. Stored times that lie in the future count from this moment.
    pub(crate) fn set_back_to(self, second: i64) -> Self {
        let world = self.at(second);
        Self { set_back_at: Some(world.now), ..world }
    }

    pub(crate) fn plan(&self, controller: &Controller, key: &Key) -> Plan {
        (controller.reconcile)(self, key, self.now)
    }

    /// Describes the actions that a controller plans for a key.
    pub(crate) fn planned(&self, controller: &Controller, key: &Key) -> Vec<String> {
        each(self.plan(controller, key).actions).iter().map(describe).collect()
    }

    /// Returns the keys that a change enqueues in an empty world.
    pub(crate) fn keys(
        controller: &Controller,
        kind: &Kind,
        namespace: &str,
        name: &str,
        old: Option<Value>,
        new: Option<Value>,
    ) -> Vec<Key> {
        Self::default().enqueued(controller, kind, namespace, name, old, new)
    }

    /// Returns the keys that a change enqueues.
    pub(crate) fn enqueued(
        &self,
        controller: &Controller,
        kind: &Kind,
        namespace: &str,
        name: &str,
        old: Option<Value>,
        new: Option<Value>,
    ) -> Vec<Key> {
        let whole = |object: Option<Value>| object.map(|object| Arc::new(complete(kind, namespace, name, object)));
        let change = Changed { kind, namespace, name, old: whole(old), new: whole(new), world: self };
        let watches = controller.watches.iter();
        let concerned = watches.filter(|watch| watch.kinds.includes(kind));
        let mut keys = Vec::new();
        concerned.for_each(|watch| (watch.keys)(&change, &mut keys));
        keys
    }
}

/// Flattens chained actions.
fn each(actions: Vec<Action>) -> Vec<Action> {
    let both = |action: Action| {
        let (first, second) = action.split();
        std::iter::once(first).chain(second)
    };
    actions.into_iter().flat_map(both).collect()
}

fn describe(action: &Action) -> String {
    let at = |namespace: &str, name: &str| match namespace {
        "" => name.to_owned(),
        namespace => format!("{namespace}/{name}"),
    };
    let describe_target = |target: &Target| format!("{} {}", target.kind.plural(), at(&target.namespace, &target.name));
    match action {
        Action::Create { kind, namespace, object } => {
            format!("create {} {}", kind.plural(), at(namespace, meta::name(object)))
        }
        Action::Update { kind, part, object } => {
            let part = if part.is_empty() { String::new() } else { format!("/{part}") };
            format!("update {}{part} {}", kind.plural(), at(meta::namespace(object), meta::name(object)))
        }
        Action::Patch { target, patch: Patch::Merge(patch) | Patch::Json(patch), .. } => {
            format!("patch {} {patch}", describe_target(target))
        }
        Action::ForceDelete { target, .. } => format!("remove {}", describe_target(target)),
        Action::Delete { target, propagation, .. } => {
            format!("delete {} {}", describe_target(target), propagation.map_or("", |how| how.as_str()))
        }
        Action::DeleteAggregated { namespace, api_services } => {
            format!("delete aggregated {namespace} {}", api_services.join(" "))
        }
        Action::SignToken(secret) => format!("sign {}", at(meta::namespace(secret), meta::name(secret))),
        Action::RemoveData { node, handle, .. } => format!("remove data {node} {handle}"),
        Action::Event(event) => format!("event {}: {}", event.reason, event.message),
        Action::Then(first, second) => format!("{}, then {}", describe(first), describe(second)),
    }
}

impl View for World {
    fn rebase(&self, stored: Timestamp) -> Timestamp {
        self.set_back_at.filter(|_| stored > self.now).unwrap_or(stored)
    }

    fn calendar(&self, now: Timestamp) -> Option<crate::view::Calendar> {
        Some(crate::view::Calendar { now, steady_since: self.set_back_at.unwrap_or(now) })
    }

    fn gateway_evaluator(&self) -> GatewayEvaluator {
        self.evaluator.clone()
    }

    fn revision(&self) -> u64 {
        1
    }

    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Object> {
        self.objects.get(&(prefix(kind), namespace.to_owned(), name.to_owned())).cloned()
    }

    fn list<'a>(&'a self, kind: &'a Kind, namespace: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        let of = move |(of, within, _): &(String, String, String)| {
            *of == prefix(kind) && (namespace.is_empty() || within == namespace)
        };
        Box::new(self.objects.iter().filter(move |(key, _)| of(key)).map(|(_, object)| object.clone()))
    }

    fn by_owner<'a>(&'a self, uid: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        Box::new(
            self.catalog().stored().flat_map(move |kind| self.by_index(kind, OWNER_INDEX, uid).collect::<Vec<_>>()),
        )
    }

    fn by_index<'a>(&'a self, kind: &'a Kind, index: &'a str, value: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        let index = kind.indexes().iter().find(|row| row.name == index);
        let found =
            move |object: &Object| index.is_some_and(|index| (index.values)(object).iter().any(|found| found == value));
        Box::new(self.list(kind, "").filter(found))
    }

    fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}

struct Changed<'a> {
    kind: &'a Kind,
    namespace: &'a str,
    name: &'a str,
    old: Option<Object>,
    new: Option<Object>,
    world: &'a World,
}

impl Change for Changed<'_> {
    fn kind(&self) -> &Kind {
        self.kind
    }

    fn catalog(&self) -> &Catalog {
        &self.world.catalog
    }

    fn namespace(&self) -> &str {
        self.namespace
    }

    fn name(&self) -> &str {
        self.name
    }

    fn before(&self) -> Option<Object> {
        self.old.clone()
    }

    fn after(&self) -> Option<Object> {
        self.new.clone()
    }

    fn removed(&self) -> bool {
        self.new.is_none()
    }

    fn list_in_namespace(&self, kind: &Kind) -> Vec<Object> {
        self.world.list(kind, self.namespace).collect()
    }

    fn by_index(&self, kind: &Kind, index: &str, value: &str) -> Vec<Object> {
        self.world.by_index(kind, index, value).collect()
    }
}
