//! Presents stored records to reconcilers, as a [`Snapshot`] or an [`ObjectChange`].

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::catalog::Catalog;
use api::kinds::{Kind, OWNER_INDEX};
use apiserver::object;
use clock::Timeline;
use controllers::view::Calendar;
use controllers::{Change, Cluster, Object};
use ingress_core::gateway::GatewayEvaluator;
use jiff::Timestamp;
use membership_core::member;
use node_base::handles::{LocalApi, Reader, Store};
use parking_lot::Mutex;
use store::{Record, Revision, View};

use super::cluster_state::ClusterReader;
use super::field_index::{FieldIndex, FieldQuery};
use super::selector_index::SelectorIndex;

/// How long an unused index is kept. It holds on to the view that it reflects.
const INDEX_TTL: Duration = Duration::from_secs(120);

/// How long after a step of the clock no CronJob starts. The other nodes are asked for their time meanwhile.
const CALENDAR_PAUSE: Duration = Duration::from_secs(8);

/// Everything that a [`Snapshot`] shows besides the objects of its view.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct SnapshotSources {
    pub store: Store,
    pub api: LocalApi,
    pub cluster: ClusterReader,
    pub gateway_evaluator: Reader<GatewayEvaluator>,
}

#[derive(Debug)]
struct CachedIndex<T> {
    index: T,
    last_used: Instant,
}

impl<T> CachedIndex<T> {
    fn new(index: T) -> Self {
        Self { index, last_used: Instant::now() }
    }

    /// Returns the index, and postpones its eviction.
    fn touch(&mut self) -> &mut T {
        self.last_used = Instant::now();
        &mut self.index
    }
}

/// Cached cluster state and the conditions under which it is valid.
#[derive(Clone, Debug)]
struct CachedClusterState {
    /// The leader's term. Reachability observed in another term may be out of date.
    term: Option<u64>,
    /// A step of the clock invalidates the times of outages.
    clock_steps: u64,
    /// Revision of the view that it was read from.
    revision: Revision,
    cluster: Arc<Cluster>,
}

/// Cache of indexes and of the cluster state.
#[derive(Debug, Default)]
pub struct SnapshotCache {
    /// By the plural of their kind.
    selectors: Mutex<BTreeMap<String, CachedIndex<SelectorIndex>>>,
    fields: Mutex<BTreeMap<FieldQuery, CachedIndex<FieldIndex>>>,
    cluster_state: Mutex<Option<CachedClusterState>>,
    /// When this node last became the leader.
    term_began: Mutex<Option<Instant>>,
}

impl SnapshotCache {
    /// Records that this node has just become the leader.
    pub fn begin_term(&self) {
        *self.term_began.lock() = Some(Instant::now());
    }

    /// Caches the cluster state read from `view` in `term`.
    pub fn set_cluster_state(&self, term: Option<u64>, clock_steps: u64, view: &View, cluster: Arc<Cluster>) {
        *self.cluster_state.lock() = Some(CachedClusterState { term, clock_steps, revision: view.revision(), cluster });
    }

    /// Returns the cached cluster state, or recomputes it if the term or the members have changed.
    fn cluster_state(&self, view: &View, sources: &SnapshotSources, clock_steps: u64) -> Arc<Cluster> {
        let cached = self.cluster_state.lock().clone();
        if let Some(cached) = cached
            && cached.term.is_some()
            && cached.term == sources.store.leading()
            && cached.clock_steps == clock_steps
            && member::are_unchanged(view, cached.revision, cached.cluster.members.len())
        {
            return cached.cluster;
        }

        Arc::new(sources.cluster.read(view))
    }

    /// Evicts unused indexes and decoded objects. Call it periodically.
    pub fn evict(&self) {
        object::expire_cache();
        self.fields.lock().retain(|_, cached| cached.last_used.elapsed() < INDEX_TTL);
        self.selectors.lock().retain(|_, cached| cached.last_used.elapsed() < INDEX_TTL);
    }
}

