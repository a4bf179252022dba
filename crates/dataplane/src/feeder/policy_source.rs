//! Feeds [`network_policy::Compiler`] and produces the policy messages for the data plane. `PolicySource` lives as
//! long as the node, and each data plane connection has its own `PolicySession`.
//!
//! The cluster's pods and namespaces are watched only while a policy exists. A local pod is included as soon as it has
//! addresses, before any of its containers starts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::kinds::namespace::NAMESPACE;
use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::pod::POD;
use api_client::{Api, ApiIdentity, Changes, Informer, Key};
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneCommand, ObjectKind};
use network_policy::proxy::StandIns;
use network_policy::{Change, ChangeKind, Compiler, Pod};
use node_base::handles::Published;
use node_base::handles::feed::Feed;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::pseudo_pods::{cluster_dns, ingress_proxies, node_services};
use crate::feeder;
use crate::feeder::kubelet_handles::KubeletHandles;
use crate::objects::stand_ins;

/// The informers from which network policies are compiled.
pub(super) struct PolicySource {
    api: Api,
    kubelet: KubeletHandles,
    policies: Informer,
    /// Includes the cluster-wide policies.
    published: watch::Receiver<Option<Arc<Published>>>,
    /// Present only while policies exist.
    informers: Mutex<Option<PeerInformers>>,
}

/// Informers for the objects that policies can select.
#[derive(Clone)]
struct PeerInformers {
    pods: Informer,
    namespaces: Informer,
}

/// The policy state of one data plane connection.
pub(super) struct PolicySession<'a> {
    source: &'a PolicySource,
    /// The members, from which the pseudo-pods get their addresses.
    feed: Option<Arc<Feed>>,
    /// Whether the compiler has the pseudo-pods of `feed`.
    has_pseudo_pods: bool,
    /// What the proxies' pseudo-pod in the compiler stands in for.
    stand_ins: Option<Arc<StandIns>>,
    compiler: Compiler,
    policies: Changes,
    /// Policies that may have changed.
    pending: BTreeSet<Key>,
    published: watch::Receiver<Option<Arc<Published>>>,
    /// The cluster-wide policies that the compiler has.
    cluster: BTreeMap<String, Arc<[u8]>>,
    following: Option<Subscriptions>,
    /// Whether the initial full sync was sent.
    sent_full_sync: bool,
}

/// Change subscriptions that are active while policies exist.
struct Subscriptions {
    informers: PeerInformers,
    pods: Changes,
    namespaces: Changes,
    /// Pods bound to this node.
    bound: Changes,
    /// Notified when a local pod gains or loses addresses.
    attached: Option<watch::Receiver<u64>>,
    attachments_changed: bool,
    /// The pods of this node that have addresses.
    local: BTreeSet<Key>,
}

impl PolicySource {
    /// Starts watching NetworkPolicies. Must be called within a Tokio runtime.
    pub(super) fn new(api: &Api, kubelet: KubeletHandles, published: watch::Receiver<Option<Arc<Published>>>) -> Self {
        let api = api.as_identity(ApiIdentity::Policies);
        Self {
            policies: Informer::start(api.clone(), &NETWORK_POLICY, "", &[]),
            api,
            kubelet,
            published,
            informers: Mutex::default(),
        }
    }

    /// Starts a session for a newly connected data plane.
    pub(super) fn session(&self) -> PolicySession<'_> {
        PolicySession {
            source: self,
            feed: None,
            has_pseudo_pods: false,
            stand_ins: None,
            compiler: Compiler::default(),
            policies: self.policies.changes(),
            pending: BTreeSet::new(),
            published: self.published.clone(),
            cluster: BTreeMap::new(),
            following: None,
            sent_full_sync: false,
        }
    }

    /// Subscribes to the pods and namespaces, and starts their informers if needed.
    fn follow(&self) -> Subscriptions {
        let informer = |kind| Informer::start(self.api.clone(), kind, "", &[]);
        let mut informers = self.informers.lock();
        let informers =
            informers.get_or_insert_with(|| PeerInformers { pods: informer(&POD), namespaces: informer(&NAMESPACE) });

        Subscriptions {
            pods: informers.pods.changes(),
            namespaces: informers.namespaces.changes(),
            informers: informers.clone(),
            bound: self.kubelet.pods.bound().changes(),
            attached: None,
            attachments_changed: true,
            local: BTreeSet::new(),
        }
    }
}

