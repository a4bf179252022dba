//! Shares the time for hashing passwords fairly (ADR 131).
//!
//! A check belongs to four parties: a namespace, an Ingress, an account and a client address. The check whose parties
//! have recently used the least time runs next. A user who differs from a guesser in any of them therefore goes first.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use connection_budget::Source;
use ingress_core::Name;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Maximum number of waiting checks. Beyond it, the parties with the most checks lose their newest.
const WAITING_MAX: usize = 128;

/// After this many checks all recorded times are halved. That also bounds the number of recorded parties.
const HALF_LIFE_CHECKS: u64 = 128;

/// Shorter recorded times are forgotten.
const TIME_MIN: Duration = Duration::from_micros(100);

/// Keyed hashes of a check's parties.
type Parties = [u64; 4];

/// Grants one [`Turn`] at a time.
#[derive(Debug, Default)]
pub(super) struct Queue {
    hasher: RandomState,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    /// In order of arrival.
    waiting: Vec<Waiter>,
    is_running: bool,
    time_used: HashMap<u64, Duration>,
    checks: u64,
}

#[derive(Debug)]
struct Waiter {
    parties: Parties,
    grant: oneshot::Sender<Turn>,
}

/// The right to hash a password. The time until it is dropped is recorded for its parties.
#[derive(Debug)]
pub(super) struct Turn {
    queue: Arc<Queue>,
    parties: Parties,
    started: Instant,
}

impl Queue {
    /// Requests a turn. The receiver fails if the request is displaced from a full queue.
    pub(super) fn join(self: &Arc<Self>, site: &Name, client: IpAddr, account: &str) -> oneshot::Receiver<Turn> {
        let parties = [
            self.hasher.hash_one(&site.namespace),
            self.hasher.hash_one(site),
            self.hasher.hash_one((site, account)),
            self.hasher.hash_one(Source::of(client)),
        ];
        let (grant, turn) = oneshot::channel();

        self.state.lock().push(Waiter { parties, grant });
        self.grant_next();
        turn
    }

    fn grant_next(self: &Arc<Self>) {
        let Some(Waiter { parties, grant }) = self.state.lock().start_next() else { return };

        // If the client has just left, dropping the turn passes it on.
        drop(grant.send(Turn { queue: self.clone(), parties, started: Instant::now() }));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.queue.state.lock().finish(self.parties, self.started.elapsed());
        self.queue.grant_next();
    }
}

impl QueueState {
    /// Adds a waiter. If that overfills the queue, drops the waiter whose parties have the most checks waiting.
    fn push(&mut self, waiter: Waiter) {
        self.waiting.retain(|waiter| !waiter.grant.is_closed());
        self.waiting.push(waiter);
        if self.waiting.len() <= WAITING_MAX {
            return;
        }

        let mut counts = HashMap::<u64, usize>::new();
        for party in self.waiting.iter().flat_map(|waiter| waiter.parties) {
            *counts.entry(party).or_default() += 1;
        }

        let queued = |index: &usize| self.waiting[*index].parties.iter().map(|party| counts[party]).sum::<usize>();
        if let Some(index) = (0..self.waiting.len()).max_by_key(queued) {
            self.waiting.remove(index);
        }
    }

    /// Removes and returns the waiter whose parties have used the least time. Returns `None` if a check is running or
    /// none is waiting.
    fn start_next(&mut self) -> Option<Waiter> {
        if self.is_running {
            return None;
        }

        self.waiting.retain(|waiter| !waiter.grant.is_closed());
        let index = (0..self.waiting.len()).min_by_key(|index| self.time_of(self.waiting[*index].parties))?;

        self.is_running = true;
        Some(self.waiting.remove(index))
    }

    fn time_of(&self, parties: Parties) -> Duration {
        parties.iter().filter_map(|party| self.time_used.get(party)).sum()
    }

    /// Charges a finished check's time to its parties, and halves all recorded times at intervals.
    fn finish(&mut self, parties: Parties, elapsed: Duration) {
        self.is_running = false;
        for party in parties {
            *self.time_used.entry(party).or_default() += elapsed;
        }

        self.checks += 1;
        if self.checks.is_multiple_of(HALF_LIFE_CHECKS) {
            self.time_used.retain(|_, time| {
                *time /= 2;
                *time >= TIME_MIN
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A site, a client and an account.
    type Attempt = [u8; 3];

    async fn assert_user_is_next(guess: fn(u8) -> Attempt, user: Attempt) {
        let queue = Arc::new(Queue::default());
        let join = |[site, client, account]: Attempt| {
            queue.join(&Name::new("apps", &site.to_string()), [192, 0, 2, client].into(), &account.to_string())
        };

        let running = join(guess(1)).await.unwrap();
        let _earlier: Vec<_> = (1..=255).map(guess).map(join).collect();
        let mut user = join(user);
        let _later: Vec<_> = (1..=255).map(guess).map(join).collect();
        assert_eq!(queue.state.lock().waiting.len(), WAITING_MAX);

        tokio::time::advance(Duration::from_millis(50)).await;
        drop(running);
        assert!(user.try_recv().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_do_not_delay_another_site_client_or_account() {
        for user in [[0, 1, 1], [1, 0, 1], [1, 1, 0]] {
            assert_user_is_next(|_| [1, 1, 1], user).await;
        }
        assert_user_is_next(|client| [1, client, 1], [0, 0, 0]).await;
        assert_user_is_next(|site| [site, 1, 1], [7, 0, 1]).await;
    }

    #[tokio::test]
    async fn turn_passes_over_clients_that_left() {
        let queue = Arc::new(Queue::default());
        let [granted, waiting, mut last] =
            [1, 2, 3].map(|client| queue.join(&Name::default(), [192, 0, 2, client].into(), ""));

        drop(waiting);
        drop(granted);
        assert!(last.try_recv().is_ok());
    }
}
