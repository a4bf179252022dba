//! Derives the addresses of dedicated Ingress classes, and the division of the ports that are shared with Traefik.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api::meta;
use api_json::Value;
use api_views::{Ingress, IngressClass};
use apiserver::object;
use cluster_view::snapshot::Snapshot;
use controllers::View as _;
use controllers::ingress::{class_addresses, is_class_service, is_traefik_service, with_aliases};
use ingress_core::Source;
use ingress_core::certificate::Certificate;
use ingress_core::classes::shared_ports::{ROUTE_PLURALS, Receiver, SharedPorts, object_hosts};
use ingress_core::classes::termination::{TLS_PLURALS, Termination, TraefikTls};
use ingress_core::classes::{self, ClassOwner, Classes};
use ingress_core::ingress::{self, MIDDLEWARE_GROUPS};
use ingress_core::registry::Registry;
use ingress_core::settings::{ProxySettings, Settings};
use store::{Event, View};

/// Returns the storage prefixes of Traefik's routes and TLS settings.
pub(super) fn route_prefixes() -> impl Iterator<Item = String> {
    MIDDLEWARE_GROUPS.into_iter().flat_map(|group| {
        ROUTE_PLURALS.into_iter().chain(TLS_PLURALS).map(move |plural| api::key::resource(group, plural))
    })
}

/// The addresses that are not simply the proxy's on every node.
#[derive(Debug, Default)]
pub(super) struct ClassAddresses {
    /// One source for each dedicated class.
    dedicated: Vec<Source>,
    shared: Option<SharedPorts>,
    /// The hosts that both Mesh and Traefik have, and which of them receives each.
    pub(super) contested: BTreeMap<String, Receiver>,
    tls: TraefikTls,
    pub(super) termination: Termination,
}

impl ClassAddresses {
    pub(super) fn read(snapshot: &Snapshot<'_>) -> Self {
        let mut dedicated = Vec::new();
        for class in snapshot.list(&INGRESS_CLASS, "").map(IngressClass::from) {
            if ClassOwner::of(&class) == ClassOwner::Dedicated {
                let addresses = with_aliases(snapshot, class_addresses(snapshot, &class));
                dedicated.push(classes::address_source(class.metadata().name(), addresses));
            }
        }

        Self { dedicated, shared: controllers::ingress::shared_ports(snapshot), ..Self::default() }
    }

    /// Returns whether an event concerns the Service of a class, or Traefik's Service, routes or certificates.
    pub(super) fn is_affected_by(&self, event: &Event) -> bool {
        let Some(parts) = api::key::parse(&event.subject().key) else { return false };
        if parts.plural == SECRET.plural() {
            return self.tls.secrets().any(|secret| secret.namespace == parts.namespace && secret.name == parts.name);
        }
        if parts.plural != SERVICE.plural() {
            return ROUTE_PLURALS.contains(&parts.plural) || TLS_PLURALS.contains(&parts.plural);
        }

        let mut versions = event.old.iter().chain(&event.new);
        is_class_service(parts.namespace, parts.name)
            || versions.any(|record| is_traefik_service(&object::decode(record)))
    }

    /// Returns whether the proxy and Traefik serve the same addresses.
    pub(super) fn shares_ports(&self) -> bool {
        self.shared.is_some()
    }

    /// Divides the hosts again. This reads every Ingress, but only in a cluster that shares its ports.
    pub(super) fn divide(&mut self, view: &View, snapshot: &Snapshot<'_>, settings: &Settings, registry: &Registry) {
        let Some(shared) = &mut self.shared else { return };

        let mut traefik_hosts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        self.tls = TraefikTls::default();
        for object in traefik_objects(view, snapshot, &settings.classes) {
            self.tls.add(&object);
            for host in object_hosts(&object) {
                traefik_hosts.entry(host).or_default().insert(meta::namespace(&object).to_owned());
            }
        }

        let sources: Vec<Source> = registry.all_allowed().collect();
        self.contested = shared.divide(&sources, &traefik_hosts);

        self.termination = self.tls.decide(shared, |name| {
            let secret = snapshot.get(&SECRET, &name.namespace, &name.name).unwrap_or_default();
            Certificate::of_secret(&secret).map(|certificate| certificate.names).unwrap_or_default()
        });
    }

    /// Returns the cluster-wide source: the proxies' settings and these addresses. Returns `None` if it is empty.
    pub(super) fn cluster_source(&self, settings: &Settings) -> Option<Source> {
        // Without a host of its own, the proxy would only be a detour.
        let has_own_hosts = |shared: &SharedPorts| shared.hosts_of(Receiver::Mesh).next().is_some();
        let shared_ports = self.shared.clone().filter(has_own_hosts);

        let mut source = shared_ports.as_ref().map(|shared| shared.source(&self.termination)).unwrap_or_default();
        source.dedicated.extend(self.dedicated.iter().flat_map(|class| class.dedicated.clone()));

        let proxy = ProxySettings { shared_ports, ..settings.proxy.clone() };
        source.settings = (proxy != ProxySettings::default()).then_some(proxy);

        (source != Source::default()).then_some(source)
    }
}

/// Returns the Ingresses that only Traefik serves, and its routes and TLS settings.
fn traefik_objects(view: &View, snapshot: &Snapshot<'_>, classes: &Classes) -> Vec<Value> {
    let ingresses = snapshot.list(&INGRESS, "").map(Ingress::from);
    let ingresses = ingresses
        .filter(|ingress| classes.is_for_traefik(ingress) && !classes.serves(ingress::class(ingress.as_value())));
    let mut objects: Vec<Value> = ingresses.map(Value::from).collect();

    // From the store, because the API server may not have loaded their CRDs yet.
    for prefix in route_prefixes() {
        objects.extend(view.range(&prefix, None).map(|record| object::decode(record)));
    }

    objects
}