fn decode(record: &Record) -> Object {
    Arc::new(object::decode_and_cache(record))
}

/// One view of the store.
pub struct Snapshot<'a> {
    view: View,
    sources: &'a SnapshotSources,
    cache: &'a SnapshotCache,
    cluster: OnceCell<Arc<Cluster>>,
    catalog: Arc<Catalog>,
    /// The API error that rejected the key's last plan.
    rejection: Option<String>,
    timeline: Timeline,
    term_began: Timestamp,
}

impl<'a> Snapshot<'a> {
    /// Takes a snapshot at the current time. `rejection` is the API error that rejected the key's last plan.
    pub fn new(view: View, sources: &'a SnapshotSources, cache: &'a SnapshotCache, rejection: Option<String>) -> Self {
        let timeline = clock::timeline();
        let term_began = timeline.ago(cache.term_began.lock().map(|began| began.elapsed()).unwrap_or_default());

        Self {
            view,
            sources,
            cache,
            cluster: OnceCell::new(),
            catalog: catalog(&sources.api),
            rejection,
            timeline,
            term_began,
        }
    }

    /// Returns the time of this snapshot.
    pub fn now(&self) -> Timestamp {
        self.timeline.now()
    }
}

fn lazily(records: Vec<Arc<Record>>) -> Box<dyn ExactSizeIterator<Item = Object>> {
    Box::new(records.into_iter().map(|record| decode(&record)))
}

impl controllers::View for Snapshot<'_> {
    fn revision(&self) -> u64 {
        self.view.revision().0
    }

    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Object> {
        self.view.get(&object::key(kind, namespace, name)).map(|record| decode(record))
    }

    fn list<'a>(&'a self, kind: &'a Kind, namespace: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        lazily(self.view.range(&object::prefix(kind, namespace), None).cloned().collect())
    }

    fn labelled<'a>(&'a self, kind: &'a Kind, namespace: &'a str, labels: &'a [(&'a str, &'a str)]) -> Vec<Object> {
        let prefix = object::prefix(kind, namespace);
        self.view.by_labels(labels.to_vec(), &prefix, None).map(|record| decode(record)).collect()
    }

    fn selected(
        &self,
        kind: &Kind,
        field: &'static str,
        value: &'static str,
    ) -> Box<dyn ExactSizeIterator<Item = Object>> {
        let query = FieldQuery { prefix: object::prefix(kind, ""), field, value };
        let mut indexes = self.cache.fields.lock();
        let cached =
            indexes.entry(query).or_insert_with_key(|query| CachedIndex::new(FieldIndex::new(query, &self.view)));
        lazily(cached.touch().matches(&self.view))
    }

    fn by_owner<'a>(&'a self, uid: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        Box::new(self.view.by_index(OWNER_INDEX, uid).map(|record| decode(record)))
    }

    fn by_index<'a>(&'a self, kind: &'a Kind, index: &'a str, value: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        let prefix = object::prefix(kind, "");
        lazily(self.view.by_index_under(index, value, &prefix, None).cloned().collect())
    }

    fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    fn cluster(&self) -> &Cluster {
        self.cluster.get_or_init(|| self.cache.cluster_state(&self.view, self.sources, self.timeline.step_count()))
    }

    fn gateway_evaluator(&self) -> GatewayEvaluator {
        self.sources.gateway_evaluator.get()
    }

    fn rebase(&self, stored: Timestamp) -> Timestamp {
        match self.timeline.rebase(stored) {
            // Earlier leaders wrote their times by a clock that this one contradicts.
            Some(time) if self.timeline.is_in_doubt() => time.max(self.term_began),
            Some(time) => time,
            None => self.term_began,
        }
    }

    fn calendar(&self, now: Timestamp) -> Option<Calendar> {
        let steady_for = self.timeline.steady_for();
        if self.timeline.last_step().is_some() && steady_for < CALENDAR_PAUSE {
            return None;
        }

        let steady_since = self.timeline.ago(steady_for).max(self.term_began);
        Some(Calendar { now: self.timeline.corrected(now), steady_since: self.timeline.corrected(steady_since) })
    }

    fn failure(&self) -> Option<&str> {
        self.rejection.as_deref()
    }
}

