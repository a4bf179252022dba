//! The kinds that are currently served, including custom resources, and their cached discovery and OpenAPI documents.
//!
//! The catalog follows this node's store. A request for an unknown kind first refreshes it from the latest state, so a
//! client that has seen a CRD become established can use it immediately through any node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::{custom, meta};
use api_json::Value;
use arc_swap::ArcSwap;
use futures::StreamExt;
use membership_core::{features, keys};
use parking_lot::Mutex;
use store::{Freshness, Revision, Scope, View};
use tokio::sync::watch;

use super::ServerState;
use super::documents::{self, Aggregated, Document};
use crate::object;
use crate::request::route::{self, Target};

/// Delay before CRDs are watched again after the store watch ends.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A catalog and the documents rendered from it.
#[derive(Debug)]
pub struct Served {
    /// The served kinds.
    pub catalog: Arc<Catalog>,
    /// The aggregated discovery documents.
    pub(crate) aggregated: OnceLock<Aggregated>,
    /// The OpenAPI v2 document.
    pub(crate) v2: Arc<OnceLock<Document>>,
    /// The group versions that are not in the catalog, such as those of extension servers, highest priority first.
    pub(crate) extensions: Arc<Vec<GroupDiscovery>>,
    /// The names of terminating CRDs. Objects of their kinds cannot be created.
    terminating: Arc<[String]>,
}

impl Served {
    fn new(catalog: Arc<Catalog>, extensions: Arc<Vec<GroupDiscovery>>, terminating: Arc<[String]>) -> Self {
        Self { catalog, aggregated: OnceLock::new(), v2: Arc::default(), extensions, terminating }
    }

    /// Returns whether the kind's CRD is terminating.
    pub(crate) fn is_terminating(&self, kind: &Kind) -> bool {
        !self.terminating.is_empty() && self.terminating.contains(&kind.group_resource())
    }
}

/// Holds the current catalog and publishes changes.
#[derive(Debug)]
pub struct Catalogs {
    current: ArcSwap<Served>,
    seen: Mutex<CatalogSource>,
    changed: watch::Sender<Arc<Catalog>>,
    /// The OpenAPI v3 document of each group version, cached until its kinds change.
    pub(crate) v3: documents::V3Cache,
}

/// A compiled CRD.
#[derive(Debug)]
struct Definition {
    key: store::Key,
    at: Revision,
    kinds: Vec<Kind>,
    terminating: Option<String>,
}

impl Definition {
    fn read(record: &store::Record) -> Self {
        let object = object::decode(record);
        let terminating = meta::is_being_deleted(&object).then(|| meta::name(&object).to_owned());
        Self { key: record.key.clone(), at: record.modified, kinds: custom::kinds(&object), terminating }
    }

    /// Most updates change only the status or the metadata, and can keep the compiled schemas.
    fn updated(self, record: &store::Record) -> Self {
        let new = Self::read(record);
        if are_same(self.kinds.iter(), new.kinds.iter()) { Self { kinds: self.kinds, ..new } } else { new }
    }

    fn is(&self, record: &store::Record) -> bool {
        self.key == record.key && self.at == record.modified
    }
}

/// Returns whether two lists have the same kinds in the same order.
fn are_same<'a>(mut one: impl Iterator<Item = &'a Kind>, mut other: impl Iterator<Item = &'a Kind>) -> bool {
    one.all(|kind| other.next().is_some_and(|other| other.is(kind))) && other.next().is_none()
}

/// The revision and CRDs that the current catalog was built from.
#[derive(Debug, Default)]
struct CatalogSource {
    at: Revision,
    definitions: Vec<Definition>,
}

impl Catalogs {
    /// Starts with the built-in kinds that every member has, and with the group versions that this server
    /// implements without kinds.
    pub(crate) fn new(extensions: Vec<GroupDiscovery>) -> Self {
        let catalog = Arc::new(Catalog::new([], false));
        Self {
            current: ArcSwap::from_pointee(Served::new(catalog.clone(), Arc::new(extensions), Arc::default())),
            seen: Mutex::default(),
            changed: watch::Sender::new(catalog),
            v3: documents::V3Cache::default(),
        }
    }

    /// Returns the current catalog and its documents.
    #[must_use]
    pub fn current(&self) -> Arc<Served> {
        self.current.load_full()
    }

