//! A token bucket.

use std::time::Instant;

/// Limits a rate. It starts full.
#[derive(Debug, Default)]
pub(super) struct TokenBucket {
    spent: f64,
    updated: Option<Instant>,
}

impl TokenBucket {
    /// Takes `amount` tokens if that many are left. The bucket holds `burst` and gains `per_second`.
    pub(super) fn take(&mut self, amount: usize, per_second: f64, burst: f64, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.updated.unwrap_or(now));
        self.spent = (self.spent - elapsed.as_secs_f64() * per_second).max(0.0);
        self.updated = Some(now);

        let fits = self.spent + amount as f64 <= burst;
        if fits {
            self.spent += amount as f64;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn allows_the_burst_and_then_the_rate() {
        let mut bucket = TokenBucket::default();
        let start = Instant::now();
        let taken = (0..=1000).filter(|millis| bucket.take(10, 100.0, 55.0, start + Duration::from_millis(*millis)));
        assert_eq!(taken.count(), 15);
    }
}