impl PolicySession<'_> {
    /// Sets the members and the cluster DNS addresses. Takes effect in the next call of [`PolicySession::next`].
    pub(super) fn set_feed(&mut self, feed: Option<Arc<Feed>>) {
        self.feed = feed;
        self.has_pseudo_pods = false;
    }

    /// Waits for the next messages to send. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Vec<DataplaneCommand> {
        self.source.policies.wait_synced().await;
        // Without the cluster-wide policies, the rules would briefly allow too much.
        drop(self.published.wait_for(Option::is_some).await);

        loop {
            self.pending.extend(self.policies.take());
            let policies = &self.source.policies;
            let cluster = cluster_policies(self.published.borrow_and_update().as_deref());
            let has_policies = !cluster.is_empty()
                || self.pending.iter().any(|(namespace, name)| policies.get(namespace, name).is_some());
            if has_policies && self.following.is_none() {
                self.following = Some(self.source.follow());
            }

            if let Some(Subscriptions { informers, .. }) = &self.following {
                informers.pods.wait_synced().await;
                informers.namespaces.wait_synced().await;
                self.source.kubelet.pods.wait_synced().await;
            }

            let changes = self.compile(cluster);
            if !self.sent_full_sync || !changes.is_empty() {
                return self.commands(changes);
            }
            self.wait().await;
        }
    }

    /// Passes all pending changes and the current `cluster` policies to the compiler, and returns what changed in its
    /// output. Stops watching pods and namespaces once no policy is left.
    fn compile(&mut self, cluster: BTreeMap<String, Arc<[u8]>>) -> Vec<Change> {
        let pending = std::mem::take(&mut self.pending);
        if self.following.is_none() {
            return Vec::new();
        }

        for (namespace, name) in pending {
            let policy = self.source.policies.get(&namespace, &name);
            self.compiler.set_policy((namespace, name), policy.as_deref());
        }
        self.set_cluster_policies(cluster);
        self.update_pseudo_pods();
        if let Some(following) = &mut self.following {
            following.compile(&self.source.kubelet, &mut self.compiler);
        }

        let changes = self.compiler.changes();
        if !self.compiler.has_policies() {
            // Stop watching the cluster's pods and namespaces.
            self.compiler = Compiler::default();
            self.has_pseudo_pods = false;
            self.cluster.clear();
            self.following = None;
            *self.source.informers.lock() = None;
        }
        changes
    }

    fn set_cluster_policies(&mut self, policies: BTreeMap<String, Arc<[u8]>>) {
        for name in self.cluster.keys().filter(|name| !policies.contains_key(*name)) {
            self.compiler.set_cluster_policy(name, None);
        }
        for (name, json) in policies.iter().filter(|(name, json)| self.cluster.get(*name) != Some(json)) {
            self.compiler.set_cluster_policy(name, serde_json::from_slice(json).ok().as_ref());
        }
        self.cluster = policies;
    }

    /// Gives the compiler the pseudo-pods, which represent DNS and the ingress proxies, if their inputs have changed.
    fn update_pseudo_pods(&mut self) {
        let Some(feed) = &self.feed else { return };
        let stand_ins = self.published.borrow().as_deref().and_then(stand_ins::decode);
        if self.has_pseudo_pods && stand_ins == self.stand_ins {
            return;
        }

        for (key, pod) in [cluster_dns(&feeder::dns(feed)), ingress_proxies(feed, stand_ins.clone())] {
            self.compiler.set_pod(key, Some(pod));
        }
        self.compiler.set_node_services(node_services(feed, stand_ins.clone()));

        self.stand_ins = stand_ins;
        self.has_pseudo_pods = true;
    }

    /// Converts changes to messages. The session's first batch is framed as a full sync, which replaces all earlier
    /// rules.
    fn commands(&mut self, changes: Vec<Change>) -> Vec<DataplaneCommand> {
        let objects = changes.into_iter().map(|Change { kind, pod: (namespace, name), json }| {
            let kind = match kind {
                ChangeKind::Rules => ObjectKind::PodRules,
                ChangeKind::Member => ObjectKind::PolicyMember,
            };
            DataplaneCommand::Object { object: ObjectRef { kind, namespace, name }, json }
        });

        if std::mem::replace(&mut self.sent_full_sync, true) {
            return objects.collect();
        }

        let begin = DataplaneCommand::BeginOf(ObjectKind::POLICIES.to_vec());
        [begin].into_iter().chain(objects).chain([DataplaneCommand::Synced]).collect()
    }

    /// Waits until any input of the compiler may have changed.
    async fn wait(&mut self) {
        let published = async {
            if self.published.changed().await.is_err() {
                // The node is shutting down.
                std::future::pending::<()>().await;
            }
        };

        match &mut self.following {
            None => tokio::select! {
                () = self.policies.wait() => {}
                () = published => {}
            },
            Some(following) => tokio::select! {
                () = self.policies.wait() => {}
                () = published => {}
                () = following.wait(&self.source.kubelet) => {}
            },
        }
    }
}

