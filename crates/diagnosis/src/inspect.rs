//! Traces a pod's connection through network policies, Services and the overlay, and reports what drops it. This module
//! gathers the same inputs that the data plane receives; a submodule evaluates them.

mod application;
mod trace;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::{self, Kind};
use api::meta;
use api_client::{Api, ApiIdentity, Informer};
use api_json::Value;
use dataplane::feeder;
use dataplane::feeder::policy_source::cluster_policies;
use dataplane::feeder::pseudo_pods::{cluster_dns, node_services};
use dataplane::objects::stand_ins;
use net_pod::dataplane::ObjectKind;
use net_pod::services::{Forwards, ObjectKey, Service, Slice};
use network_policy::{ClusterPolicy, Pod, Policy, labels};
use node_base::handles::{Published, PublishedRoutes};
use supervisor::Error;
use tokio::time::timeout;

use crate::applications::Applications;
use node_base::handles::problems::WorkloadStatus;
pub use trace::ConnectionTrace;

/// Timeout for listing each kind from the API.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Traces a connection from a pod (`namespace/name`) to a pod, Service or address (`target:port`).
///
/// # Errors
/// Fails with a message for the user if the API is unavailable or either end does not exist.
pub async fn inspect(
    client: &Api,
    applications: &Applications,
    routes: &PublishedRoutes,
    from: &str,
    to: &str,
    protocol: &str,
) -> Result<ConnectionTrace, Error> {
    let (pods, namespaces, policies, services, slices) = tokio::try_join!(
        list(client, ApiIdentity::Policies, &kinds::pod::POD),
        list(client, ApiIdentity::Policies, &kinds::namespace::NAMESPACE),
        list(client, ApiIdentity::Policies, &kinds::network_policy::NETWORK_POLICY),
        list(client, ApiIdentity::Proxy, &kinds::service::SERVICE),
        list(client, ApiIdentity::Proxy, &kinds::endpoint_slice::ENDPOINT_SLICE),
    )?;

    let Applications { members, paths, .. } = applications;
    let feed = members.feed.get().ok_or("no members are known yet")?;
    let routes = routes.get();
    let node_services = node_services(&feed, routes.as_deref().and_then(stand_ins::decode));

    let mut inputs = trace::TraceInputs {
        on_node: pods.iter().filter(|pod| Pod::read(pod).is_none()).map(|pod| key(pod)).collect(),
        pods: pods.iter().filter_map(|pod| Some((key(pod), Pod::read(pod)?))).collect(),
        namespaces: namespaces.iter().map(|namespace| (meta::name(namespace).to_owned(), labels(namespace))).collect(),
        policies: policies.iter().map(|policy| (key(policy), Policy::read(meta::namespace(policy), policy))).collect(),
        cluster: cluster_policies(routes.as_deref())
            .into_iter()
            .filter_map(|(name, json)| Some((name, ClusterPolicy::read(&serde_json::from_slice(&json).ok()?)?)))
            .collect(),
        services: read(&services, Service::read),
        slices: read(&slices, Slice::read_any),
        forwards: forwards(routes.as_deref()),
        listeners: node_services.listeners().map(|(name, pod)| (ObjectKey::new("", name), pod)).into(),
        domain: feed.cluster.as_ref().map(|cluster| cluster.domain.clone()).unwrap_or_default(),
        members: feed.members.clone(),
        local_node: members.local_id,
        paths: paths.get().unwrap_or_default(),
    };

    let ((namespace, name), dns) = cluster_dns(&feeder::dns(&feed));
    inputs.pods.insert(ObjectKey::new(&namespace, &name), dns);

    let system_labels = inputs.namespaces.get(network_policy::proxy::NAMESPACE).cloned().unwrap_or_default();
    for policy in inputs.policies.values_mut() {
        node_services.complete(policy, &system_labels);
    }

    let mut trace = trace::trace(&inputs, from, to, protocol)?;
    application::check_listeners(applications, &mut trace, protocol).await;
    trace.applications = application::behind(&inputs, from, to, applications.failing().await.unwrap_or_default());
    Ok(trace)
}

async fn list(client: &Api, identity: ApiIdentity, kind: &Kind) -> Result<Vec<Arc<Value>>, Error> {
    let informer = Informer::start(client.as_identity(identity), kind, "", &[]);
    if timeout(LIST_TIMEOUT, informer.wait_synced()).await.is_err() {
        return Err(format!("timed out listing the cluster's {} from the voters", kind.plural()).into());
    }
    Ok(informer.list())
}

fn forwards(published: Option<&Published>) -> Vec<Forwards> {
    let routes = published.into_iter().flatten().filter(|(object, _)| object.kind == ObjectKind::Route);
    routes.filter_map(|(_, json)| Forwards::read(json).ok()?).collect()
}

fn key(object: &Value) -> ObjectKey {
    ObjectKey::new(meta::namespace(object), meta::name(object))
}

/// Parses objects as the data plane does, and skips those that it would ignore.
fn read<T, E>(objects: &[Arc<Value>], parse: impl Fn(&[u8]) -> Result<Option<T>, E>) -> BTreeMap<ObjectKey, T> {
    let mut parsed = BTreeMap::new();
    for object in objects {
        if let Ok(Some(value)) = parse(object.to_string().as_bytes()) {
            parsed.insert(key(object), value);
        }
    }
    parsed
}
