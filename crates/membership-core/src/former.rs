//! Tracks former members, whose IDs and keys are permanently rejected, in bounded space.
//!
//! The most recent ones are stored individually and sent to all nodes, because their machines may still run and must
//! learn of the removal. Older ones move into a Bloom filter. It has no false negatives; a node that hits a false
//! positive joins with a new identity.

use store::{Guard, Op, Revision, View};

use crate::id::{KeyFingerprint, NodeId};
use crate::member::{put_bytes, unchanged};
use crate::{features, keys};

/// The feature level from which voters support the filter. An older voter would admit the nodes in it.
const LEVEL: u32 = 3;

/// Former members that stay stored individually, which add 10 KiB to each join response.
const RETAINED: usize = 256;

/// Folding starts only above this count, so that the filter is not rewritten at each removal.
const FOLD_THRESHOLD: usize = 2 * RETAINED;

/// Size of the filter. The false positive rate is 1% with 50,000 former members, and negligible with 10,000.
const FILTER_BYTES: usize = 128 << 10;

/// Bits set for each ID and each key, which is optimal for ten bits per entry.
const BITS: u64 = 7;

/// Returns the IDs and keys of the individually stored former members: those that are claimed but have no member
/// record.
pub fn removed(view: &View) -> Vec<(NodeId, KeyFingerprint)> {
    let claims = view.claims(keys::ID_CLAIMS);
    let parsed = claims.filter_map(|(name, key)| {
        let id = name.strip_prefix(keys::ID_CLAIMS)?.parse().ok()?;
        Some((id, key))
    });

    let without_record = parsed.filter(|(id, _)| view.get(&keys::member(*id)).is_none());
    without_record.filter_map(|(id, key)| Some((id, key.parse().ok()?))).collect()
}

/// Returns whether a member was removed after revision `after`.
pub fn is_removed_after(view: &View, after: Revision) -> bool {
    // A fold deletes removal records, and may have deleted one that is newer than `after`.
    view.range(keys::FORMERS, None).any(|record| record.modified > after)
        || view.get(keys::FORMER).is_some_and(|record| record.modified > after)
}

/// Returns whether this ID or key belonged to a former member. Do not call it for current members.
pub(crate) fn is_former(view: &View, id: NodeId, key: KeyFingerprint) -> bool {
    let claimed = view.claim(&keys::id_claim(id)).is_some();
    claimed || knows_key(view, key) || Filter::of(view).is_some_and(|filter| filter.has(seed_of_id(id)))
}

/// Returns whether this key belongs to a current or former member.
pub fn knows_key(view: &View, key: KeyFingerprint) -> bool {
    let claimed = view.claim(&keys::key_claim(key)).is_some();
    claimed || Filter::of(view).is_some_and(|filter| filter.has(seed_of_key(key)))
}

/// Returns the extra operation of a removal, which records the order of removals.
pub(crate) fn removal_record(id: NodeId) -> Op {
    put_bytes(keys::former(id), Vec::new())
}

/// Moves the oldest former members into the filter if too many are stored individually.
pub fn fold(view: &View) -> Option<(Vec<Guard>, Vec<Op>)> {
    let mut former = removed(view);
    if former.len() <= FOLD_THRESHOLD || features::level(view) < LEVEL {
        return None;
    }

    // Members without a removal record were removed before those records existed.
    former.sort_by_key(|(id, _)| view.get(&keys::former(*id)).map(|record| record.modified));

    // Two concurrent folds would overwrite each other's bits, and forget members.
    let guard = unchanged(view, keys::FORMER.into());

    let mut filter = Filter::of(view).unwrap_or_default();
    let mut ops = Vec::new();
    // The bits are set in the transaction that releases the claims, so no former member is ever in neither place.
    for (id, key) in &former[..former.len() - RETAINED] {
        filter.add(seed_of_id(*id));
        filter.add(seed_of_key(*key));
        ops.extend([
            Op::Release { name: keys::id_claim(*id), owner: key.to_string().into() },
            Op::Release { name: keys::key_claim(*key), owner: id.to_string().into() },
            Op::Delete(keys::former(*id)),
        ]);
    }

    ops.push(put_bytes(keys::FORMER.into(), filter.0));
    Some((vec![guard], ops))
}

/// A Bloom filter: a grow-only set in constant space. The bits are stored, so the hashing must never change.
struct Filter(Vec<u8>);

impl Default for Filter {
    fn default() -> Self {
        Self(vec![0; FILTER_BYTES])
    }
}

impl Filter {
    fn of(view: &View) -> Option<Self> {
        view.get(keys::FORMER).map(|record| Self(record.body.head.to_vec())).filter(|filter| !filter.0.is_empty())
    }

    fn add(&mut self, seed: u64) {
        for bit in self.bits(seed) {
            self.0[bit / 8] |= 1 << (bit % 8);
        }
    }

    fn has(&self, seed: u64) -> bool {
        self.bits(seed).all(|bit| self.0[bit / 8] >> (bit % 8) & 1 == 1)
    }

    /// Derives all bit positions from two hashes (Kirsch and Mitzenmacher, 2006).
    fn bits(&self, seed: u64) -> impl Iterator<Item = usize> + use<> {
        let first = mix(seed);
        // The size is a power of two, so an odd step never repeats a position.
        let second = mix(!seed) | 1;
        let size = self.0.len() as u64 * 8;

        (0..BITS).map(move |turn| (first.wrapping_add(second.wrapping_mul(turn)) % size) as usize)
    }
}

/// IDs are random except for their upper bits, and a key's fingerprint is a hash. The two seeds must not collide.
fn seed_of_id(id: NodeId) -> u64 {
    id.0
}

fn seed_of_key(key: KeyFingerprint) -> u64 {
    key.0.iter().take(8).fold(0, |seed, byte| seed << 8 | u64::from(*byte)) | 1 << 63
}

/// The finalizer of SplitMix64.
fn mix(seed: u64) -> u64 {
    let seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let seed = (seed ^ seed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let seed = (seed ^ seed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    seed ^ seed >> 31
}

#[cfg(test)]
mod tests;