/// Returns the catalog of kinds that this node's API server serves.
pub fn catalog(api: &LocalApi) -> Arc<Catalog> {
    let serving = api.borrow();
    serving.as_ref().map_or_else(Catalog::built_in, |serving| serving.server.catalog().borrow().clone())
}

/// One event of the store, or one record of a resync.
pub struct ObjectChange<'a> {
    /// The kind of the object.
    pub kind: &'a Kind,
    /// The parts of its storage key.
    pub key: api::key::Parts<'a>,
    /// The record before the change, or `None` if there was none.
    pub old: Option<&'a Record>,
    /// The record after the change, or `None` if it was deleted.
    pub new: Option<&'a Record>,
    /// Holds the indexes of selectors.
    pub cache: &'a SnapshotCache,
    /// The kinds that the API server serves.
    pub catalog: &'a Catalog,
    /// Starts empty, and caches `old` once it is decoded.
    pub decoded_old: OnceCell<Object>,
    /// Starts empty, and caches `new` once it is decoded.
    pub decoded_new: OnceCell<Object>,
    /// Includes the change, and possibly later ones.
    pub view: &'a View,
}

impl Change for ObjectChange<'_> {
    fn kind(&self) -> &Kind {
        self.kind
    }

    fn catalog(&self) -> &Catalog {
        self.catalog
    }

    fn namespace(&self) -> &str {
        self.key.namespace
    }

    fn name(&self) -> &str {
        self.key.name
    }

    fn before(&self) -> Option<Object> {
        let old = self.old?;
        Some(self.decoded_old.get_or_init(|| Arc::new(object::decode(old))).clone())
    }

    fn after(&self) -> Option<Object> {
        let new = self.new?;
        Some(self.decoded_new.get_or_init(|| decode(new)).clone())
    }

    fn may_have(&self, field: &str) -> bool {
        let mut parts = self.old.into_iter().chain(self.new).flat_map(|record| [&record.body.head, &record.body.tail]);
        let finder = memchr::memmem::Finder::new(field);
        parts.any(|part| finder.find(part).is_some())
    }

    fn removed(&self) -> bool {
        self.new.is_none()
    }

    fn list_in_namespace(&self, kind: &Kind) -> Vec<Object> {
        let prefix = object::prefix(kind, self.key.namespace);
        self.view.range(&prefix, None).map(|record| decode(record)).collect()
    }

    fn get_in_namespace(&self, kind: &Kind, name: &str) -> Option<Object> {
        self.view.get(&object::key(kind, self.key.namespace, name)).map(|record| decode(record))
    }

    fn selecting(&self, kind: &Kind) -> Vec<Object> {
        let namespace = object::prefix(kind, self.key.namespace);
        if self.view.range(&namespace, None).next().is_none() {
            return Vec::new();
        }

        let mut indexes = self.cache.selectors.lock();
        let cached = indexes
            .entry(kind.plural().to_owned())
            .or_insert_with(|| CachedIndex::new(SelectorIndex::new(kind, self.view)));
        let index = cached.touch();
        index.advance(self.view);

        let labels = self.old.into_iter().chain(self.new).flat_map(|record| &record.labels);
        let candidates = index.candidates(&namespace, labels);
        drop(indexes);

        candidates.iter().map(|record| decode(record)).collect()
    }

    fn by_index(&self, kind: &Kind, index: &str, value: &str) -> Vec<Object> {
        let prefix = object::prefix(kind, "");
        self.view.by_index_under(index, value, &prefix, None).map(|record| decode(record)).collect()
    }
}
