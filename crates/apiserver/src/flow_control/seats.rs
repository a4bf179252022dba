//! A server's seats, shared between priority levels.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use api::kinds::flow_control::defaults::CATCH_ALL;
use api::kinds::read::text;
use api::kinds::workload::count;
use api::meta;
use api_json::Value;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A fixed number of seats, and the priority levels that share them.
#[derive(Debug)]
pub(super) struct SeatPool {
    total: usize,
    levels: Mutex<HashMap<Arc<str>, Level>>,
}

/// An occupied seat. Dropping it frees the seat.
#[derive(Debug)]
pub(crate) struct Seat {
    /// The pool and level of the seat, or `None` after it has been returned.
    owner: Option<(Arc<SeatPool>, Arc<str>)>,
}

/// The result of requesting a seat.
#[derive(Debug)]
pub(super) enum SeatRequest {
    /// A seat was free.
    Granted(Seat),
    /// The request is queued.
    Queued(oneshot::Receiver<Seat>),
}

/// The seats and requests of one priority level.
#[derive(Debug, Default)]
pub(crate) struct LevelUsage {
    pub(crate) nominal: usize,
    pub(crate) running: usize,
    pub(crate) waiting: usize,
}

#[derive(Debug, Default)]
struct Level {
    /// Requests at an exempt level never wait.
    exempt: bool,
    /// The level's nominal number of seats.
    nominal: usize,
    /// The number of nominal seats that other levels may borrow.
    lendable: usize,
    /// The maximum number of seats that this level may borrow.
    borrow_limit: usize,
    /// The number of queues that one flow may use.
    hand_size: usize,
    /// The maximum length of a queue.
    queue_limit: usize,
    queues: Vec<VecDeque<oneshot::Sender<Seat>>>,
    waiting: usize,
    running: usize,
    /// The next queue to serve.
    next: usize,
}

impl SeatPool {
    pub(super) fn new(total: usize) -> Arc<Self> {
        Arc::new(Self { total, levels: Mutex::default() })
    }

    /// Applies new priority levels. Running and queued requests carry over to the level with the same name.
    pub(super) fn set(self: &Arc<Self>, levels: &[Value]) {
        let shares = |level: &Value| {
            let section = if text(level, "/spec/type") == "Exempt" { "exempt" } else { "limited" };
            let number = |field: &str| count(level, &format!("/spec/{section}/{field}"));
            (number("nominalConcurrencyShares"), number("lendablePercent"))
        };
        let total_shares: i64 = levels.iter().map(|level| shares(level).0).sum();

        let fraction_rounded_up = |seats: usize, number: i64, whole: i64| {
            let seats = i64::try_from(seats).unwrap_or(i64::MAX);
            let whole = whole.max(1);
            usize::try_from((seats.saturating_mul(number) + whole - 1) / whole).unwrap_or_default()
        };

        let mut known = self.levels.lock();
        let mut previous_levels = std::mem::take(&mut *known);
        for level in levels {
            let (own_shares, lendable_percent) = shares(level);
            let nominal = fraction_rounded_up(self.total, own_shares, total_shares);
            let queuing = |field: &str| {
                usize::try_from(count(level, &format!("/spec/limited/limitResponse/queuing/{field}")))
                    .unwrap_or_default()
            };
            let borrowing_percent = level.pointer("/spec/limited/borrowingLimitPercent").and_then(Value::as_i64);

            let old = previous_levels.remove(meta::name(level)).unwrap_or_default();
            let mut new = Level {
                exempt: text(level, "/spec/type") == "Exempt",
                nominal,
                lendable: nominal * usize::try_from(lendable_percent).unwrap_or_default() / 100,
                borrow_limit: borrowing_percent
                    .map_or(usize::MAX, |percent| fraction_rounded_up(nominal, percent, 100)),
                hand_size: queuing("handSize"),
                queue_limit: queuing("queueLengthLimit"),
                ..old
            };

            // Move waiters from removed queues to a remaining one.
            let queues = queuing("queues");
            let moved: Vec<_> = new.queues.drain(queues.min(new.queues.len())..).flatten().collect();
            new.queues.resize_with(queues, VecDeque::new);
            match new.queues.first_mut() {
                Some(first) => first.extend(moved),
                None => new.waiting = 0,
            }

            known.insert(meta::name(level).into(), new);
        }

        // `dispatch` takes the lock itself.
        drop(known);
        self.dispatch();
    }

