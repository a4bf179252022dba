//! Incrementally derives the ingress configuration from this node's state. A change costs only as much as the objects
//! that depend on it.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use ::acme::{ACCOUNT, NAMESPACE};
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::node::NODE;
use api::kinds::secret::{SECRET, decoded};
use api_json::json;
use api_views::Secret;
use apiserver::object;
use cluster_view::snapshot::Snapshot;
use controllers::gateway::{GatewayView, relevant_state};
use dataplane::objects::{cluster_object, custom_dns, stand_ins};
use ingress_core::acme::{self, DesiredCertificates};
use ingress_core::claims::{Claim, Sharing};
use ingress_core::gateway::{GROUP, GatewayEvaluator, Key};
use ingress_core::registry::{Registry, Rejection};
use ingress_core::{Name, Source, ingress};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use node_base::handles::{HOST_CLAIMS, Published, RequestedCertificates};
use store::{Event, Record, View};

use super::claims::{self, ENFORCED};
use super::classes::ClassAddresses;
use super::ingresses::{Ingresses, lookup, settings_key};
use super::policies::Policies;
use super::{ExcludedNodes, workers};

/// The objects to reread.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    ingresses: BTreeSet<Name>,
    /// The IngressClasses, their Services, Traefik's routes or the settings.
    classes: bool,
    dns: bool,
    policies: bool,
    namespaces: bool,
    /// Gateway API objects, the objects that they refer to, and the Secrets of any route.
    others: BTreeSet<Key>,
    /// Stored host claims, by their keys.
    claims: BTreeMap<store::Key, Claim>,
    /// The shared hosts, or whether ownership is enforced.
    ownership: bool,
    /// Which members may serve.
    pub(super) workers: bool,
}

impl PendingChanges {
    /// Marks everything as changed.
    pub(super) fn all(view: &View) -> Self {
        let mut all =
            Self { classes: true, dns: true, policies: true, ownership: true, workers: true, ..Self::default() };
        for record in view.range(&format!("{GROUP}/"), None) {
            let parts = api::key::parse(&record.key);
            all.others.extend(parts.and_then(|parts| Key::new(parts.plural, parts.namespace, parts.name)));
        }
        all
    }

    pub(super) fn is_empty(&self) -> bool {
        let is_flagged = self.classes || self.dns || self.policies || self.namespaces || self.ownership || self.workers;
        !is_flagged && self.ingresses.is_empty() && self.others.is_empty() && self.claims.is_empty()
    }
}

/// The derived ingress configuration and its dependency indexes.
#[derive(Debug, Default)]
pub(super) struct RouteReader {
    /// The objects sent to all nodes.
    pub(super) published: Published,
    /// Evaluates Gateways and their routes.
    pub(super) evaluator: GatewayEvaluator,
    /// The requested ACME certificates.
    pub(super) requested: Arc<RequestedCertificates>,
    /// Host ownership and the memory budget of regular expressions.
    pub(super) registry: Registry,
    /// The revision that was read last.
    revision: u64,
    ingresses: Ingresses,
    addresses: ClassAddresses,
    /// The Secrets that each object refers to. `secret_users` is the reverse index.
    secrets_of: BTreeMap<ObjectRef, BTreeSet<Name>>,
    secret_users: BTreeMap<Name, BTreeSet<ObjectRef>>,
    acme_requests: BTreeMap<ObjectRef, DesiredCertificates>,
    policies: Policies,
}

impl RouteReader {
    /// Records what an event may affect. Most Secrets are not certificates of any route.
    pub(super) fn on_event(&self, event: &Event, changed: &mut PendingChanges) {
        let subject = event.subject();
        if subject.key.starts_with(HOST_CLAIMS) {
            changed.claims.extend(claims::read(subject).map(|(claim, _)| (subject.key.clone(), claim)));
            return;
        }

        changed.ownership |= &*subject.key == ENFORCED || subject.key == settings_key();
        changed.classes |= subject.key == settings_key() || self.addresses.is_affected_by(event);
        changed.dns |= subject.key == custom_dns::key();
        changed.ingresses.extend(self.ingresses.dependents(&subject.key));
        changed.workers |= subject.key.starts_with(membership_core::keys::MEMBERS);

        let Some(parts) = api::key::parse(&subject.key) else { return };
        let namespace_prefix = &subject.key[..subject.key.len() - parts.name.len()];
        changed.ingresses.extend(self.ingresses.dependents(namespace_prefix));
        changed.namespaces |= parts.plural == api::kinds::namespace::NAMESPACE.plural();
        changed.workers |= parts.plural == NODE.plural() && workers::is_relabelled(event);

        if self.policies.is_affected_by(&parts, event) {
            changed.policies = true;
        } else if parts.plural == INGRESS_CLASS.plural() {
            changed.classes = true;
        } else if parts.plural == INGRESS.plural() {
            changed.ingresses.insert(Name::new(parts.namespace, parts.name));
        } else if let Some(key) = Key::new(parts.plural, parts.namespace, parts.name)
            && (self.is_used_secret(&key) || self.affects_gateways(parts.group, &key, event))
        {
            changed.others.insert(key);
        }
    }

