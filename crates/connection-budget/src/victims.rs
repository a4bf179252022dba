//! Decides which connections to shed.

use std::collections::{BTreeMap, BinaryHeap};

use crate::Source;

/// Idle connections go first until they hold only this fraction of the limit. Every connection starts idle, so without
/// a reserve a client with many slow requests could keep all others from finishing their handshakes.
const IDLE_RESERVE_DIVISOR: usize = 8;

/// Sources whose idle connections hold less than this fraction of the limit count as equal. Otherwise a browser's six
/// new connections would go before those of a thousand addresses that hold one each.
const SMALL_SOURCE_DIVISOR: usize = 64;

/// A connection that may be shed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    /// Higher for newer connections.
    pub(crate) id: u64,
    pub(crate) source: Source,
    /// How much of the exhausted resource it holds.
    pub(crate) amount: usize,
    /// How long it has had no request in progress, or `None` if it is busy.
    pub(crate) idle_millis: Option<u64>,
}

/// The order within a source. The greatest goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Of connections of a similar size the newest goes first, so that established sessions survive a flood.
    Busy { magnitude: Option<u32>, id: u64 },
    /// The product of size and idle time.
    Idle { waste: u64 },
}

impl Candidate {
    fn rank(&self) -> Rank {
        match self.idle_millis {
            Some(millis) => Rank::Idle { waste: (millis + 1).saturating_mul(self.amount as u64) },
            None => Rank::Busy { magnitude: self.amount.checked_ilog(4), id: self.id },
        }
    }
}

/// Returns the connections to shed, in order, so that the rest hold at most `target`.
pub(crate) fn choose(candidates: Vec<Candidate>, target: usize) -> Vec<Candidate> {
    let excess = total(&candidates).saturating_sub(target);
    let (mut idle, mut remaining): (Vec<_>, Vec<_>) =
        candidates.into_iter().partition(|candidate| candidate.idle_millis.is_some());

    let above_reserve = total(&idle).saturating_sub(target / IDLE_RESERVE_DIVISOR);
    let mut victims = take_from_largest(&mut idle, excess.min(above_reserve), target / SMALL_SOURCE_DIVISOR);

    remaining.append(&mut idle);
    let excess = excess.saturating_sub(total(&victims));
    victims.extend(take_from_largest(&mut remaining, excess, 0));
    victims
}

fn total(candidates: &[Candidate]) -> usize {
    candidates.iter().map(|candidate| candidate.amount).sum()
}

/// Removes connections that hold `wanted` in total, each from the source that then holds the most. Sources that hold
/// less than `floor` count as equal.
fn take_from_largest(candidates: &mut Vec<Candidate>, mut wanted: usize, floor: usize) -> Vec<Candidate> {
    if wanted == 0 {
        return Vec::new();
    }

    // The sort is stable, so the older of two equal idle connections ends up last and goes first.
    candidates.reverse();
    candidates.sort_by_cached_key(Candidate::rank);

    // A connection's priority is what its source holds once those that go before it are gone.
    let mut held = BTreeMap::<Source, usize>::new();
    let mut queue = BinaryHeap::new();
    for (position, candidate) in candidates.iter().enumerate() {
        let held = held.entry(candidate.source).or_default();
        *held += candidate.amount;
        queue.push((floor.max(*held), position));
    }

    let mut victims = Vec::new();
    while wanted > 0
        && let Some((_, position)) = queue.pop()
    {
        wanted = wanted.saturating_sub(candidates[position].amount);
        victims.push(candidates[position]);
    }

    *candidates = queue.into_iter().map(|(_, position)| candidates[position]).collect();
    victims
}

#[cfg(test)]
mod tests;
