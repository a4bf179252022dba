//! Former members. Their ids and keys are refused for ever, and that in bounded room: the newest are remembered one by one and
//! told to all, since their machines may still run and are to hear of it; the others by a Bloom filter, which never forgets one
//! and now and then takes a stranger for one, who joins with a new identity then. Main functions: [`removed`], `is_former`, [`fold`].

use store::{Body, Guard, Op, Revision, View};

use crate::id::{KeyFingerprint, NodeId};
use crate::{features, keys};

/// The feature level from which on voters know the filter: before, one that does not would admit whom it holds.
const LEVEL: u32 = 3;

/// Former members that are remembered one by one: 10 KiB of each answer to a joiner.
const KEPT: usize = 256;

/// Folded only past so many, so that the filter is not written at each removal.
const MOST: usize = 2 * KEPT;

/// Bytes of the filter. With 50,000 former members it takes one joiner in a hundred for one of them, with 10,000 none.
const FILTER_BYTES: usize = 128 << 10;

/// Bits set for each id and each key: the best for ten bits an entry.
const BITS: u64 = 7;

/// Ids and keys of the former members that are remembered one by one: claimed, but no longer by a member.
pub fn removed(view: &View) -> Vec<(NodeId, KeyFingerprint)> {
    let claims = view.claims(keys::ID_CLAIMS);
    let parsed = claims.filter_map(|(name, key)| {
        let id = name.strip_prefix(keys::ID_CLAIMS)?.parse().ok()?;
        Some((id, key))
    });
    let gone = parsed.filter(|(id, _)| view.get(&keys::member(*id)).is_none());
    gone.filter_map(|(id, key)| Some((id, key.parse().ok()?))).collect()
}

/// Whether anybody was removed after that revision.
pub fn is_removed_after(view: &View, after: Revision) -> bool {
    view.range(keys::FORMERS, None).any(|record| record.modified > after)
        || view.get(keys::FORMER).is_some_and(|record| record.modified > after)
}

/// Whether somebody was a member under this id or key, and is no longer. Not to be asked of members.
pub(crate) fn is_former(view: &View, id: NodeId, key: KeyFingerprint) -> bool {
    let claimed = view.claim(&keys::id_claim(id)).is_some();
    claimed || knows_key(view, key) || Filter::of(view).is_some_and(|filter| filter.has(seed_of_id(id)))
}

/// Whether this key is a member's, or was.
pub fn knows_key(view: &View, key: KeyFingerprint) -> bool {
    let claimed = view.claim(&keys::key_claim(key)).is_some();
    claimed || Filter::of(view).is_some_and(|filter| filter.has(seed_of_key(key)))
}

/// What is written besides when a member is removed: the order in which they went.
pub(crate) fn note(id: NodeId) -> Op {
    put(keys::former(id), Vec::new())
}

/// Moves the oldest former members into the filter, where too many are remembered one by one.
pub fn fold(view: &View) -> Option<(Vec<Guard>, Vec<Op>)> {
    let mut former = removed(view);
    if former.len() <= MOST || features::level(view) < LEVEL {
        return None;
    }
    // Those without a note went before there were any.
    former.sort_by_key(|(id, _)| view.get(&keys::former(*id)).map(|record| record.modified));
    let guard = match view.get(keys::FORMER) {
        Some(record) => Guard::Unchanged(keys::FORMER.into(), record.modified),
        None => Guard::Absent(keys::FORMER.into()),
    };
    let mut filter = Filter::of(view).unwrap_or_default();
    let mut ops = Vec::new();
    for (id, key) in &former[..former.len() - KEPT] {
        filter.add(seed_of_id(*id));
        filter.add(seed_of_key(*key));
        ops.extend([
            Op::Release { name: keys::id_claim(*id), owner: key.to_string().into() },
            Op::Release { name: keys::key_claim(*key), owner: id.to_string().into() },
            Op::Delete(keys::former(*id)),
        ]);
    }
    ops.push(put(keys::FORMER.into(), filter.0));
    Some((vec![guard], ops))
}

fn put(key: store::Key, bytes: Vec<u8>) -> Op {
    let body = Body { head: bytes.into(), tail: Default::default() };
    Op::Put { key, body, labels: Vec::new(), fields: Vec::new(), indexes: Vec::new() }
}

/// A Bloom filter (1970): a set that only grows, in constant room. **Fixed early**: which bits stand for whom is stored.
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

    /// Two hashes stand for all (Kirsch and Mitzenmacher, 2006).
    fn bits(&self, seed: u64) -> impl Iterator<Item = usize> + use<> {
        let (first, second, size) = (mix(seed), mix(!seed) | 1, self.0.len() as u64 * 8);
        (0..BITS).map(move |turn| (first.wrapping_add(second.wrapping_mul(turn)) % size) as usize)
    }
}

/// Ids are random but for their upper bits; a key's fingerprint is a hash. Neither may be taken for the other.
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