    /// Subscribes to the current catalog and its changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Arc<Catalog>> {
        self.changed.subscribe()
    }

    /// Rebuilds the catalog from the CRDs and the members' feature levels in `view`, unless a newer view has been applied.
    pub fn refresh(&self, view: &View) {
        let mut seen = self.seen.lock();
        if view.revision() < seen.at {
            return;
        }
        seen.at = view.revision();

        let prefix = object::prefix(&CUSTOM_RESOURCE_DEFINITION, "");
        let records = || view.range(&prefix, None);
        let is_same = |(known, record): (&Definition, &Arc<store::Record>)| known.is(record);
        let has_additions = features::available(view, features::API_ADDITIONS);
        if has_additions == self.current.load().catalog.has_additions()
            && records().count() == seen.definitions.len()
            && seen.definitions.iter().zip(records()).all(is_same)
        {
            return;
        }

        // Both lists are sorted by key. Only the definitions that changed are compiled again.
        let mut known = std::mem::take(&mut seen.definitions).into_iter().peekable();
        for record in records() {
            while known.next_if(|known| known.key < record.key).is_some() {}
            seen.definitions.push(match known.next_if(|known| known.key == record.key) {
                Some(known) if known.is(record) => known,
                Some(known) => known.updated(record),
                None => Definition::read(record),
            });
        }

        let custom = seen.definitions.iter().flat_map(|definition| definition.kinds.iter().cloned());
        let catalog = Arc::new(Catalog::new(custom, has_additions));
        let terminating: Arc<[String]> =
            seen.definitions.iter().filter_map(|definition| definition.terminating.clone()).collect();

        let current = self.current.load();
        if !are_same(catalog.kinds(), current.catalog.kinds()) {
            self.current.store(Arc::new(Served::new(catalog.clone(), current.extensions.clone(), terminating)));
            self.changed.send_replace(catalog);
        } else if current.terminating != terminating {
            let served = Served::new(current.catalog.clone(), current.extensions.clone(), terminating);
            self.current.store(Arc::new(Served { v2: current.v2.clone(), ..served }));
        }
    }

    /// Replaces the group versions that discovery lists in addition to the catalog.
    pub(crate) fn set_extensions(&self, extensions: Vec<GroupDiscovery>) {
        // Serialize with `refresh`, which also replaces the served state.
        let _seen = self.seen.lock();
        let current = self.current.load();
        if *current.extensions != extensions {
            let served = Served::new(current.catalog.clone(), Arc::new(extensions), current.terminating.clone());
            self.current.store(Arc::new(Served { v2: current.v2.clone(), ..served }));
        }
    }
}

/// Resolves a path with the current catalog.
pub(crate) fn target(shared: &ServerState, segments: &[String]) -> Option<Target> {
    route::target(&shared.catalogs.current().catalog, segments)
}

/// Returns whether a path could refer to a kind that is not known yet, which takes at least
/// `apis/<group>/<version>/<resource>`.
pub(crate) fn may_be_new(segments: &[String]) -> bool {
    segments.len() >= 4 && segments[0] == "apis"
}

/// Like [`target`], but first refreshes the catalog with a linearizable read.
pub(crate) async fn newest_target(shared: &ServerState, segments: &[String]) -> Option<Target> {
    let view = shared.storage.read(Freshness::Linearizable).await.ok()?;
    shared.catalogs.refresh(&view);
    target(shared, segments)
}

/// Keeps the catalog in sync with the store.
pub(crate) async fn run_sync(shared: Arc<ServerState>) {
    let definitions = Scope { prefix: object::prefix(&CUSTOM_RESOURCE_DEFINITION, ""), index: None };
    let levels = Scope { prefix: keys::FEATURES.into(), index: None };
    tokio::join!(follow(&shared, definitions), follow(&shared, levels));
}

/// Refreshes the catalog after each change in `scope`, until the server closes.
async fn follow(shared: &ServerState, scope: Scope) {
    loop {
        if let Ok(view) = shared.storage.read(Freshness::Any).await {
            shared.catalogs.refresh(&view);
            if let Ok(mut changes) = shared.storage.watch(scope.clone(), view.revision()) {
                while let Some(Ok(batch)) = changes.next().await {
                    let Some(first) = batch.first() else { continue };
                    let Ok(view) = shared.storage.read(Freshness::AtLeast(first.revision)).await else { break };
                    shared.catalogs.refresh(&view);
                    shared.metrics.retain(&shared.catalogs.current().catalog);
                }
            }
        }

        tokio::select! {
            () = shared.closing.cancelled() => return,
            () = tokio::time::sleep(RETRY_DELAY) => {}
        }
    }
}

/// The discovery data of one group version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct GroupDiscovery {
    /// The API group.
    pub(crate) group: String,
    /// The API version.
    pub(crate) version: String,
    /// Resources and subresources, or `None` while the server is unavailable.
    pub(crate) resources: Option<Vec<Value>>,
    /// Whether it is listed only together with [`api::additions`].
    pub(crate) is_addition: bool,
    /// The OpenAPI document, if the server has one.
    pub(crate) document: Option<Arc<Document>>,
}
