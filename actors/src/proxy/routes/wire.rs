//! Streams routes from a voter to the other nodes. Unknown kinds from later releases are skipped.

use std::sync::Arc;

use dataplane::objects::changes;
use ingress_core::gateway::GatewayEvaluator;
use membership_core::member;
use net_cluster::rpc::{Handlers, Hold, Json, Many, Receiver, Sender, Then};
use net_cluster::{NodeId, declare_calls};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use node_base::handles::{LocalApi, Published, PublishedRoutes, Reader, Store};
use serde::{Deserialize, Serialize};
use supervisor::Error;

use super::workers;

/// Approximate frame size in bytes. A single larger object exceeds it.
const FRAME_BYTES: usize = 256 << 10;

/// Maximum request size in bytes. The request has no fields yet.
const MAX_REQUEST_BYTES: usize = 1 << 10;

const KINDS: &[(&str, ObjectKind)] = &[
    ("route", ObjectKind::Route),
    ("certificate", ObjectKind::Certificate),
    ("clusterPolicy", ObjectKind::ClusterPolicy),
];

declare_calls! {
    /// Subscribes to the state that ingress proxies need.
    pub(super) ROUTES = Rpc 0x040 for Members: Subscription => Updates;
}

type Subscription = Then<Json<RoutesRequest, MAX_REQUEST_BYTES>, Hold>;
type Updates = Many<Json<RouteUpdate>>;

#[derive(Serialize, Deserialize)]
pub(super) struct RoutesRequest {}

/// A batch of changes.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RouteUpdate {
    changes: Vec<Change>,
    /// Whether the receiver's state is complete after this frame.
    whole: bool,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Change {
    kind: String,
    namespace: String,
    name: String,
    /// The object as JSON, or `None` if it was deleted.
    value: Option<String>,
}

/// Sends a voter's routes to the other nodes.
#[derive(Clone)]
pub(crate) struct RouteServer {
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) routes: PublishedRoutes,
    pub(crate) gateway_evaluator: Reader<GatewayEvaluator>,
}

impl RouteServer {
    pub(crate) fn register(self, handlers: &Handlers) {
        handlers.stream(ROUTES, self, Self::serve);
    }

    /// Streams the full configuration and then its changes to a node, until either side closes. A worker that may not
    /// serve ingress gets no routes and no keys.
    ///
    /// # Errors
    /// Fails if this node does not serve the API or the channel fails.
    async fn serve(
        self,
        id: NodeId,
        mut sender: Sender<Updates>,
        receiver: Receiver<Subscription>,
    ) -> Result<(), Error> {
        if self.api.borrow().is_none() {
            return Err("this node does not serve the API".into());
        }

        let (RoutesRequest {}, mut subscription) = receiver.receive().await?;

        let mut routes = self.routes.subscribe();
        let mut excluded = self.gateway_evaluator.subscribe();
        let mut sent = Arc::new(Published::new());
        loop {
            let newest = routes.wait_for(Option::is_some).await?.clone().unwrap_or_default();
            let view = self.store.view().await?;

            // Check on every round, so that a worker that loses its permission is sent the deletion of its keys.
            let member = member::member(&view, id).ok_or("the caller is not a member")?;
            let newest = if workers::may_serve(&view, &member) { newest } else { Arc::new(without_ingress(&newest)) };

            for update in differences(&sent, &newest) {
                sender.send(&update).await?;
            }
            sent = newest;

            tokio::select! {
                changed = routes.changed() => changed?,
                changed = excluded.changed() => changed?,
                () = subscription.closed() => return Ok(()),
            }
        }
    }
}

/// Removes the routes as well as the keys. Without its certificate, a proxy would serve a TLS host in clear text
/// instead of redirecting.
fn without_ingress(all: &Published) -> Published {
    // The routes without a namespace are the excluded nodes and the DNS settings.
    let rest = all.iter().filter(|(object, _)| object.kind == ObjectKind::ClusterPolicy || object.namespace.is_empty());
    rest.map(|(object, json)| (object.clone(), json.clone())).collect()
}

/// Splits the changes from `old` to `new` into frames of bounded size.
fn differences(old: &Published, new: &Published) -> Vec<RouteUpdate> {
    let mut frames = Vec::new();
    let mut frame = RouteUpdate::default();
    let mut bytes = 0;

    for (object, json) in changes(old, new) {
        let Some((kind, _)) = KINDS.iter().find(|(_, kind)| *kind == object.kind) else { continue };
        let value = json.map(|json| String::from_utf8_lossy(json).into_owned());
        bytes += value.as_ref().map_or(0, String::len);
        let ObjectRef { namespace, name, .. } = object.clone();
        frame.changes.push(Change { kind: (*kind).to_owned(), namespace, name, value });

        if bytes > FRAME_BYTES {
            frames.push(std::mem::take(&mut frame));
            bytes = 0;
        }
    }

    frame.whole = true;
    frames.push(frame);
    frames
}

impl RouteUpdate {
    /// Applies the changes. Returns whether the state is now complete.
    pub(super) fn apply(self, published: &mut Published) -> bool {
        for Change { kind, namespace, name, value } in self.changes {
            let Some((_, kind)) = KINDS.iter().find(|(wire_name, _)| *wire_name == kind) else { continue };
            let object = ObjectRef { kind: *kind, namespace, name };
            match value {
                Some(json) => _ = published.insert(object, json.into_bytes().into()),
                None => _ = published.remove(&object),
            }
        }
        self.whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published(all: &[(&str, &str)]) -> Published {
        let object = |name: &str| ObjectRef { kind: ObjectKind::Route, namespace: "d".into(), name: name.into() };
        all.iter().map(|(name, json)| (object(name), Arc::<[u8]>::from(json.as_bytes()))).collect()
    }

    #[test]
    fn differences_transform_old_into_new() {
        let large = "x".repeat(FRAME_BYTES);
        let states =
            [published(&[]), published(&[("a", "1"), ("b", &large), ("c", "3")]), published(&[("a", "2"), ("c", "3")])];
        let mut known = Published::new();
        for state in states {
            let frames = differences(&known, &state);
            let last = frames.len() - 1;
            for (at, frame) in frames.into_iter().enumerate() {
                let frame: RouteUpdate = serde_json::from_slice(&serde_json::to_vec(&frame).unwrap()).unwrap();
                assert_eq!(frame.apply(&mut known), at == last);
            }
            assert_eq!(known, state);
        }
    }

    #[test]
    fn parses_first_wire_format() {
        let sample = r#"{"changes":[{"kind":"route","namespace":"d","name":"a","value":"1"}],"whole":true}"#;
        let frame = &differences(&Published::new(), &published(&[("a", "1")]))[0];
        assert_eq!(serde_json::to_string(frame).unwrap(), sample);
        let later = r#"{"changes":[{"kind":"dance","name":"a","value":"1"}],"whole":true,"more":1}"#;
        let mut known = Published::new();
        assert!(serde_json::from_str::<RouteUpdate>(later).unwrap().apply(&mut known) && known.is_empty());
    }
}
