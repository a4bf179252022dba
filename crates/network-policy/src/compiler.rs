//! Incrementally derives the rules of a node's pods and the set memberships from policies, pods and namespaces.
//!
//! A change marks the pods that it may affect, and [`Compiler::changes`] recomputes only those. Nothing is emitted
//! while there are no policies. Once there is one, every local pod gets [`Rules`], even empty ones, because the data
//! plane drops the packets of pods without rules.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use api_json::Value;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::cluster::{ClusterPolicy, Tier};
use super::node_services::NodeServices;
use super::pod::{Pod, labels};
use super::policy::{Policy, Set};
use super::proxy;
use super::rule::{Member, Rules};

/// Namespace and name.
pub type Key = (String, String);

/// Bytes of a set's hash used as its ID, enough to make collisions infeasible.
const ID_BYTES: usize = 12;

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// The [`Rules`] of a local pod. Rules with an empty key indicate that policies exist.
    Rules,
    /// A pod's set memberships ([`Member`]).
    Member,
}

/// An update for the data plane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The pod.
    pub pod: Key,
    /// The new value as JSON, or `None` if it was removed.
    pub json: Option<Vec<u8>>,
}

/// A set that rules refer to.
#[derive(Debug)]
struct UsedSet {
    set: Set,
    /// The number of pods whose rules use it.
    users: usize,
}

/// The rules that were last emitted for a pod.
#[derive(Debug)]
struct CompiledRules {
    rules: Rules,
    /// The IDs of the sets that they refer to.
    set_ids: BTreeSet<String>,
}

/// The incremental policy compiler for one node.
#[derive(Debug, Default)]
pub struct Compiler {
    policies: BTreeMap<Key, Policy>,
    /// Cluster-wide policies, by a name that also breaks priority ties.
    cluster: BTreeMap<String, ClusterPolicy>,
    /// Labels of the namespaces.
    namespaces: BTreeMap<String, Vec<(String, String)>>,
    pods: BTreeMap<Key, Pod>,
    node_services: NodeServices,
    /// The sets that rules refer to, by ID.
    sets: BTreeMap<String, UsedSet>,
    rules: BTreeMap<Key, CompiledRules>,
    members: BTreeMap<Key, Member>,
    /// Pods of this node whose policies may have changed.
    stale_rules: BTreeSet<Key>,
    /// Pods whose sets may have changed.
    stale_members: BTreeSet<Key>,
}

impl Set {
    /// Returns the set's ID, which is a hash of its definition.
    pub(crate) fn id(&self) -> String {
        Sha256::digest(self.to_string()).iter().take(ID_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }
}

impl Compiler {
    /// Sets a NetworkPolicy, or removes it with `None`.
    pub fn set_policy(&mut self, key: Key, policy: Option<&Value>) {
        let had_policies = self.has_policies();
        let namespace = key.0.clone();
        let policy = policy.map(|policy| Policy::read(&namespace, policy));

        if !replace(&mut self.policies, key, policy) {
            return;
        }
        self.mark_rules_stale(had_policies, Some(&namespace));
    }

    /// Sets a cluster-wide policy, or removes it with `None`.
    pub fn set_cluster_policy(&mut self, name: &str, policy: Option<&Value>) {
        let had_policies = self.has_policies();
        if replace(&mut self.cluster, name.to_owned(), policy.and_then(ClusterPolicy::read)) {
            self.mark_rules_stale(had_policies, None);
        }
    }

    /// Sets where the nodes serve the API and the ingress.
    pub fn set_node_services(&mut self, node_services: NodeServices) {
        if self.node_services == node_services {
            return;
        }

        for (name, pod) in node_services.listeners() {
            self.set_pod((String::new(), name.to_owned()), Some(pod));
        }
        self.node_services = node_services;
        self.mark_rules_stale(self.has_policies(), None);
    }

    /// Marks the rules of one namespace's pods, or of all pods, as stale. All are stale if the first policy was added
    /// or the last one removed.
    fn mark_rules_stale(&mut self, had_policies: bool, namespace: Option<&str>) {
        let toggled = had_policies != self.has_policies();
        let namespace = namespace.filter(|_| !toggled);
        let local = self.pods.iter().filter(|(key, pod)| pod.is_local && namespace.is_none_or(|only| key.0 == only));
        self.stale_rules.extend(local.map(|(key, _)| key.clone()));

        if toggled {
            self.stale_rules.insert(Key::default());
        }
    }

    /// Whether there is any policy.
    pub fn has_policies(&self) -> bool {
        !self.policies.is_empty() || !self.cluster.is_empty()
    }