    /// Returns the number of occupied seats.
    pub(super) fn running(&self) -> usize {
        self.levels.lock().values().map(|level| level.running).sum()
    }

    /// Adds this pool's numbers to `usage`.
    pub(super) fn add_usage(&self, usage: &mut BTreeMap<Arc<str>, LevelUsage>) {
        for (name, level) in self.levels.lock().iter() {
            let sum = usage.entry(name.clone()).or_default();
            sum.nominal += level.nominal;
            sum.running += level.running;
            sum.waiting += level.waiting;
        }
    }

    /// Requests a seat at `level`. Returns `None` if the request would have to wait and its queue is full.
    pub(super) fn request(self: &Arc<Self>, level: &str, flow: u64) -> Option<SeatRequest> {
        let mut levels = self.levels.lock();
        let known = levels.get_key_value(level).or_else(|| levels.get_key_value(CATCH_ALL));
        let name = known.map_or_else(|| CATCH_ALL.into(), |(name, _)| name.clone());
        let has_free_seat = is_free(&levels, &name);
        let level = levels.entry(name.clone()).or_default();

        // A request must not overtake those that already wait.
        if level.exempt || (has_free_seat && level.waiting == 0) {
            level.running += 1;
            return Some(SeatRequest::Granted(Seat { owner: Some((self.clone(), name)) }));
        }

        let (sender, receiver) = oneshot::channel();
        let queue = shortest(&level.queues, level.hand_size, flow)?;

        // Drop waiters that have given up.
        if level.queues[queue].len() >= level.queue_limit {
            let before = level.queues[queue].len();
            level.queues[queue].retain(|waiter| !waiter.is_closed());
            level.waiting -= before - level.queues[queue].len();
        }
        if level.queues[queue].len() >= level.queue_limit {
            return None;
        }

        level.queues[queue].push_back(sender);
        level.waiting += 1;
        Some(SeatRequest::Queued(receiver))
    }

    /// Assigns free seats to queued requests.
    fn dispatch(self: &Arc<Self>) {
        let mut unwanted = Vec::new();
        let mut levels = self.levels.lock();
        let waiting: Vec<Arc<str>> =
            levels.iter().filter(|(_, level)| level.waiting > 0).map(|(name, _)| name.clone()).collect();
        for name in waiting {
            while is_free(&levels, &name) {
                let Some(level) = levels.get_mut(&name) else { break };
                let Some(waiter) = level.take() else { break };
                level.running += 1;
                if let Err(mut seat) = waiter.send(Seat { owner: Some((self.clone(), name.clone())) }) {
                    // The waiter has given up. Dropping a seat that still has its owner would take the lock again.
                    level.running -= 1;
                    seat.owner = None;
                    unwanted.push(seat);
                }
            }
        }
    }
}

impl Level {
    /// Pops the next waiter, visiting the queues round-robin.
    fn take(&mut self) -> Option<oneshot::Sender<Seat>> {
        let count = self.queues.len();
        for turn in 0..count {
            let at = (self.next + turn) % count;
            if let Some(waiter) = self.queues[at].pop_front() {
                self.next = (at + 1) % count;
                self.waiting -= 1;
                return Some(waiter);
            }
        }
        None
    }
}

/// Returns whether a level can run another request, in a nominal seat or a borrowed one.
fn is_free(levels: &HashMap<Arc<str>, Level>, name: &str) -> bool {
    let Some(requester) = levels.get(name) else { return true };
    if requester.running < requester.nominal {
        return true;
    }

    let lent: usize = levels.values().map(|level| level.running.saturating_sub(level.nominal)).sum();
    let others = levels.iter().filter(|(other, level)| ***other != *name && !level.exempt);
    let lendable: usize =
        others.map(|(_, level)| level.lendable.min(level.nominal.saturating_sub(level.running))).sum();
    requester.running - requester.nominal < requester.borrow_limit && lent < lendable
}

/// Returns the index of the queue that a flow joins, or `None` if there is none to choose from. This is shuffle
/// sharding: the flow's hash selects `hand` distinct queues, like cards dealt from a deck, and the shortest is used.
fn shortest<T>(queues: &[VecDeque<T>], hand: usize, flow: u64) -> Option<usize> {
    let mut entropy = flow;
    let mut dealt = Vec::with_capacity(hand);
    for turn in 0..hand.min(queues.len()) {
        let undealt = (queues.len() - turn) as u64;
        let mut card = usize::try_from(entropy % undealt).unwrap_or_default();
        entropy /= undealt;
        // Skip the cards that have already been dealt.
        dealt.iter().for_each(|other| card += usize::from(card >= *other));
        let at = dealt.partition_point(|other| *other < card);
        dealt.insert(at, card);
    }
    dealt.into_iter().min_by_key(|queue| queues[*queue].len())
}

