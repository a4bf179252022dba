//! Limits the request rate and concurrency of each client of an Ingress, on this node.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ingress_core::Name;
use ingress_core::options::{Limits, Rate};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Clients per generation. When the young generation is full, it replaces the old one, whose clients start afresh.
const GENERATION: usize = 16_384;

type Client = (Name, IpAddr);

/// The recent requests of all clients.
#[derive(Debug, Default)]
pub(crate) struct Limiter {
    /// For each of a client's rates, when its bucket is full again (the generic cell rate algorithm).
    buckets: Mutex<[HashMap<Client, Vec<Instant>>; 2]>,
    active: Mutex<HashMap<Client, u32>>,
}

/// Counts as a concurrent request until dropped.
pub(crate) struct Active(Option<(Arc<Limiter>, Client)>);

impl Limiter {
    /// Returns `None` if the request exceeds a limit.
    pub(crate) fn admit(self: &Arc<Self>, ingress: &Name, address: IpAddr, limits: &Limits) -> Option<Active> {
        let is_unlimited = limits.rates.is_empty() && limits.concurrent.is_none();
        if is_unlimited || limits.exempt.iter().any(|range| range.contains(&address)) {
            return Some(Active(None));
        }

        let client = (ingress.clone(), address);
        if !limits.rates.is_empty() && !self.take_tokens(&client, &limits.rates) {
            return None;
        }

        let Some(most) = limits.concurrent else { return Some(Active(None)) };
        let mut active = self.active.lock();
        let count = active.entry(client.clone()).or_default();
        if *count >= most {
            return None;
        }

        *count += 1;
        Some(Active(Some((self.clone(), client))))
    }

    /// Takes a token from each of the client's buckets, or from none if one of them is empty.
    fn take_tokens(&self, client: &Client, rates: &[Rate]) -> bool {
        let [young, old] = &mut *self.buckets.lock();
        let now = Instant::now();
        if young.len() >= GENERATION {
            *old = std::mem::take(young);
        }

        let buckets = young.entry(client.clone()).or_insert_with(|| old.remove(client).unwrap_or_default());
        buckets.resize(rates.len(), now);

        let mut updated = Vec::with_capacity(rates.len());
        for (&full_at, rate) in buckets.iter().zip(rates) {
            let interval = Duration::from_micros(rate.interval);
            let Some(full_at) = full_at.max(now).checked_add(interval) else { return false };
            if full_at - now > interval.saturating_mul(rate.burst) {
                return false;
            }
            updated.push(full_at);
        }

        *buckets = updated;
        true
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        let Some((limiter, client)) = self.0.take() else { return };
        let mut active = limiter.active.lock();
        if let Some(count @ 2..) = active.remove(&client) {
            active.insert(client, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn admits_a_burst_and_then_the_average_rate() {
        let limiter = Arc::new(Limiter::default());
        let name = Name::default();
        let limits = Limits { rates: vec![Rate { interval: 1_000_000, burst: 3 }], ..Limits::default() };
        let admitted =
            |last: u8| (0..9).filter_map(|_| limiter.admit(&name, [192, 0, 2, last].into(), &limits)).count();
        assert_eq!([admitted(1), admitted(1), admitted(2)], [3, 0, 3]);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(admitted(1), 2);
    }

    #[test]
    fn finished_requests_free_their_place() {
        let limiter = Arc::new(Limiter::default());
        let limits = Limits { concurrent: Some(2), ..Limits::default() };
        let admit = || limiter.admit(&Name::default(), [192, 0, 2, 1].into(), &limits);
        let held = [admit(), admit(), admit()];
        assert_eq!(held.each_ref().map(Option::is_some), [true, true, false]);
        drop(held);
        assert!(limiter.active.lock().is_empty());
    }
}
