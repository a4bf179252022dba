//! Warns the holder of a client certificate that will soon expire.

use auth::certificate::Certificate;
use jiff::Timestamp;

const DAY: i64 = 86_400;

/// The longest warning period, in seconds.
const WARNING_SECONDS_MAX: i64 = 30 * DAY;

/// The holder of a certificate that lasts less than this, in seconds, expects it to expire.
const LIFETIME_SECONDS_MIN: i64 = 7 * DAY;

/// Only this fraction of the lifetime has warnings. Clients that renew their own certificates have done so by then.
const LIFETIME_DIVISOR: i64 = 10;

/// Returns the warning for a request with this certificate at `now`, in Unix seconds.
pub(crate) fn warning(certificate: &Certificate, now: i64) -> Option<String> {
    let lifetime = certificate.not_after.saturating_sub(certificate.not_before);
    let period = WARNING_SECONDS_MAX.min(lifetime / LIFETIME_DIVISOR);
    if lifetime < LIFETIME_SECONDS_MIN || certificate.not_after - now > period {
        return None;
    }

    let expiry = Timestamp::from_second(certificate.not_after).ok()?.strftime("%Y-%m-%d %H:%M UTC");
    Some(format!(
        "this kubeconfig's client certificate expires on {expiry}; an administrator can issue a new one with `mesh \
         kubeconfig`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_near_the_end_of_a_long_lived_certificate() {
        for (days, days_left, warns) in
            [(365, 31, false), (365, 30, true), (30, 4, false), (30, 3, true), (6, 0, false)]
        {
            let certificate = Certificate {
                user: Default::default(),
                id: String::new(),
                content_id: String::new(),
                not_before: 0,
                not_after: days * DAY,
                authority_key_id: Vec::new(),
            };
            assert_eq!(warning(&certificate, (days - days_left) * DAY).is_some(), warns, "{days_left} of {days} days");
        }
    }
}
