//! Fills the controllers' queues while this node leads: the keys of what changes, and behind them all there are. Main type: [`Feed`].

use std::cell::OnceCell;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::Kind;
use apiserver::object;
use controllers::Watch;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::SelectAll;
use parking_lot::Mutex;
use store::{Event, Freshness, Record, Scope, Storage, View};
use tokio::task::JoinSet;
use tracing::{debug, error, info};

use super::snapshot::Changed;
use super::{Queues, facts, resync};
use crate::context::Context;
use supervisor::{Error, Next, Rules, Urgency, Work};

/// Wait before a feed that broke off starts anew.
const PAUSE: Duration = Duration::from_secs(1);

/// How often it is looked whether the feed is as it should be, although nobody asked.
const PERIOD: Duration = Duration::from_secs(10);

/// How the host treats a [`Feed`].
pub fn feed_rules() -> Rules<()> {
    Rules { name: "controllers", deadline: Duration::from_secs(10), resync: Some((PERIOD, vec![()])) }
}

/// See the file's head.
pub struct Feed {
    context: Arc<Context>,
    queues: Queues,
    /// The term that is fed for, and the task that does.
    feeding: Mutex<Option<(u64, JoinSet<()>)>>,
}

impl Feed {
    /// Feeds these queues while the node of this context leads.
    pub fn new(context: Arc<Context>, queues: Queues) -> Self {
        Self { context, queues, feeding: Mutex::default() }
    }

    fn refresh(&self) {
        self.queues.objects.pass();
        let mut feeding = self.feeding.lock();
        let Some(term) = self.context.leading() else {
            *feeding = None;
            return;
        };
        let fed = feeding.as_mut().is_some_and(|(fed, task)| *fed == term && task.try_join_next().is_none());
        if !fed {
            info!(term, "controllers run here");
            let mut task = JoinSet::new();
            task.spawn_on(feed(self.context.clone(), self.queues.clone()), &crate::context::threads::bulk());
            *feeding = Some((term, task));
        }
    }
}

impl Work for Feed {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        self.refresh();
        Box::pin(std::future::ready(Ok(Next::Done)))
    }
}

async fn feed(context: Arc<Context>, queues: Queues) {
    loop {
        // What controllers decide is written through it.
        if context.api.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }
        let ended = tokio::select! {
            ended = follow(&context, &queues) => ended,
            ended = resync::periodically(&context, &queues) => ended,
            ended = facts::follow(&context, &queues) => ended,
        };
        if let Err(error) = ended {
            debug!(%error, "feed of the controllers broke off, next try in {PAUSE:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// What changes, until a watch breaks; and beside it all that is there. That takes long in a large cluster, and no watch waits so long.
async fn follow(context: &Arc<Context>, queues: &Queues) -> Result<(), Error> {
    let mut catalogs = context.api.borrow().as_ref().ok_or("the API server ended")?.server.catalog();
    // By the beginning of their keys. One that is defined no more stays: the end of its last objects may be on its way.
    let (mut kinds, mut news, mut walks) = (HashMap::new(), SelectAll::new(), JoinSet::new());
    loop {
        let catalog = catalogs.borrow_and_update().clone();
        let added: Vec<_> =
            catalog.stored().filter(|kind| kinds.insert(object::prefix(kind, ""), *kind).is_none()).collect();
        let revision = context.view().await?.revision();
        for prefix in added.iter().map(|kind| object::prefix(kind, "")) {
            let batches = context.raft.watch(Scope { prefix: prefix.clone(), index: None }, revision)?;
            news.push(batches.map(move |batch| (prefix.clone(), batch)).boxed());
        }
        walks.spawn(resync::at_once(context.clone(), queues.clone(), added));
        // Until definitions change.
        loop {
            tokio::select! {
                next = news.next() => {
                    let (prefix, batch) = next.ok_or("the watches ended")?;
                    tell_batch(context, queues, &catalog, kinds[&prefix], &batch?).await?;
                }
                Some(walked) = walks.join_next() => walked??,
                changed = catalogs.changed() => break changed.map_err(|_| "the API server ended")?,
            }
        }
    }
}

async fn tell_batch(
    context: &Context,
    queues: &Queues,
    catalog: &Catalog,
    kind: &'static Kind,
    batch: &[Arc<Event>],
) -> Result<(), Error> {
    let Some(first) = batch.first() else { return Ok(()) };
    // Watches are told before views: what is woken must not read the past.
    let view = context.raft.read(Freshness::AtLeast(first.revision)).await?;
    for event in batch {
        let change = [event.old.as_deref(), event.new.as_deref()];
        queues.tell(&view, catalog, kind, change, Urgency::Soon);
    }
    Ok(())
}

impl Queues {
    /// Wakes the keys that a change concerns.
    pub(super) fn tell(
        &self,
        view: &View,
        catalog: &Catalog,
        kind: &'static Kind,
        [old, new]: [Option<&Record>; 2],
        urgency: Urgency,
    ) {
        let Some(subject) = new.or(old) else { return };
        let Some(key) = api::key::parse(&subject.key) else { return };
        // Before the new one takes its place there.
        let former = old.and_then(|old| self.objects.known(old)).map_or_else(OnceCell::new, OnceCell::from);
        let change = Changed { kind, key, old, new, objects: &self.objects, catalog, former, view };
        for (controller, handle) in &self.rows {
            let watches = controller.watches.iter().filter(|watch| watch.kinds.take(kind));
            for key in watches.flat_map(|watch| keys(watch, &change, controller.name)) {
                handle.refresh_with(key, urgency);
            }
        }
    }
}

/// An object that a controller cannot bear is skipped, so that it holds up no other.
fn keys(watch: &Watch, change: &Changed<'_>, controller: &str) -> Vec<controllers::Key> {
    let mut keys = Vec::new();
    let told = catch_unwind(AssertUnwindSafe(|| (watch.keys)(change, &mut keys)));
    if told.is_err() {
        error!(controller, kind = change.kind.kind, key = ?change.key, "change skipped: the controller panicked over it");
    }
    keys
}