impl Drop for Seat {
    fn drop(&mut self) {
        let Some((seat_pool, name)) = self.owner.take() else { return };
        let mut levels = seat_pool.levels.lock();
        if let Some(level) = levels.get_mut(&name) {
            level.running = level.running.saturating_sub(1);
        }

        let has_waiters = levels.values().any(|level| level.waiting > 0);
        // `dispatch` takes the lock itself.
        drop(levels);
        if has_waiters {
            seat_pool.dispatch();
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    /// Builds levels with the given shares. Each has `queues` queues of length two.
    fn seat_pool(total: usize, levels: &[(&str, i64, i64)], queues: usize) -> Arc<SeatPool> {
        let seat_pool = SeatPool::new(total);
        let level = |(name, shares, lends): &(&str, i64, i64)| {
            let queuing = json!({ "queues": queues, "handSize": queues.min(2), "queueLengthLimit": 2 });
            json!({ "metadata": { "name": name }, "spec": { "type": "Limited", "limited": {
                "nominalConcurrencyShares": shares, "lendablePercent": lends, "limitResponse": { "queuing": queuing },
            } } })
        };
        seat_pool.set(&levels.iter().map(level).collect::<Vec<_>>());
        seat_pool
    }

    impl SeatRequest {
        fn try_recv(&mut self) -> Result<Seat, ()> {
            match self {
                Self::Granted(seat) => Ok(Seat { owner: seat.owner.take() }),
                Self::Queued(turn) => turn.try_recv().map_err(drop),
            }
        }
    }

    #[test]
    fn queues_until_seat_is_free_and_rejects_when_full() {
        let seat_pool = seat_pool(1, &[("a", 1, 0)], 1);
        let mut first = seat_pool.request("a", 0).expect("free");
        let first = first.try_recv().expect("a seat is free");
        let mut second = seat_pool.request("a", 0).expect("request is queued");
        let gone = seat_pool.request("a", 0).expect("request is queued");
        assert!(seat_pool.request("a", 0).is_none(), "the queue is full");
        drop(gone);
        let mut third = seat_pool.request("a", 0).expect("a cancelled request frees its queue slot");
        assert!(second.try_recv().is_err());
        drop(first);
        let second = second.try_recv().expect("request gets a seat");
        assert!(third.try_recv().is_err());
        drop(second);
        drop(third.try_recv().expect("request gets a seat"));
        assert_eq!(seat_pool.running(), 0);
    }

    #[test]
    fn flood_does_not_starve_other_levels_or_flows() {
        let seat_pool = seat_pool(4, &[("flood", 1, 0), ("quiet", 1, 50)], 8);
        let running: Vec<_> = (0..3)
            .map(|_| seat_pool.request("flood", 1).unwrap().try_recv().expect("two nominal seats and one borrowed"))
            .collect();
        let mut waiting: Vec<_> = (0..4).map(|_| seat_pool.request("flood", 1).expect("room")).collect();
        assert!(seat_pool.request("flood", 1).is_none(), "its queues are full");
        let mut other = seat_pool.request("flood", 7).expect("another flow has other queues");
        let own: Vec<_> =
            (0..2).map(|_| seat_pool.request("quiet", 2).unwrap().try_recv().expect("a nominal seat")).collect();
        drop(running);
        let served = waiting.iter_mut().filter_map(|one| one.try_recv().ok()).collect::<Vec<_>>();
        let other = other.try_recv();
        assert_eq!(served.len() + usize::from(other.is_ok()), 2);
        drop((served, other, own));
    }

    #[test]
    fn deals_distinct_queues_to_flow() {
        let queues: Vec<VecDeque<()>> = (0..8).map(|_| VecDeque::new()).collect();
        let mut full = queues.clone();
        for flow in [0, 1, 77, u64::MAX] {
            let first = shortest(&queues, 3, flow).expect("a queue");
            full[first].push_back(());
            assert_ne!(shortest(&full, 3, flow), Some(first), "{flow}");
            full[first].clear();
        }
        assert_eq!(shortest(&queues, 0, 1), None);
    }
}
