//! How long to wait after a failed order.

use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// The longest `Retry-After` that is honoured. Let's Encrypt's longest rate limit lasts a week.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The kinds of failure that call for different delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The CA is overloaded, or has said when to come back.
    Busy,
    /// No request reached the CA, so none counts against its rate limits.
    Unreachable,
    /// The order failed. Let's Encrypt allows five failures per host and hour.
    Rejected,
    /// A rate limit was reached, and the CA did not say for how long.
    RateLimited,
}

impl Failure {
    /// Returns the delay, which doubles with each of the `earlier` consecutive failures of this kind. It is never
    /// shorter than the CA's `Retry-After` (RFC 8555, section 6.6).
    pub(super) fn delay(self, earlier: u32, retry_after: Option<Duration>) -> Duration {
        let (first, longest) = match self {
            Self::Busy => (Duration::from_secs(5), 15 * MINUTE),
            Self::Unreachable => (MINUTE, HOUR),
            Self::Rejected => (15 * MINUTE, 24 * HOUR),
            Self::RateLimited => (HOUR, 24 * HOUR),
        };

        let backoff = first.saturating_mul(2_u32.saturating_pow(earlier)).min(longest);
        backoff.max(retry_after.unwrap_or_default().min(RETRY_AFTER_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_to_a_limit_and_honours_retry_after() {
        for (failure, earlier, retry_after, seconds) in [
            (Failure::Busy, 0, None, 5),
            (Failure::Busy, 2, Some(0), 20),
            (Failure::Busy, 99, None, 900),
            (Failure::Busy, 3, Some(200_000), 200_000),
            (Failure::Busy, 0, Some(u64::MAX), RETRY_AFTER_MAX.as_secs()),
            (Failure::Rejected, 1, None, 1800),
            (Failure::RateLimited, 99, None, 86_400),
        ] {
            let delay = failure.delay(earlier, retry_after.map(Duration::from_secs));
            assert_eq!(delay.as_secs(), seconds, "{failure:?} {earlier} {retry_after:?}");
        }
    }
}
