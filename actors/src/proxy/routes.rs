//! What the nodes' proxies are to know: routes of Ingresses and Gateways, and the certificates that these name. Main type: [`Routes`].
//! Policies of administrators come the same way: their kinds, too, are the user's to define, and only voters know those.
//!
//! A voter reads them from its own state, once for all (`publish`); other nodes hear them from a voter (`follow`). So no node
//! reads Secrets for this, and what it is told of them is what its proxy shows. [`crate::dataplane::Feeder`] passes it on.

mod claims;
mod follow;
mod policies;
mod publish;
mod reader;
mod wire;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use imbl::ordmap::DiffItem;
use net_pod::dataplane::wire::ObjectRef;
use supervisor::{Error, Next, Rules, Work};

use crate::context::{Context, Published};
use crate::controllers::Queues;

pub(crate) use claims::CLAIMS;
pub use wire::serve;
pub(crate) use workers::ExcludedNodes;

/// What leads from one state to the next; nothing where an object is gone.
pub(crate) fn changes<'a>(
    old: &'a Published,
    new: &'a Published,
) -> impl Iterator<Item = (&'a ObjectRef, Option<&'a Arc<[u8]>>)> {
    old.diff(new).map(|change| match change {
        DiffItem::Add(object, json) | DiffItem::Update { new: (object, json), .. } => (object, Some(json)),
        DiffItem::Remove(object, _) => (object, None),
    })
}

/// After so long all is read anew: repairs whatever was lost.
const ANEW: Duration = Duration::from_secs(600);

/// Between two tries to hear a voter; one of an older release tells nothing.
const PAUSE: Duration = Duration::from_secs(5);

/// How the host treats [`Routes`].
pub fn rules() -> Rules<()> {
    Rules {
        name: "routes",
        deadline: ANEW + Duration::from_secs(60),
        resync: Some((Duration::from_secs(30), vec![()])),
    }
}

/// See the file's head.
pub struct Routes {
    context: Arc<Context>,
    /// Of the controllers: statuses are theirs to write.
    queues: Queues,
}

impl Routes {
    /// For the node of this context.
    pub fn new(context: Arc<Context>, queues: Queues) -> Self {
        Self { context, queues }
    }

    async fn run(&self) -> Result<Next, Error> {
        let mut api = self.context.api.subscribe();
        let serves = api.borrow_and_update().is_some();
        let told = async {
            match serves {
                true => publish::run(&self.context, &self.queues).await,
                false if self.context.runtime.is_some() => follow::run(&self.context).await,
                // Nobody here would use it.
                false => std::future::pending().await,
            }
        };
        tokio::select! {
            ended = told => ended.map(|()| Next::After(PAUSE)),
            _ = api.wait_for(|api| api.is_some() != serves) => Ok(Next::After(Duration::ZERO)),
            () = tokio::time::sleep(ANEW) => Ok(Next::After(Duration::ZERO)),
        }
    }
}

impl Work for Routes {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.run())
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.context.leading().map(|_| crate::context::threads::bulk())
    }
}