    fn is_used_secret(&self, key: &Key) -> bool {
        key.plural == SECRET.plural() && (self.secret_users.contains_key(&key.name) || is_account(&key.name))
    }

    /// Returns whether an event changes an object of the Gateway API, or the part of another object that Gateways
    /// depend on.
    fn affects_gateways(&self, group: &str, key: &Key, event: &Event) -> bool {
        if !self.evaluator.is_relevant(key) {
            return false;
        }

        let state = |record: &Arc<Record>| relevant_state(&object::decode(record));
        group == GROUP || event.old.as_ref().map(state) != event.new.as_ref().map(state)
    }

    /// Rereads the changed objects. Returns those whose status may have changed.
    pub(super) fn read(&mut self, view: &View, snapshot: &Snapshot<'_>, mut changed: PendingChanges) -> BTreeSet<Key> {
        if changed.dns {
            self.publish(&custom_dns::object(), custom_dns::encode(view));
        }
        if changed.classes && self.ingresses.read_settings(view) {
            let prefix = object::prefix(&INGRESS, "");
            let all = view.range(&prefix, None).filter_map(|record| api::key::parse(&record.key));
            changed.ingresses.extend(all.map(|parts| Name::new(parts.namespace, parts.name)));
        }

        // `secrets` collects the Secrets whose certificates must be published again, which happens last.
        let secrets = changed.others.iter().filter(|key| key.plural == SECRET.plural());
        let mut secrets: BTreeSet<Name> = secrets.map(|key| key.name.clone()).collect();
        for name in changed.ingresses {
            self.read_ingress(view, name, &mut secrets);
        }

        let mut status_changed = self.evaluator.update(&GatewayView(snapshot), changed.others);
        for key in &status_changed {
            self.read_gateway_object(view, key, &mut secrets);
        }

        if changed.ownership {
            self.read_ownership(view);
        }
        for (key, claim) in changed.claims {
            let stored = view.get(&key).and_then(|record| claims::read(record));
            self.registry.set_stored(claim, stored.map(|(_, grant)| grant));
        }

        self.revision = view.revision().0;
        let resolved = self.registry.resolve();
        let has_requests = resolved.iter().any(|key| self.acme_requests.contains_key(&route(key.plural, &key.name)));
        for key in resolved {
            if self.publish_allowed(&key) {
                status_changed.insert(key);
            }
        }

        if changed.classes || changed.workers {
            self.addresses = ClassAddresses::read(snapshot);
        }
        self.publish_cluster_source(view, snapshot, &mut secrets);
        self.publish_stand_ins(view, changed.classes || changed.namespaces);

        if changed.policies {
            self.publish_policies(view);
        }

        if !secrets.is_empty() || has_requests {
            for secret in &secrets {
                self.publish_certificate(view, secret);
            }
            self.update_acme(view);
        }
        status_changed
    }

    /// Registers the result of evaluating a Gateway API object.
    fn read_gateway_object(&mut self, view: &View, key: &Key, secrets: &mut BTreeSet<Name>) {
        let owner = route(key.plural, &key.name);
        if let Some((gateway, used)) = self.evaluator.certificates(key) {
            let acme_requests = acme::of_gateway(gateway);
            self.set_certificates(owner, used, acme_requests, secrets);
        } else {
            self.set_certificates(owner, BTreeSet::new(), DesiredCertificates::new(), secrets);
        }

        self.register(view, GROUP, key.clone(), self.evaluator.source(key));
    }

    /// Translates one Ingress again, or forgets it if it is not served. Adds the Secrets whose use has changed to
    /// `secrets`.
    fn read_ingress(&mut self, view: &View, name: Name, secrets: &mut BTreeSet<Name>) {
        let (object, parsed) = self.ingresses.read(view, &name).unzip();
        let (source, report) = parsed.map(|parsed| (parsed.source, parsed.report)).unzip();

        let reports = &mut self.evaluator.findings.ingresses;
        match report {
            Some(report) => reports.insert(name.clone(), report),
            None => reports.remove(&name),
        };

        // A canary has no listeners, and uses the certificates of its primary.
        let owner = route(INGRESS.plural(), &name);
        if let Some(object) = object
            && source.as_ref().is_some_and(has_listeners)
        {
            let used = ingress::secrets(&object).map(|secret| Name::new(&name.namespace, secret)).collect();
            self.set_certificates(owner, used, acme::of_ingress(&object), secrets);
        } else {
            self.set_certificates(owner, BTreeSet::new(), DesiredCertificates::new(), secrets);
        }

        self.register(view, INGRESS.group(), Key { plural: INGRESS.plural(), name }, source);
    }

