//! Finds the network policies that keep the proxy from a backend.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::namespace::NAMESPACE;
use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::pod::POD;
use api::meta;
use ingress_core::Name;
use network_policy::proxy::{self, LabelPairs, STAND_IN_LABEL};
use network_policy::{ConnectionPeer, Direction, Pod, Policy, PolicyVerdict, Protocol, evaluate_connection};

use super::{Problem, ProxyState};
use crate::View;

/// How many of the proxies' source addresses are tried. Only an `ipBlock` can tell them apart.
const SOURCES_CHECKED_MAX: usize = 8;

/// Maximum number of policies or namespaces that a message names.
const NAMED_MAX: usize = 3;

const ALLOW_PROXY: &str = "allow ingress from the pods app.kubernetes.io/name=mesh-ingress in namespace kube-system";

/// Evaluates connections from the proxy. Parses each namespace's policies once.
pub(super) struct Checker<'a> {
    view: &'a dyn View,
    proxy: &'a ProxyState,
    /// By namespace and name.
    policies: BTreeMap<String, BTreeMap<String, Policy>>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(view: &'a dyn View, proxy: &'a ProxyState) -> Self {
        let mut policies: BTreeMap<String, BTreeMap<String, Policy>> = BTreeMap::new();
        for object in view.list(&NETWORK_POLICY, "") {
            let namespace = meta::namespace(&object);
            let policy = Policy::read(namespace, &object);
            policies.entry(namespace.to_owned()).or_default().insert(meta::name(&object).to_owned(), policy);
        }

        Self { view, proxy, policies }
    }

    /// Returns a problem if the proxy cannot connect to a port of one of a Service's pods.
    pub(super) fn check(&self, service: &Name, pod: &str, port: u16) -> Option<Problem> {
        let Name { namespace, name } = service;
        if !self.policies.contains_key(namespace) && self.proxy.cluster_policies.is_empty() {
            return None;
        }

        let pod = Pod::read(&*self.view.get(&POD, namespace, pod)?)?;
        let blocks = format!("blocks the ingress proxy from port {port} of the pods of Service {namespace}/{name}");

        let message = self.verdicts(namespace, &pod, port).into_iter().find_map(|verdict| match verdict {
            PolicyVerdict::Open | PolicyVerdict::Passes(_) => None,
            PolicyVerdict::Denied(rule) => Some(format!("{rule} {blocks}; in an earlier rule, {ALLOW_PROXY}")),
            PolicyVerdict::Dropped(isolating) => {
                let named = isolating[..isolating.len().min(NAMED_MAX)].join(", ");
                let hint = self.stand_in_hint(namespace, &isolating).unwrap_or_default();
                Some(format!("NetworkPolicy {named} {blocks}; {ALLOW_PROXY}{hint}"))
            }
        })?;
        Some(Problem::new("BlockedByNetworkPolicy", message))
    }

    /// Evaluates a connection from each of the first few nodes.
    fn verdicts(&self, namespace: &str, pod: &Pod, port: u16) -> Vec<PolicyVerdict> {
        let labels = self.namespace_labels(namespace);
        let proxy_labels = self.namespace_labels(proxy::NAMESPACE);

        // The proxy prefers IPv4.
        let has_ipv4 = pod.addresses.iter().any(|address| address.is_ipv4());
        let sources = self.proxy.pod.addresses.iter().filter(|address| address.is_ipv4() == has_ipv4);

        let verdicts = sources.take(SOURCES_CHECKED_MAX).map(|&address| {
            evaluate_connection(
                &self.proxy.cluster_policies,
                self.policies.get(namespace).into_iter().flatten().map(|(name, policy)| (name.as_str(), policy)),
                (&labels, pod),
                Direction::Ingress,
                ConnectionPeer { address, pod: Some((proxy::NAMESPACE, &proxy_labels, &self.proxy.pod)) },
                (Protocol::Tcp, port),
            )
        });
        verdicts.collect()
    }

    fn namespace_labels(&self, name: &str) -> LabelPairs {
        self.view.get(&NAMESPACE, "", name).map(|namespace| network_policy::labels(&namespace)).unwrap_or_default()
    }

    /// Suggests the stand-in label if the policies admit an empty namespace, where the old controller may have run.
    fn stand_in_hint(&self, namespace: &str, isolating: &[String]) -> Option<String> {
        let policies = self.policies.get(namespace)?;
        let admitted: BTreeSet<&str> =
            isolating.iter().filter_map(|name| policies.get(name)).flat_map(Policy::admitted_namespaces).collect();

        let is_empty = |name: &&str| *name != proxy::NAMESPACE && self.view.list(&POD, name).next().is_none();
        let empty: Vec<&str> = admitted.into_iter().filter(is_empty).take(NAMED_MAX).collect();
        if empty.is_empty() {
            return None;
        }

        Some(format!(
            ". If Mesh replaces a controller in namespace {}, an administrator can instead give that namespace the \
             label {STAND_IN_LABEL}=true, creating it if necessary. Either fix admits the routes of every class",
            empty.join(" or ")
        ))
    }
}
