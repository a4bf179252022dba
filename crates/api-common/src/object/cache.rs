//! Recently written and read objects in decoded form, so that a process rarely parses a revision twice.
//!
//! An entry is found by its key and confirmed by its bytes. It is therefore never stale, and may be added before its
//! write has committed.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use api::meta;
use api_json::Value;
use parking_lot::{Mutex, MutexGuard};
use store::{Body, Key, RecentCache, Revision};

/// The stored size of the objects in each of the cache's two generations. It fits a Deployment of a few thousand pods,
/// which several controllers read whenever one pod changes.
const CAPACITY: usize = 16 << 20;

/// Limits both contention and the time that a thread holds a lock to free a generation.
const SHARDS: usize = 8;

/// How long an unused object stays.
const TTL: Duration = Duration::from_secs(10);

/// Replaced and deleted revisions that each shard keeps, for the watchers that are still handling their change.
const RETIRED_MAX: usize = 64;

/// Larger revisions are dropped when they are replaced, which limits the size of the retired ones.
const RETIRED_BYTES_MAX: usize = 32 << 10;

struct Entry {
    key: Key,
    body: Body,
    object: Value,
    /// The object's resource version, unless it has only been written.
    revision: Option<Revision>,
}

struct Shard {
    latest: RecentCache<Key, Entry>,
    retired: VecDeque<Entry>,
}

impl Shard {
    fn find(&mut self, key: &str, body: &Body) -> Option<&mut Entry> {
        let latest = self.latest.get_mut(Instant::now(), key).filter(|entry| entry.body.equals(body));
        latest.or_else(|| self.retired.iter_mut().rfind(|entry| *entry.key == *key && entry.body.equals(body)))
    }

    /// Moves a key's latest entry to the queue of earlier revisions, which drops its oldest when full. A large entry is
    /// dropped at once.
    fn retire(&mut self, key: &str) {
        if let Some(entry) = self.latest.remove(key).filter(|entry| entry.body.rendered_bound() <= RETIRED_BYTES_MAX) {
            if self.retired.len() == RETIRED_MAX {
                self.retired.pop_front();
            }
            self.retired.push_back(entry);
        }
    }
}

static CACHE: LazyLock<(RandomState, [Mutex<Shard>; SHARDS])> = LazyLock::new(|| {
    let shard = |_| Mutex::new(Shard { latest: RecentCache::new(CAPACITY / SHARDS, TTL), retired: VecDeque::new() });
    (RandomState::new(), std::array::from_fn(shard))
});

fn shard(key: &str) -> MutexGuard<'static, Shard> {
    let (hasher, shards) = &*CACHE;
    shards[hasher.hash_one(key) as usize % SHARDS].lock()
}

/// Returns the object with these bytes at a revision.
pub(super) fn get(key: &str, body: &Body, revision: Revision) -> Option<Value> {
    let mut shard = shard(key);
    let entry = shard.find(key, body)?;
    if entry.revision != Some(revision) {
        meta::set_resource_version(&mut entry.object, revision.0.to_string());
        // Keep the store's copy of the bytes, so that there is only one.
        entry.body = body.clone();
        entry.revision = Some(revision);
    }
    Some(entry.object.clone())
}

/// Returns whether any revision of an object is cached.
pub(super) fn contains(key: &str) -> bool {
    shard(key).latest.get_mut(Instant::now(), key).is_some()
}

/// Adds an object and its bytes. `revision` is its resource version, if it has the final one.
pub(super) fn put(key: &Key, body: &Body, object: &Value, revision: Option<Revision>) {
    let mut shard = shard(key);
    if meta::get(object).is_some() && shard.find(key, body).is_none() {
        shard.retire(key);
        let entry = Entry { key: key.clone(), body: body.clone(), object: object.clone(), revision };
        shard.latest.put(key.clone(), entry, body.rendered_bound());
    }
}

/// Lets the cache drop a deleted object early.
pub fn note_deletion(key: &str) {
    shard(key).retire(key);
}

/// Frees the objects that are no longer used. Call it periodically, because lookups expire only their own shard.
pub fn expire_cache() {
    for shard in &CACHE.1 {
        let mut shard = shard.lock();
        shard.latest.expire(Instant::now());
        shard.retired.clear();
    }
}
