//! Compiles the routes as a voter does, and reports the problems that `mesh status` would show.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::namespace::NAMESPACE;
use api::meta;
use api_json::{Value, json};
use api_views::{Ingress, IngressClass};
use controllers::View;
use controllers::gateway::GatewayView;
use controllers::route_problems::{self, Problem, ProxyState, Reporting};
use ingress_core::claims::{self, Sharing};
use ingress_core::classes::{self, ClassOwner, Classes, handover};
use ingress_core::gateway::{self, GatewayEvaluator, Key};
use ingress_core::registry::Registry;
use ingress_core::settings::Settings;
use ingress_core::{Name, Source, ingress};
use jiff::Timestamp;
use network_policy::proxy::{self, STAND_IN_LABEL, StandIns};
use network_policy::{ClusterPolicy, labels};

use super::snapshot::Snapshot;
use crate::inventory::Inventory;
use crate::model::{Findings, Severity};
use crate::object::{ObjectId, SYSTEM_NAMESPACE, merge};

/// The address from which the proxy connects, in the default pod range.
const PROXY_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 42, 0, 0);

/// The time of the prediction. A certificate expires at the same time in every cluster, so none counts as expired.
const NOW: Timestamp = Timestamp::UNIX_EPOCH;

const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

/// The routes of one Ingress or Gateway API object.
struct Compiled {
    id: ObjectId,
    key: Key,
    source: Option<Source>,
}

/// Reports the routing problems of `objects`, once they are added to the `existing` ones.
pub(super) fn check(objects: &[Value], existing: &[Value], cluster: &Inventory<'_>, findings: &mut Findings) {
    let mut snapshot = Snapshot::new(cluster);
    let config = snapshot.get(&CONFIG_MAP, SYSTEM_NAMESPACE, claims::CONFIG_MAP).unwrap_or_default();
    let classes: Vec<IngressClass> = snapshot.list(&INGRESS_CLASS, "").map(IngressClass::from).collect();
    let settings = Settings::read(&config).0.with_classes(&classes);

    // The newest default class wins.
    let is_default = |object: &&Value| meta::annotation(object, DEFAULT_CLASS) == Some("true");
    let default_class = existing.iter().chain(objects).rfind(is_default).map(meta::name);
    admit_ingresses(&mut snapshot, default_class, &settings.classes);

    let mut compiled = compile_gateways(&mut snapshot);
    compiled.extend(compile_ingresses(&mut snapshot, &settings));

    // Hosts go to the objects that were written first.
    let positions: BTreeMap<ObjectId, u64> = objects.iter().map(ObjectId::of).zip(1..).collect();
    let mut registry = Registry::default();
    registry.set_policy(Sharing::read(&config).0, true);
    for Compiled { id, key, source } in compiled {
        registry.set(key, source, positions.get(&id).copied().unwrap_or(0));
    }

    let mut proxy = proxy_state(&snapshot, &settings.classes);
    for key in registry.resolve() {
        let Some((source, rejection)) = registry.allowed(&key) else { continue };
        proxy.sources.insert(Name::new(&key.name.namespace, &format!("{}/{}", key.plural, key.name.name)), source);
        if rejection != Default::default() {
            snapshot.evaluator.findings.rejections.insert(key, rejection);
        }
    }
    write_gateway_statuses(&mut snapshot);

    for (object, problem) in route_problems::find(&snapshot, &proxy, NOW) {
        let id = ObjectId::of(&object);
        if let Some(severity) = severity(&problem).filter(|_| positions.contains_key(&id)) {
            findings.add(severity, id, problem.message);
        }
    }

    // A running cluster reports these only as Events.
    for id in positions.keys().filter(|id| id.kind == INGRESS.kind()) {
        let report = snapshot.evaluator.findings.ingresses.get(&Name::new(&id.namespace, &id.name));
        for (reason, message) in report.into_iter().flat_map(|report| report.messages()) {
            if reason.ends_with("Ignored") {
                findings.add(Severity::Warning, id.clone(), message);
            }
        }
    }
}

/// Returns the severity of a problem, or `None` if the review leaves it out.
fn severity(problem: &Problem) -> Option<Severity> {
    match problem.reason.as_str() {
        // These wait for an operator's pods, an issuer or a load balancer, none of which runs here.
        _ if problem.reporting == Reporting::IfLasting => None,
        "AddressPending" => None,
        // The review of each object reports this, also for a Traefik that its chart did not install.
        _ if problem.message == controllers::ingress::TRAEFIK_MISSING => None,
        // Something outside the set can still supply a missing object.
        "NoController" | "InvalidCertificateRef" | "ServiceNotFound" | "BackendNotFound" | "GatewayNotFound" => {
            Some(Severity::Warning)
        }
        reason if reason.starts_with("Certificate") => Some(Severity::Warning),
        _ => Some(Severity::Failure),
    }
}