    /// Sets a namespace, or removes it with `None`.
    pub fn set_namespace(&mut self, name: &str, namespace: Option<&Value>) {
        if replace(&mut self.namespaces, name.to_owned(), namespace.map(labels)) {
            // Its labels decide which egress rules select the proxy.
            if name == proxy::NAMESPACE {
                self.mark_rules_stale(self.has_policies(), None);
            }

            let within = self.pods.range((name.to_owned(), String::new())..).take_while(|(key, _)| key.0 == name);
            for (key, pod) in within {
                // Cluster-wide policies also select pods by namespace labels.
                if pod.is_local && !self.cluster.is_empty() {
                    self.stale_rules.insert(key.clone());
                }
                self.stale_members.insert(key.clone());
            }
        }
    }

    /// Sets a pod, or removes it with `None`.
    pub fn set_pod(&mut self, key: Key, pod: Option<Pod>) {
        let was_local = self.pods.get(&key).is_some_and(|pod| pod.is_local);
        let is_local = pod.as_ref().is_some_and(|pod| pod.is_local);

        if replace(&mut self.pods, key.clone(), pod) {
            if was_local || is_local {
                self.stale_rules.insert(key.clone());
            }
            self.stale_members.insert(key);
        }
    }

    /// Returns all changes since the last call, in the order in which they must be applied.
    ///
    /// Set members come before the rules that refer to them. The marker that policies exist is added after the rules of
    /// all pods, and removed before them.
    pub fn changes(&mut self) -> Vec<Change> {
        let mut rules: Vec<_> =
            take(&mut self.stale_rules).into_iter().filter_map(|key| self.update_rules(key)).collect();
        rules.sort_by_key(|change| change.pod == Key::default() && change.json.is_some());

        // Members are updated after the rules, which mark the members of added and dropped sets as stale.
        let members: Vec<_> =
            take(&mut self.stale_members).into_iter().filter_map(|key| self.update_member(key)).collect();

        if !self.has_policies() {
            return rules.into_iter().chain(members).collect();
        }
        members.into_iter().chain(rules).collect()
    }

    /// Recompiles a pod's rules and updates the sets that they use. Returns `None` if the rules are unchanged. The
    /// empty key is the marker that policies exist.
    fn update_rules(&mut self, key: Key) -> Option<Change> {
        let mut sets = Vec::new();
        let is_marker = key == Key::default();
        let pod = self.pods.get(&key).filter(|pod| pod.is_local);
        let rules = match pod {
            _ if !self.has_policies() => None,
            None => is_marker.then(Rules::default),
            Some(pod) => Some(self.rules_of(&key.0, pod, &mut sets)),
        };

        let before = self.rules.remove(&key);
        let set_ids: BTreeSet<String> = sets.iter().map(Set::id).collect();
        sets.into_iter().for_each(|set| self.register_set(set));
        self.update_ref_counts(&set_ids, before.as_ref().map(|before| &before.set_ids));

        let changed = rules.as_ref() != before.as_ref().map(|before| &before.rules);
        let change = changed.then(|| change(ChangeKind::Rules, &key, rules.as_ref()));
        if let Some(rules) = rules {
            self.rules.insert(key, CompiledRules { rules, set_ids });
        }
        change
    }

    /// Combines the rules of all policies that select a pod, and collects the sets that they use in `sets`.
    fn rules_of(&self, namespace: &str, pod: &Pod, sets: &mut Vec<Set>) -> Rules {
        let policies = self.policies.range((namespace.to_owned(), String::new())..);
        let policies = policies.take_while(|(key, _)| key.0 == namespace).map(|(_, policy)| policy);
        let mut rules = Rules { addresses: pod.addresses.clone(), ..Rules::default() };

        for policy in policies.filter(|policy| policy.pods.matches(&pod.labels)) {
            if let Some(ingress) = &policy.ingress {
                let connections = ingress.iter().flat_map(|rule| rule.compile(Some(pod), sets));
                // Even a policy without rules isolates the pod, so `None` becomes an empty set.
                rules.ingress.get_or_insert_default().extend(connections);
            }
            if let Some(egress) = &policy.egress {
                let implied = self.node_services.implied_rules(egress, self.namespace_labels(proxy::NAMESPACE));
                let connections = egress.iter().chain(&implied).flat_map(|rule| rule.compile(None, sets));
                rules.egress.get_or_insert_default().extend(connections);
            }
        }

        let labels = self.namespace_labels(namespace);
        for (_, policy) in ordered(&self.cluster).into_iter().filter(|(_, policy)| policy.selects(labels, pod)) {
            let tier = match policy.tier {
                Tier::Admin => &mut rules.admin,
                Tier::Baseline => &mut rules.baseline,
            };
            tier.ingress.extend(policy.ingress.iter().map(|rule| rule.compile(Some(pod), sets)));
            tier.egress.extend(policy.egress.iter().map(|rule| rule.compile(None, sets)));
        }
        rules
    }