impl Subscriptions {
    /// Waits for a change of a pod or a namespace, or of the local pods' addresses.
    async fn wait(&mut self, kubelet: &KubeletHandles) {
        let attached = async {
            match &mut self.attached {
                // The sender lives as long as the network.
                Some(attached) => drop(attached.changed().await),
                // The pod network is not set up yet, so wait for that.
                None => drop(kubelet.network.subscribe().wait_for(Option::is_some).await),
            }
        };
        tokio::select! {
            () = self.pods.wait() => {}
            () = self.namespaces.wait() => {}
            () = self.bound.wait() => {}
            () = attached => self.attachments_changed = true,
        }
    }

    /// Passes pending changes to the compiler.
    fn compile(&mut self, kubelet: &KubeletHandles, compiler: &mut Compiler) {
        for (_, name) in self.namespaces.take() {
            compiler.set_namespace(&name, self.informers.namespaces.get("", &name).as_deref());
        }

        let bound = self.bound.take();
        let mut changed = self.pods.take();
        if std::mem::take(&mut self.attachments_changed) || !bound.is_empty() {
            changed.extend(self.compile_local(kubelet, compiler));
        }

        for key in changed.difference(&self.local) {
            let pod = self.informers.pods.get(&key.0, &key.1);
            compiler.set_pod(key.clone(), pod.as_deref().and_then(Pod::read));
        }
    }

    /// Updates the local pods, and returns those that are no longer local.
    fn compile_local(&mut self, kubelet: &KubeletHandles, compiler: &mut Compiler) -> BTreeSet<Key> {
        let Some(network) = kubelet.network.subscribe().borrow().clone() else { return BTreeSet::new() };
        // Subscribe before reading, so that no change is missed.
        self.attached.get_or_insert_with(|| network.changes());
        let attached: BTreeMap<String, Vec<IpAddr>> =
            network.attached().into_iter().map(|(uid, attachment)| (uid, attachment.addresses)).collect();

        let mut local = BTreeSet::new();
        for pod in kubelet.pods.list() {
            let metadata = api_views::Pod::of(&pod).metadata();
            let Some(addresses) = attached.get(metadata.uid()) else { continue };
            let Some(read) = Pod::read(&pod) else { continue };

            let key = (metadata.namespace().to_owned(), metadata.name().to_owned());
            compiler.set_pod(key.clone(), Some(Pod { addresses: addresses.clone(), is_local: true, ..read }));
            local.insert(key);
        }

        let before = std::mem::replace(&mut self.local, local);
        before.difference(&self.local).cloned().collect()
    }
}

/// Returns the cluster-wide policies, keyed by kind and name.
pub fn cluster_policies(published: Option<&Published>) -> BTreeMap<String, Arc<[u8]>> {
    let policies = published.into_iter().flatten().filter(|(object, _)| object.kind == ObjectKind::ClusterPolicy);
    policies.map(|(object, json)| (object.name.clone(), json.clone())).collect()
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use net_pod::policies::{Member, PodRules};

    use super::*;

    #[test]
    fn data_plane_parses_compiled_rules() {
        let mut compiler = Compiler::default();
        let addresses = ["10.42.0.2".parse().unwrap(), "fd42::2".parse().unwrap()];
        let pod = Pod { is_local: true, ..cluster_dns(&addresses).1 };
        compiler.set_pod(("a".into(), "p".into()), Some(pod));
        let block = json!({ "ipBlock": { "cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"] } });
        let ports = json!([{ "port": "dns", "protocol": "UDP" }, { "port": 1, "endPort": 9 }, { "protocol": "SCTP" }]);
        let policy = json!({ "spec": {
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{ "from": [block] }, {}], "egress": [{ "to": [{ "podSelector": {} }, block], "ports": ports }],
        } });
        compiler.set_policy(("a".into(), "n".into()), Some(&policy));
        let mut isolated = 0;
        let mut members = 0;
        for Change { kind: about, json, .. } in compiler.changes() {
            let json = json.unwrap();
            match about {
                ChangeKind::Rules => isolated += usize::from(PodRules::read(&json).unwrap().is_isolated()),
                ChangeKind::Member => members += Member::read(&json).unwrap().ports.len(),
            }
        }
        assert_eq!((isolated, members), (1, 1));
    }
}
