//! Which kinds are served now, definitions included, and the documents about them. Main types: [`Served`] and [`Catalogs`].
//!
//! The catalog follows this node's store. Who asks for a kind that is unknown has the newest state looked at first, so that whoever
//! was told that a definition is established may use it at once, through any node.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::{
    catalog::Catalog,
    custom,
    kinds::{Kind, custom_resource_definition::CUSTOM_RESOURCE_DEFINITION},
    meta,
};
use arc_swap::ArcSwap;
use futures::StreamExt;
use parking_lot::Mutex;
use serde_json::Value;
use store::{Freshness, Revision, Scope, View};
use tokio::sync::watch;

use super::{
    ServerState,
    documents::{self, Aggregated, Document},
};
use crate::{
    object,
    request::route::{self, Target},
};

/// Pause before definitions are followed anew after the store's watch ended.
const RESTART: Duration = Duration::from_millis(200);

/// A catalog and what was rendered of it.
#[derive(Debug)]
pub struct Served {
    /// The kinds.
    pub catalog: Arc<Catalog>,
    /// Discovery in the aggregated form.
    pub(crate) aggregated: OnceLock<Aggregated>,
    /// OpenAPI of all kinds in one document.
    pub(crate) v2: Arc<documents::Whole>,
    /// What other servers offer, the most wanted first, and what no kind here is of.
    pub(crate) offers: Arc<Vec<Offer>>,
    /// Names of definitions that are being deleted: nothing new is made of them.
    ending: Arc<[String]>,
}

impl Served {
    fn new(catalog: Arc<Catalog>, offers: Arc<Vec<Offer>>, ending: Arc<[String]>) -> Self {
        Self { catalog, aggregated: OnceLock::new(), v2: Arc::default(), offers, ending }
    }

    /// Whether the definition of a kind is being deleted.
    pub(crate) fn is_ending(&self, kind: &Kind) -> bool {
        !self.ending.is_empty() && self.ending.contains(&kind.group_resource())
    }
}

/// The newest of them.
#[derive(Debug)]
pub struct Catalogs {
    now: ArcSwap<Served>,
    seen: Mutex<Seen>,
    changed: watch::Sender<Arc<Catalog>>,
    /// OpenAPI of each group version, kept while its kinds stay.
    pub(crate) v3: documents::Pieces,
}

/// One that was compiled.
#[derive(Debug)]
struct Definition {
    key: store::Key,
    at: Revision,
    kinds: Vec<&'static Kind>,
    ending: Option<String>,
}

impl Definition {
    fn read(record: &store::Record) -> Self {
        let object = object::decode(record);
        let ending = meta::is_being_deleted(&object).then(|| meta::name(&object).to_owned());
        Self { key: record.key.clone(), at: record.modified, kinds: custom::kinds(&object), ending }
    }

    fn is(&self, record: &store::Record) -> bool {
        self.key == record.key && self.at == record.modified
    }
}

/// What the newest catalog was made of.
#[derive(Debug, Default)]
struct Seen {
    at: Revision,
    definitions: Vec<Definition>,
}

impl Catalogs {
    /// Starts with the built-in kinds and `offer`, the API group that this server implements without kinds.
    pub(crate) fn new(offer: Offer) -> Self {
        let catalog = Catalog::built_in();
        Self {
            now: ArcSwap::from_pointee(Served::new(catalog.clone(), Arc::new(vec![offer]), Arc::default())),
            seen: Mutex::default(),
            changed: watch::Sender::new(catalog),
            v3: documents::Pieces::default(),
        }
    }

    /// What is served now.
    #[must_use]
    pub fn now(&self) -> Arc<Served> {
        self.now.load_full()
    }