    fn namespace_labels(&self, name: &str) -> &[(String, String)] {
        self.namespaces.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Registers a newly referenced set and marks its members as stale.
    fn register_set(&mut self, set: Set) {
        let id = set.id();
        if self.sets.contains_key(&id) {
            return;
        }

        let in_set = self.pods.iter().filter(|(key, pod)| self.is_in(&set, &key.0, pod));
        let in_set: Vec<_> = in_set.map(|(key, _)| key.clone()).collect();
        self.stale_members.extend(in_set);
        self.sets.insert(id, UsedSet { set, users: 0 });
    }

    /// Updates the sets' reference counts and drops unreferenced sets.
    fn update_ref_counts(&mut self, uses: &BTreeSet<String>, before: Option<&BTreeSet<String>>) {
        let nothing = BTreeSet::new();
        let before = before.unwrap_or(&nothing);

        for id in uses.difference(before) {
            self.sets.entry(id.clone()).and_modify(|used| used.users += 1);
        }

        for id in before.difference(uses) {
            let Some(used) = self.sets.get_mut(id) else { continue };
            used.users -= 1;
            if used.users > 0 {
                continue;
            }

            self.sets.remove(id);
            let is_in_set =
                |member: &Member| member.sets.contains(id) || member.ports.iter().any(|(set, ..)| set == id);
            let in_set = self.members.iter().filter(|(_, member)| is_in_set(member));
            self.stale_members.extend(in_set.map(|(key, _)| key.clone()));
        }
    }

    /// Returns whether a pod in `namespace` belongs to a set.
    fn is_in(&self, set: &Set, namespace: &str, pod: &Pod) -> bool {
        match set {
            _ if pod.stands_in_for(set) => true,
            Set::Within(only, pods) => only == namespace && pods.matches(&pod.labels),
            Set::Among(namespaces, pods) => {
                let namespace_labels = self.namespaces.get(namespace);
                namespace_labels.is_some_and(|labels| namespaces.matches(labels)) && pods.matches(&pod.labels)
            }
            Set::Port(protocol, name) => pod.ports_named(*protocol, name).next().is_some(),
        }
    }

    /// Recomputes the sets that a pod belongs to. Returns `None` if they are unchanged.
    fn update_member(&mut self, key: Key) -> Option<Change> {
        let member = self.pods.get(&key).map(|pod| self.member(&key.0, pod));
        let member = member.filter(|member| !(member.sets.is_empty() && member.ports.is_empty()));

        let changed = self.members.get(&key) != member.as_ref();
        let change = changed.then(|| change(ChangeKind::Member, &key, member.as_ref()));
        replace(&mut self.members, key, member);
        change
    }

    fn member(&self, namespace: &str, pod: &Pod) -> Member {
        let mut member = Member { addresses: pod.addresses.clone(), ..Member::default() };
        for (id, UsedSet { set, .. }) in self.sets.iter().filter(|(_, used)| self.is_in(&used.set, namespace, pod)) {
            match set {
                Set::Port(protocol, name) => {
                    let ports = pod.ports_named(*protocol, name).map(|number| (id.clone(), *protocol, number));
                    member.ports.extend(ports);
                }
                _ => drop(member.sets.insert(id.clone())),
            }
        }
        member
    }
}

/// Returns the policies in evaluation order: by priority, then by name.
pub(crate) fn ordered(policies: &BTreeMap<String, ClusterPolicy>) -> Vec<(&String, &ClusterPolicy)> {
    let mut ordered: Vec<_> = policies.iter().collect();
    ordered.sort_by_key(|(name, policy)| (policy.priority, *name));
    ordered
}

fn change(kind: ChangeKind, key: &Key, value: Option<&impl Serialize>) -> Change {
    // Serialization cannot fail, because all map keys are strings or numbers.
    Change { kind, pod: key.clone(), json: value.and_then(|value| serde_json::to_vec(value).ok()) }
}

/// Inserts or removes a value. Returns whether anything changed.
fn replace<K: Ord, V: PartialEq>(all: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> bool {
    match value {
        Some(value) if all.get(&key) == Some(&value) => false,
        Some(value) => {
            all.insert(key, value);
            true
        }
        None => all.remove(&key).is_some(),
    }
}