    fn publish_policies(&mut self, view: &View) {
        let update = self.policies.read(view);
        for object in &update.removed {
            self.publish(object, None);
        }
        for (object, json) in update.current {
            self.publish(&object, Some(json));
        }
    }

    /// Divides the hosts between the proxy and Traefik again, and publishes the cluster-wide source with the result.
    fn publish_cluster_source(&mut self, view: &View, snapshot: &Snapshot<'_>, secrets: &mut BTreeSet<Name>) {
        self.addresses.divide(view, snapshot, &self.ingresses.settings, &self.registry);
        self.evaluator.findings.contested_hosts = self.addresses.contested.clone().into_iter().collect();
        self.evaluator.findings.misdirected_hosts =
            self.addresses.termination.misdirected.clone().into_iter().collect();

        let certificates = self.addresses.termination.hosts.values().cloned().collect();
        self.set_certificates(cluster_object(), certificates, DesiredCertificates::new(), secrets);

        let source = self.addresses.cluster_source(&self.ingresses.settings);
        self.publish(&cluster_object(), source.and_then(|source| serde_json::to_vec(&source).ok()));
    }

    /// Publishes which ingress controllers the proxy stands in for in network policies. There are none while it serves
    /// nothing.
    fn publish_stand_ins(&mut self, view: &View, are_inputs_changed: bool) {
        let object = stand_ins::object();

        if !self.evaluator.has_routes() {
            self.publish(&object, None);
        } else if are_inputs_changed || !self.published.contains_key(&object) {
            self.publish(
                &object,
                stand_ins::encode(view, &self.ingresses.settings.classes, self.addresses.shares_ports()),
            );
        }
    }

    /// Sets the workers that may not serve.
    pub(super) fn exclude(&mut self, excluded_nodes: BTreeSet<String>) {
        self.evaluator.findings.excluded_nodes = excluded_nodes.iter().cloned().collect();
        let list = (!excluded_nodes.is_empty()).then_some(ExcludedNodes { excluded_nodes });
        self.publish(&ExcludedNodes::object(), list.map(|list| serde_json::to_vec(&list).unwrap_or_default()));
    }

    /// Passes an object's routes to the registry of host claims, with the revision that decides which claim is older.
    fn register(&mut self, view: &View, group: &str, key: Key, source: Option<Source>) {
        let record = view.get(&format!("{group}/{}/{}/{}", key.plural, key.name.namespace, key.name.name));
        // An old object makes a new claim when its class or its Gateway changes. That claim is no older than the last read.
        let revision = record.map_or(view.revision().0, |record| record.modified.0).max(self.revision + 1);
        self.registry.set(key, source, revision);
    }

    fn read_ownership(&mut self, view: &View) {
        let (sharing, _) = Sharing::read(&lookup(view, &settings_key()).unwrap_or_default());
        self.registry.set_policy(sharing, view.get(ENFORCED).is_some());

        // From the same view: enforcement without the claims that were stored before it would deny them.
        for (claim, grant) in view.range(HOST_CLAIMS, None).filter_map(|record| claims::read(record)) {
            self.registry.set_stored(claim, Some(grant));
        }
    }

    /// Publishes what the registry allows of an object. Returns whether its rejection status changed.
    fn publish_allowed(&mut self, key: &Key) -> bool {
        let (source, rejection) = self.registry.allowed(key).unzip();
        let json = source.map(|source| serde_json::to_vec(&source).unwrap_or_default());
        self.publish(&route(key.plural, &key.name), json);

        let rejection = rejection.filter(|rejection| *rejection != Rejection::default());
        let rejections = &mut self.evaluator.findings.rejections;
        let before = match rejection.clone() {
            Some(rejection) => rejections.insert(key.clone(), rejection),
            None => rejections.remove(key),
        };
        before != rejection
    }

