//! Distributes the ingress proxies' configuration: the routes of Ingresses and Gateways and their certificates.
//! Cluster-wide network policies take the same path, because they are also custom resources, which only voters know.
//!
//! A voter computes the configuration from its own state (`publish`), and other nodes receive it from a voter
//! (`follow`). No node therefore reads Secrets for this, and a node receives only the certificates that its proxy
//! serves. The control process passes the result on to the data plane.

mod claims;
pub(super) mod classes;
mod follow;
pub(crate) mod ingresses;
mod policies;
pub(crate) mod problems;
mod publish;
mod reader;
mod wire;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ingress_core::Source;
use net_pod::dataplane::ObjectKind;
use node_base::handles::{Published, PublishedRoutes};
use supervisor::{Error, Next, Rules, Work};

pub(crate) use follow::Follower;
pub(crate) use publish::Publisher;
pub(crate) use wire::RouteServer;
pub(crate) use workers::ExcludedNodes;

/// Returns the TCP ports on which Ingresses and Gateways are served at this node's addresses, and whether any Gateway
/// has a dedicated address.
#[must_use]
pub fn ingress_ports(routes: &PublishedRoutes) -> (BTreeSet<u16>, bool) {
    let published = routes.get().unwrap_or_default();
    let routes = published.iter().filter(|(object, _)| object.kind == ObjectKind::Route);

    let mut ports = BTreeSet::new();
    let mut has_dedicated = false;
    for source in routes.filter_map(|(_, json)| Source::decode(json).ok()) {
        ports.extend(source.listeners.iter().map(|listener| listener.port));
        has_dedicated |= !source.dedicated.is_empty();
    }
    (ports, has_dedicated)
}

/// Interval between full resyncs, which repair missed updates.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

/// Delay before trying the voters again. A voter of an older release sends no routes.
const PAUSE: Duration = Duration::from_secs(5);

/// Returns the supervision settings for [`Routes`].
pub(crate) fn rules() -> Rules<()> {
    Rules {
        name: "routes",
        deadline: RESYNC_INTERVAL + Duration::from_secs(60),
        resync: Some((Duration::from_secs(30), vec![()])),
    }
}

/// The actor that computes or receives the routes.
#[derive(Clone)]
pub(crate) struct Routes {
    /// Runs while this node serves the API.
    pub(crate) publisher: Publisher,
    /// Runs otherwise. A node that runs no pods has no proxy, and needs none.
    pub(crate) follower: Option<Follower>,
    pub(crate) routes_sender: RoutesSender,
}

type RoutesSender = tokio::sync::watch::Sender<Option<Arc<Published>>>;

impl Routes {
    /// Publishes the routes while this node serves the API, and otherwise follows a voter. Returns, to be run again,
    /// when that role changes, the work ends or a full resync is due.
    async fn run(&self) -> Result<Next, Error> {
        let mut api = self.publisher.api.subscribe();
        let serves = api.borrow_and_update().is_some();
        let task = async {
            if serves {
                self.publisher.run(&self.routes_sender).await
            } else if let Some(follower) = &self.follower {
                follower.run(&self.routes_sender).await
            } else {
                std::future::pending().await
            }
        };

        tokio::select! {
            ended = task => ended.map(|()| Next::After(PAUSE)),
            _ = api.wait_for(|api| api.is_some() != serves) => Ok(Next::After(Duration::ZERO)),
            () = tokio::time::sleep(RESYNC_INTERVAL) => Ok(Next::After(Duration::ZERO)),
        }
    }
}

impl Work for Routes {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.run())
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.publisher.store.leading().map(|_| node_base::handles::threads::bulk())
    }
}
