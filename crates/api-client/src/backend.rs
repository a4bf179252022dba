//! Routes a node's API calls to the local API server or to a voter.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::Kind;
use api_common::client::LocalClient;
use api_common::request::{Change, ChangeStream, Items, Verb};
use api_common::{ApiError, object};
use api_json::{Value, json};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use net_cluster::failover::Failover;
use net_cluster::rpc::CallError;
use net_cluster::{Dial, NodeId};
use tokio::time::timeout;
use tracing::debug;

use super::encoded::EventCache;
use super::projection::project;
use super::wire::{API_CALL, API_WATCH, ApiIdentity, Call, Reply, Request, WatchEvent, WireEvent};

/// Returns the local API client, or `None` while this node serves no API.
pub type Local = Arc<dyn LocalServer>;

/// Access to the API server in this process. Implemented for closures that return a client while the server runs.
pub trait LocalServer: Send + Sync {
    /// Returns a client that acts as `identity` of the node `name`, or `None` if no API server is running.
    fn client(&self, identity: ApiIdentity, name: &str) -> Option<Box<dyn LocalClient>>;
}

impl<C: LocalClient, F: Fn() -> Option<C> + Send + Sync> LocalServer for F {
    fn client(&self, identity: ApiIdentity, name: &str) -> Option<Box<dyn LocalClient>> {
        self().map(|client| client.as_user(identity.user(name), identity.agent()))
    }
}

/// Timeout for one call to a voter. It covers the voter's wait for a quorum (10 s) and a slow network.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Batches of watch events. The end of the stream is not an error, and the caller should watch again.
pub type EventStream = BoxStream<'static, Vec<WatchEvent>>;

/// Executes a node's API calls.
pub trait Backend: Send + Sync + 'static {
    /// Executes one call and returns the object or `List`.
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Value, ApiError>>;
    /// Starts a watch.
    fn watch(&self, call: Call) -> BoxFuture<'_, Result<EventStream, ApiError>>;
}

/// Returns the voters other than this node, in order of preference.
pub type Voters = Arc<dyn Fn() -> Vec<NodeId> + Send + Sync>;

/// A [`Backend`] that uses the local API server if there is one, and otherwise a voter.
pub struct ClusterBackend {
    /// This node's name.
    pub name: String,
    /// The local API, if any.
    pub local: Local,
    /// Opens channels to other members.
    pub dial: Arc<dyn Dial>,
    /// The voters to call.
    pub voters: Voters,
    failover: Failover<NodeId>,
}

impl ClusterBackend {
    /// Creates a backend for the node `name`.
    pub fn new(name: String, local: Local, dial: Arc<dyn Dial>, voters: Voters) -> Self {
        Self { name, local, dial, voters, failover: Failover::default() }
    }

    fn client(&self, identity: ApiIdentity) -> Option<Box<dyn LocalClient>> {
        self.local.client(identity, &self.name)
    }

    /// Tries each voter in turn until one responds. An attempt returns `None` if the voter is not serving the API.
    async fn call_voters<T, F>(&self, attempt: impl Fn(NodeId) -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<Option<T>, CallError>>,
    {
        let mut why = String::from("no voter is known");
        for voter in self.failover.order((self.voters)()) {
            match timeout(CALL_TIMEOUT, attempt(voter)).await {
                Ok(Ok(Some(response))) => return Ok(response),
                Ok(Ok(None)) => why = format!("{voter} is not serving the API"),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => why = format!("{voter} did not respond within {CALL_TIMEOUT:?}"),
            }

            debug!(%voter, why, "voter did not respond");
            self.failover.on_failure(voter);
        }

        Err(ApiError::unavailable(format!("no voter responded: {why}")))
    }
}

impl Backend for ClusterBackend {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Value, ApiError>> {
        Box::pin(async move {
            if let Some(client) = self.client(call.identity) {
                return call_local(&*client, call).await;
            }

            let request = &Request::from(&call);
            let attempt = |voter| async move {
                // An API error is the voter's response, so it is wrapped in `Some` and no other voter is tried.
                Ok(match API_CALL.call(&*self.dial, voter, request).await? {
                    Reply::Done(object) => Some(Ok(object)),
                    Reply::Refused(status) => Some(Err(ApiError::from(*status))),
                    Reply::Elsewhere => None,
                })
            };
            self.call_voters(attempt).await?
        })
    }

    fn watch(&self, call: Call) -> BoxFuture<'_, Result<EventStream, ApiError>> {
        Box::pin(async move {
            if let Some(client) = self.client(call.identity) {
                let feed = watch_local(&*client, call).await?;
                let feed = stream::unfold(feed, |mut feed| async move { Some((feed.next().await?, feed)) });
                return Ok(feed.boxed());
            }

            let request = &Request::from(&call);
            let attempt = |voter| async move {
                let (sender, mut batches) = API_WATCH.open(&*self.dial, voter).await?;
                // The voter ends the watch when `hold` is dropped, so the stream keeps it.
                let hold = sender.send(request).await?;

                let first = batches.receive().await?.ok_or(CallError::Closed)?.into_events()?;
                Ok(watch_events(first).map(|first| (first, (hold, batches))))
            };

            let (first, watch) = self.call_voters(attempt).await?;
            let rest = stream::unfold(watch, |(hold, mut batches)| async move {
                let events = batches.receive().await.ok()??.into_events().ok()?;
                Some((watch_events(events)?, (hold, batches)))
            });
            Ok(stream::iter([first]).chain(rest).boxed())
        })
    }
}