    /// Sets the Secrets and ACME certificates that one object requests. Adds the affected Secrets to `secrets`.
    fn set_certificates(
        &mut self,
        owner: ObjectRef,
        mut used: BTreeSet<Name>,
        acme_requests: DesiredCertificates,
        secrets: &mut BTreeSet<Name>,
    ) {
        used.extend(acme_requests.keys().cloned());

        let before = self.secrets_of.remove(&owner).unwrap_or_default();
        for removed in before.difference(&used) {
            if let Entry::Occupied(mut users) = self.secret_users.entry(removed.clone()) {
                users.get_mut().remove(&owner);
                if users.get().is_empty() {
                    users.remove();
                }
            }
        }
        for added in used.difference(&before) {
            self.secret_users.entry(added.clone()).or_default().insert(owner.clone());
        }
        secrets.extend(before.symmetric_difference(&used).cloned());

        let previous = self.acme_requests.remove(&owner).unwrap_or_default();
        if previous != acme_requests {
            secrets.extend(previous.into_keys().chain(acme_requests.keys().cloned()));
        }

        if !used.is_empty() {
            self.secrets_of.insert(owner.clone(), used);
        }
        if !acme_requests.is_empty() {
            self.acme_requests.insert(owner, acme_requests);
        }
    }

    /// Sets a published object, or removes it if `json` is `None`.
    fn publish(&mut self, object: &ObjectRef, json: Option<Vec<u8>>) {
        match json {
            // Keep the same allocation for an unchanged value, because consumers compare pointers first.
            Some(json) if self.published.get(object).is_some_and(|published| **published == *json) => {}
            Some(json) => _ = self.published.insert(object.clone(), json.into()),
            None if self.published.contains_key(object) => _ = self.published.remove(object),
            None => {}
        }
    }

    fn publish_certificate(&mut self, view: &View, secret: &Name) {
        let object =
            ObjectRef { kind: ObjectKind::Certificate, namespace: secret.namespace.clone(), name: secret.name.clone() };
        let record = if self.secret_users.contains_key(secret) { secret_record(view, secret) } else { None };
        self.publish(&object, record.map(certificate));
    }

    /// Updates the ACME challenge route and the set of certificates to request.
    fn update_acme(&mut self, view: &View) {
        let mut desired = DesiredCertificates::new();
        for requests in self.acme_requests.values() {
            acme::merge(&mut desired, requests.clone());
        }
        for (secret, request) in &mut desired {
            let foreign = request.hosts.iter().filter(|host| !self.registry.holds(&secret.namespace, host));
            request.foreign = foreign.cloned().collect();
        }

        self.publish_challenges(view, &desired);

        let mut requested = RequestedCertificates::new();
        for (secret, request) in desired {
            let modified = secret_record(view, &secret).map(|record| record.modified);
            requested.insert(secret, (request, modified));
        }
        self.requested = Arc::new(requested);
    }

    /// Publishes the route that responds to HTTP-01 challenges.
    fn publish_challenges(&mut self, view: &View, desired: &DesiredCertificates) {
        let account = if desired.is_empty() { None } else { secret_record(view, &Name::new(NAMESPACE, ACCOUNT)) };
        let thumbprint = account.and_then(|record| decoded(&object::decode(record), "thumbprint")).unwrap_or_default();
        let hosts = desired.values().flat_map(|request| request.hosts.difference(&request.foreign).cloned()).collect();

        let source = acme::challenge_source(&String::from_utf8_lossy(&thumbprint), hosts);
        let json = source.map(|source| serde_json::to_vec(&source).unwrap_or_default());
        self.publish(&route("acme", &Name::new(NAMESPACE, "answers")), json);
    }
}

fn is_account(name: &Name) -> bool {
    name.namespace == NAMESPACE && name.name == ACCOUNT
}

fn has_listeners(source: &Source) -> bool {
    !source.listeners.is_empty() || source.dedicated.iter().any(|part| !part.listeners.is_empty())
}

fn secret_record<'a>(view: &'a View, name: &Name) -> Option<&'a Arc<Record>> {
    view.get(&object::key(&SECRET, &name.namespace, &name.name))
}

/// Returns the name under which an object's routes are published.
fn route(plural: &str, name: &Name) -> ObjectRef {
    let Name { namespace, name } = name;
    ObjectRef { kind: ObjectKind::Route, namespace: namespace.clone(), name: format!("{plural}/{name}") }
}

/// Serializes a TLS Secret for the data plane, with the Secret's field names.
fn certificate(record: &Arc<Record>) -> Vec<u8> {
    let secret = Secret::from(object::decode(record));
    let field = |name: &str| secret.data().get(name).cloned().unwrap_or_default();
    json!({ "tls.crt": field("tls.crt"), "tls.key": field("tls.key") }).to_string().into_bytes()
}