/// Gives each Ingress the class that admission would.
fn admit_ingresses(snapshot: &mut Snapshot, default_class: Option<&str>, classes: &Classes) {
    for object in snapshot.list(&INGRESS, "").collect::<Vec<_>>() {
        let mut object = Value::clone(&object);
        if ingress::class(&object).is_empty() {
            merge(&mut object, json!({ "spec": { "ingressClassName": default_class } }));
        }

        let retained = handover::on_write(Ingress::of(&object), None, classes);
        snapshot.insert(retained.as_ref().map_or(&object, Ingress::as_value));
    }
}

fn compile_ingresses(snapshot: &mut Snapshot, settings: &Settings) -> Vec<Compiled> {
    let mut compiled = Vec::new();
    for object in snapshot.list(&INGRESS, "").collect::<Vec<_>>() {
        let class = ingress::class(&object);
        if !settings.classes.serves(class) {
            continue;
        }

        let mut parsed = ingress::read_in(&object, settings, &|key| snapshot.lookup(key));
        if settings.classes.owner(class) == Some(ClassOwner::Dedicated) {
            classes::dedicate(&mut parsed.source, class);
        }

        let id = ObjectId::of(&object);
        let name = Name::new(&id.namespace, &id.name);
        snapshot.evaluator.findings.ingresses.insert(name.clone(), parsed.report);
        compiled.push(Compiled { id, key: Key { plural: INGRESS.plural(), name }, source: Some(parsed.source) });
    }
    compiled
}

fn gateway_objects(snapshot: &Snapshot) -> Vec<(Key, Arc<Value>)> {
    let mut objects = Vec::new();
    for kind in snapshot.catalog().stored().filter(|kind| kind.group() == gateway::GROUP) {
        for object in snapshot.list(kind, "") {
            objects.extend(
                Key::new(kind.plural(), meta::namespace(&object), meta::name(&object)).map(|key| (key, object)),
            );
        }
    }
    objects
}

fn compile_gateways(snapshot: &mut Snapshot) -> Vec<Compiled> {
    let objects = gateway_objects(snapshot);
    let keys: BTreeSet<Key> = objects.iter().map(|(key, _)| key.clone()).collect();

    let mut evaluator = GatewayEvaluator::default();
    evaluator.update(&GatewayView(snapshot), keys);
    snapshot.evaluator = evaluator;

    let compiled = objects.into_iter();
    compiled
        .map(|(key, object)| Compiled { id: ObjectId::of(&object), source: snapshot.evaluator.source(&key), key })
        .collect()
}

/// The problems of Gateways and their routes are read from their conditions.
fn write_gateway_statuses(snapshot: &mut Snapshot) {
    for (key, object) in gateway_objects(snapshot) {
        let desired = snapshot.evaluator.desired_status(key.plural, object.clone(), &[]);
        if let Some(status) = desired.and_then(|desired| desired.applied(NOW)) {
            let mut object = Value::clone(&object);
            object["status"] = status;
            snapshot.insert(&object);
        }
    }
}

/// Returns the proxy as network policies see it, still without routes.
fn proxy_state(snapshot: &Snapshot, classes: &Classes) -> ProxyState {
    let labelled = snapshot.labelled(&NAMESPACE, "", &[(STAND_IN_LABEL, "true")]);
    let stand_ins = StandIns::new(
        labelled.iter().map(|namespace| labels(namespace)).collect(),
        |class| classes.serves(class) && !classes.has(ClassOwner::Dedicated),
        |name| snapshot.get(&NAMESPACE, "", name).map(|namespace| labels(&namespace)),
    );

    let pod = proxy::pod(vec![PROXY_ADDRESS.into()], Some(Arc::new(stand_ins)));
    let mut state = ProxyState { pod, ..ProxyState::default() };
    for kind in snapshot.catalog().stored().filter(|kind| kind.group() == network_policy::cluster::GROUP) {
        for object in snapshot.list(kind, "") {
            let name = ObjectId::of(&object).to_string();
            state.cluster_policies.extend(ClusterPolicy::read(&object).map(|policy| (name, policy)));
        }
    }
    state
}
