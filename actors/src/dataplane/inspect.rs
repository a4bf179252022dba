//! Traces a pod's connection through network policies, Services and the overlay, and reports what drops it. This module
//! gathers the same inputs that the data plane receives; a submodule evaluates them.

mod trace;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::api::kinds::{self, Kind};
use api_client::{ApiIdentity, Informer};
use api_json::Value;
use net_pod::services::{ObjectKey, Service, Slice};
use network_policy::{ClusterPolicy, Pod, Policy};
use supervisor::Error;
use tokio::time::timeout;
pub use trace::{ConnectionTrace, Step, TracePath};

use crate::context::Context;
use crate::dataplane::feeder;
use crate::dataplane::policy_source::cluster_policies;
use crate::dataplane::pseudo_pods::{cluster_dns, node_services};
use crate::kubelet;
use crate::proxy::routes::stand_ins;

/// Timeout for listing each kind from the API.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Traces a connection from a pod (`namespace/name`) to a pod, Service or address (`target:port`).
///
/// # Errors
/// Fails with a message for the user if the API is unavailable or either end does not exist.
pub async fn inspect(context: &Arc<Context>, from: &str, to: &str, protocol: &str) -> Result<ConnectionTrace, Error> {
    let api = kubelet::api(context);
    let all = async |face: ApiIdentity, kind: &'static Kind| {
        let informer = Informer::start(api.as_identity(face), kind, "", &[]);
        let synced = timeout(LIST_TIMEOUT, informer.wait_synced()).await;
        synced
            .map(|()| informer.list())
            .map_err(|_| format!("timed out listing the cluster's {} from the voters", kind.plural))
    };
    let (pods, namespaces, policies, services, slices) = tokio::try_join!(
        all(ApiIdentity::Policies, &kinds::pod::POD),
        all(ApiIdentity::Policies, &kinds::namespace::NAMESPACE),
        all(ApiIdentity::Policies, &kinds::network_policy::NETWORK_POLICY),
        all(ApiIdentity::Proxy, &kinds::service::SERVICE),
        all(ApiIdentity::Proxy, &kinds::endpoint_slice::ENDPOINT_SLICE),
    )?;
    let feed = context.feed.borrow().clone().ok_or("no members are known yet")?;
    let labels = |object: &Value| ::api::meta::labels(object).map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
    let ((namespace, name), dns) = cluster_dns(&feeder::dns(&feed));
    let node_services = node_services(&feed, context.routes.borrow().as_deref().and_then(stand_ins::decode));
    let mut inputs = trace::TraceInputs {
        on_node: pods.iter().filter(|pod| Pod::read(pod).is_none()).map(|pod| key(pod)).collect(),
        pods: pods.iter().filter_map(|pod| Some((key(pod), Pod::read(pod)?))).collect(),
        namespaces: namespaces.iter().map(|one| (::api::meta::name(one).to_owned(), labels(one))).collect(),
        policies: policies.iter().map(|one| (key(one), Policy::read(::api::meta::namespace(one), one))).collect(),
        cluster: cluster_policies(context.routes.borrow().as_deref())
            .into_iter()
            .filter_map(|(name, json)| Some((name, ClusterPolicy::read(&serde_json::from_slice(&json).ok()?)?)))
            .collect(),
        services: read(&services, Service::read),
        slices: read(&slices, Slice::read),
        listeners: node_services.listeners().map(|(name, pod)| (ObjectKey::new("", name), pod)).into(),
        members: feed.members.clone(),
        own: context.id(),
        paths: context.paths.borrow().clone().unwrap_or_default(),
    };
    inputs.pods.insert(ObjectKey::new(&namespace, &name), dns);

    let system_labels = inputs.namespaces.get(network_policy::proxy::NAMESPACE).cloned().unwrap_or_default();
    for policy in inputs.policies.values_mut() {
        node_services.complete(policy, &system_labels);
    }

    Ok(trace::trace(&inputs, from, to, protocol)?)
}

fn key(object: &Value) -> ObjectKey {
    ObjectKey::new(::api::meta::namespace(object), ::api::meta::name(object))
}

fn read<T, E>(objects: &[Arc<Value>], read: impl Fn(&[u8]) -> Result<Option<T>, E>) -> BTreeMap<ObjectKey, T> {
    let read = |object: &Arc<Value>| Some((key(object), read(object.to_string().as_bytes()).ok()??));
    objects.iter().filter_map(read).collect()
}