    /// The catalog, and each that follows it.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Arc<Catalog>> {
        self.changed.subscribe()
    }

    /// Goes by the definitions of this state, unless a newer one was seen.
    pub fn refresh(&self, view: &View) {
        let mut seen = self.seen.lock();
        if view.revision() < seen.at {
            return;
        }
        seen.at = view.revision();
        let prefix = object::prefix(&CUSTOM_RESOURCE_DEFINITION, "");
        let records = || view.range(&prefix, None);
        let same = |(known, record): (&Definition, &Arc<store::Record>)| known.is(record);
        if records().count() == seen.definitions.len() && seen.definitions.iter().zip(records()).all(same) {
            return;
        }
        let mut known = std::mem::take(&mut seen.definitions).into_iter().peekable();
        for record in records() {
            while known.next_if(|known| known.key < record.key).is_some() {}
            let unchanged = known.next_if(|known| known.is(record));
            seen.definitions.push(unchanged.unwrap_or_else(|| Definition::read(record)));
        }
        let catalog = Arc::new(Catalog::with(seen.definitions.iter().flat_map(|one| one.kinds.iter().copied())));
        let ending: Arc<[String]> = seen.definitions.iter().filter_map(|one| one.ending.clone()).collect();
        let now = self.now.load();
        if !catalog.kinds().map(std::ptr::from_ref).eq(now.catalog.kinds().map(std::ptr::from_ref)) {
            self.now.store(Arc::new(Served::new(catalog.clone(), now.offers.clone(), ending)));
            self.changed.send_replace(catalog);
        } else if now.ending != ending {
            let served = Served::new(now.catalog.clone(), now.offers.clone(), ending);
            self.now.store(Arc::new(Served { v2: now.v2.clone(), ..served }));
        }
    }

    /// Discovery tells of these from now on.
    pub(crate) fn tell(&self, offers: Vec<Offer>) {
        // Both change what is served: one after the other.
        let _seen = self.seen.lock();
        let now = self.now.load();
        if *now.offers != offers {
            let served = Served::new(now.catalog.clone(), Arc::new(offers), now.ending.clone());
            self.now.store(Arc::new(Served { v2: now.v2.clone(), ..served }));
        }
    }
}

/// The object or collection that a path names, as far as is known.
pub(crate) fn target(shared: &ServerState, segments: &[String]) -> Option<Target> {
    route::target(&shared.catalogs.now().catalog, segments)
}

/// Whether a path may name an object of a kind that is not known yet.
pub(crate) fn may_be_new(segments: &[String]) -> bool {
    segments.len() >= 4 && segments[0] == "apis"
}

/// The same as [`target`], by the newest definitions.
pub(crate) async fn newest_target(shared: &ServerState, segments: &[String]) -> Option<Target> {
    let view = shared.storage.read(Freshness::Linearizable).await.ok()?;
    shared.catalogs.refresh(&view);
    target(shared, segments)
}

/// Keeps the catalog equal to the store's definitions.
pub(crate) async fn follow(shared: Arc<ServerState>) {
    let scope = Scope { prefix: object::prefix(&CUSTOM_RESOURCE_DEFINITION, ""), index: None };
    loop {
        if let Ok(view) = shared.storage.read(Freshness::Any).await {
            shared.catalogs.refresh(&view);
            if let Ok(mut news) = shared.storage.watch(scope.clone(), view.revision()) {
                while let Some(Ok(batch)) = news.next().await {
                    let Some(first) = batch.first() else { continue };
                    let Ok(view) = shared.storage.read(Freshness::AtLeast(first.revision)).await else { break };
                    shared.catalogs.refresh(&view);
                }
            }
        }
        tokio::select! {
            () = shared.closing.cancelled() => return,
            () = tokio::time::sleep(RESTART) => {}
        }
    }
}

/// What one offers, as discovery tells it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Offer {
    /// The group.
    pub(crate) group: String,
    /// The version.
    pub(crate) version: String,
    /// Its resources and their parts; `None` while it does not answer.
    pub(crate) resources: Option<Vec<Value>>,
    /// What it says of them in OpenAPI, if it does.
    pub(crate) document: Option<Arc<Document>>,
}
