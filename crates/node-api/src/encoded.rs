//! Caches encoded watch events for other members. Each event is encoded once, because every node watches the objects
//! that proxies need.

use std::time::{Duration, Instant};

use api::kinds::Kind;
use bytes::Bytes;
use parking_lot::Mutex;
use store::{Key, Recent, Record, Revision};

use super::wire::{Face, Told};

/// The cache's size in bytes. It fits 5,000 Services and their endpoints, for members that start at the same time.
const KEPT: usize = 8 << 20;
const KEPT_FOR: Duration = Duration::from_secs(10);

/// The cache key: the object, its revision, the group and version, and the watcher's identity.
type Piece = (Key, Revision, (&'static str, &'static str), Face);

/// A cache of recently encoded events.
#[derive(Debug)]
pub(super) struct Encoded(Mutex<Recent<Piece, Bytes>>);

impl Default for Encoded {
    fn default() -> Self {
        Self(Mutex::new(Recent::new(KEPT, KEPT_FOR)))
    }
}

impl Encoded {
    /// Returns the encoded event for a record, building it on a cache miss.
    pub(super) fn of(&self, kind: &Kind, face: Face, record: &Record, told: impl FnOnce() -> Told) -> Bytes {
        let piece = (record.key.clone(), record.modified, (kind.group, kind.version), face);
        if let Some(known) = self.0.lock().get(Instant::now(), &piece) {
            return known;
        }
        let made = Self::anew(&told());
        self.0.lock().put(piece, made.clone(), made.len());
        made
    }

    /// Encodes an event without caching it.
    pub(super) fn anew(told: &Told) -> Bytes {
        serde_json::to_vec(told).expect("events are JSON with string keys").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::node::NODE;
    use serde_json::json;

    #[test]
    fn encodes_each_revision_once_per_identity() {
        let (encoded, mut made) = (Encoded::default(), 0);
        let mut told = |face, revision| {
            let body = store::Body { head: Default::default(), tail: Default::default() };
            let record = Record {
                key: "core/nodes//n1".into(),
                body,
                labels: Default::default(),
                fields: Default::default(),
                indexes: Default::default(),
                created: Revision(1),
                modified: Revision(revision),
            };
            encoded.of(&NODE, face, &record, || {
                made += 1;
                Told::Put(json!(made).into())
            })
        };
        let expect =
            [(Face::Proxy, 1, 1), (Face::Proxy, 1, 1), (Face::Kubelet, 1, 2), (Face::Proxy, 2, 3), (Face::Proxy, 1, 1)];
        for (face, revision, put) in expect {
            assert_eq!(told(face, revision), format!(r#"{{"put":{put}}}"#), "{face:?} at {revision}");
        }
    }
}
