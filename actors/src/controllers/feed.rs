//! Fills the controllers' queues while this node leads: all keys first, then those of what changes. Main type: [`Feed`].

use std::cell::OnceCell;
use std::collections::HashSet;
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
use tokio::time::{Instant, timeout_at};
use tracing::{debug, error, info};

use super::snapshot::Changed;
use super::{Queues, facts};
use crate::context::Context;
use supervisor::{Error, Next, Rules, Work};

/// How often every key is asked for although nothing changed. Repairs what was lost; costs a walk over all objects.
const RESYNC: Duration = Duration::from_secs(600);

/// Wait before a feed that broke off starts anew.
const PAUSE: Duration = Duration::from_secs(1);

/// How often it is looked whether the feed is as it should be, although nobody asked.
const PERIOD: Duration = Duration::from_secs(10);

/// Records of a resync between two chances for others to run.
const RECORDS_AT_ONCE: usize = 256;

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
            task.spawn_on(feed(self.context.clone(), self.queues.clone()), &crate::threads::bulk());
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
            ended = round(&context, &queues) => ended,
            ended = facts::follow(&context, &queues) => ended,
        };
        if let Err(error) = ended {
            debug!(%error, "feed of the controllers broke off, next try in {PAUSE:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Everything, then what changes, until it is time for everything again.
async fn round(context: &Context, queues: &Queues) -> Result<(), Error> {
    let mut catalogs = context.api.borrow().as_ref().ok_or("the API server ended")?.server.catalog();
    let (mut known, mut news) = (HashSet::new(), SelectAll::new());
    let end = Instant::now() + RESYNC;
    loop {
        let catalog = catalogs.borrow_and_update().clone();
        let added: Vec<_> = catalog.stored().filter(|kind| known.insert(object::prefix(kind, ""))).collect();
        if !added.is_empty() {
            let view = context.view().await?;
            tell_all(queues, &view, &catalog, &added).await;
            for kind in added {
                let scope = Scope { prefix: object::prefix(kind, ""), index: None };
                let news_of_kind = context.raft.watch(scope, view.revision())?.map(move |batch| (kind, batch));
                news.push(news_of_kind.boxed());
            }
        }
        // Until definitions change.
        loop {
            let (kind, batch) = tokio::select! {
                next = timeout_at(end, news.next()) => match next {
                    Ok(next) => next.ok_or("the watches ended")?,
                    Err(_) => return Ok(()),
                },
                changed = catalogs.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return Err("the API server ended".into()),
                },
            };
            let batch = batch?;
            let Some(first) = batch.first() else { continue };
            // Watches are told before views: what is woken must not read the past.
            let view = context.raft.read(Freshness::AtLeast(first.revision)).await?;
            let told = |event: &Event| queues.tell(&view, &catalog, kind, event.old.as_deref(), event.new.as_deref());
            batch.iter().for_each(|event| told(event));
        }
    }
}

/// All there is of these kinds, as if it had just been created.
async fn tell_all(queues: &Queues, view: &View, catalog: &Catalog, kinds: &[&'static Kind]) {
    for kind in kinds {
        for (at, record) in view.range(&object::prefix(kind, ""), None).enumerate() {
            queues.tell(view, catalog, kind, None, Some(record));
            if at % RECORDS_AT_ONCE == RECORDS_AT_ONCE - 1 {
                tokio::task::yield_now().await;
            }
        }
    }
}

impl Queues {
    /// Wakes the keys that a change concerns.
    fn tell(&self, view: &View, catalog: &Catalog, kind: &'static Kind, old: Option<&Record>, new: Option<&Record>) {
        let Some(subject) = new.or(old) else { return };
        let Some(key) = api::key::parse(&subject.key) else { return };
        // Before the new one takes its place there.
        let former = old.and_then(|old| self.objects.known(old)).map_or_else(OnceCell::new, OnceCell::from);
        let change = Changed { kind, key, old, new, objects: &self.objects, catalog, former, view };
        for (controller, handle) in &self.rows {
            let watches = controller.watches.iter().filter(|watch| watch.kinds.take(kind));
            for key in watches.flat_map(|watch| keys(watch, &change, controller.name)) {
                handle.refresh(key);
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