/// Converts a voter's events. Returns `None` if the voter is not serving the API.
fn watch_events(events: Vec<WireEvent>) -> Option<Vec<WatchEvent>> {
    let convert = |wire_event| match wire_event {
        WireEvent::Put(object) => Some(WatchEvent::Put(object)),
        WireEvent::Gone(object) => Some(WatchEvent::Deleted(object)),
        WireEvent::Bookmark { revision, initial } => Some(WatchEvent::Bookmark { revision, initial }),
        WireEvent::Failed(status) => Some(WatchEvent::Failed(ApiError::from(*status))),
        WireEvent::Elsewhere => None,
    };
    events.into_iter().map(convert).collect()
}

/// Executes a call through the local pipeline.
pub(super) async fn call_local(client: &dyn LocalClient, call: Call) -> Result<Value, ApiError> {
    let Call { kind, namespace, name, subresource, patch, body, .. } = &call;
    let parameters: Vec<(&str, &str)> = call.parameters.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    match call.verb {
        Verb::Get => client.get(kind, namespace, name).await,
        Verb::List => Ok(list(kind, &client.list(kind, namespace, &parameters).await?)),
        Verb::Create if subresource.is_empty() => client.create(kind, namespace, body).await,
        Verb::Create => client.create_part(kind, namespace, name, subresource, body).await,
        Verb::Update => client.update(kind, subresource, body).await,
        Verb::Patch => client.patch(kind, namespace, name, subresource, body, *patch).await,
        Verb::Delete => client.delete(kind, namespace, name, body).await,
        Verb::Watch | Verb::DeleteCollection | Verb::Options => Err(ApiError::method_not_allowed()),
    }
}

fn list(kind: &Kind, items: &Items) -> Value {
    let objects: Vec<Value> = items.records.iter().map(|record| object::served(kind, record)).collect();
    json!({
        "apiVersion": kind.api_version(),
        "kind": kind.list_kind(),
        "metadata": { "resourceVersion": items.revision.0.to_string(), "continue": items.continue_token },
        "items": objects,
    })
}

/// Starts a watch through the local pipeline.
pub(super) async fn watch_local(client: &dyn LocalClient, call: Call) -> Result<LocalWatch, ApiError> {
    let parameters: Vec<(&str, &str)> = call.parameters.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    let feed = client.watch(&call.kind, &call.namespace, &parameters).await?;
    Ok(LocalWatch { kind: call.kind.clone(), identity: call.identity, feed: Some(feed) })
}

/// A watch on this node's own API.
pub(super) struct LocalWatch {
    kind: Kind,
    identity: ApiIdentity,
    /// `None` after the watch has ended.
    feed: Option<Box<dyn ChangeStream>>,
}

impl LocalWatch {
    async fn next(&mut self) -> Option<Vec<WatchEvent>> {
        let changes = self.changes().await?;
        Some(changes.into_iter().map(|change| self.to_event(change)).collect())
    }

    /// Returns the next changes, or `None` once the watch has ended. Cancel safe.
    pub(super) async fn changes(&mut self) -> Option<Vec<Change>> {
        let changes = self.feed.as_mut()?.next().await;
        self.feed.take_if(|_| changes.is_none());
        changes
    }

    /// Encodes a change for another member.
    pub(super) fn encode(&self, change: Change, encoded: &EventCache) -> Bytes {
        let event = || WireEvent::from(self.to_event(change.clone()));
        match &change {
            // A kubelet usually watches only its own objects, so those are not cached.
            _ if self.identity == ApiIdentity::Kubelet => EventCache::encode(&event()),
            Change::Added(record) | Change::Modified(record) => {
                encoded.get(&self.kind, self.identity, record, None, event)
            }
            Change::Deleted(record, at) => encoded.get(&self.kind, self.identity, record, Some(*at), event),
            Change::Bookmark { .. } | Change::Failed(_) => EventCache::encode(&event()),
        }
    }

    fn to_event(&self, change: Change) -> WatchEvent {
        match change {
            Change::Added(record) | Change::Modified(record) => {
                WatchEvent::Put(project(self.identity, object::served(&self.kind, &record)).into())
            }
            Change::Deleted(record, revision) => {
                let mut deleted = object::decode_at(&record, revision);
                self.kind.from_storage(&mut deleted);
                WatchEvent::Deleted(project(self.identity, deleted).into())
            }
            Change::Bookmark { revision, initial } => WatchEvent::Bookmark { revision: revision.0, initial },
            Change::Failed(error) => WatchEvent::Failed(error),
        }
    }
}
