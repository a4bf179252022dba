//! Limits the number of audit events that anonymous clients cause, and shares it between their addresses.

use std::collections::HashMap;
use std::net::IpAddr;

use connection_budget::Source;
use jiff::Timestamp;

/// Maximum events per minute from one source. A health check each second, recorded at two stages, fits.
const PER_SOURCE: usize = 200;

/// After this many events in one minute, each source is limited to [`PER_SOURCE_IN_FLOOD`].
const FLOOD: usize = 2000;

/// Keeps a flood from hiding the failed sign-ins of other sources.
const PER_SOURCE_IN_FLOOD: usize = 10;

/// Maximum sources per minute. It bounds both the memory and the total.
const MAX_SOURCES: usize = 500;

/// The events of the current minute.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    minute: i64,
    total: usize,
    by_source: HashMap<Source, usize>,
}

impl RateLimit {
    /// Counts an event, and returns whether it may be recorded.
    pub(super) fn admit(&mut self, address: Option<IpAddr>, now: Timestamp) -> bool {
        let minute = now.as_second() / 60;
        if minute != self.minute {
            *self = Self { minute, ..Self::default() };
        }

        let source = address.map(Source::of).unwrap_or_default();
        if self.by_source.len() >= MAX_SOURCES && !self.by_source.contains_key(&source) {
            return false;
        }

        let limit = if self.total < FLOOD { PER_SOURCE } else { PER_SOURCE_IN_FLOOD };
        let count = self.by_source.entry(source).or_default();
        if *count >= limit {
            return false;
        }

        *count += 1;
        self.total += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    fn admitted(limit: &mut RateLimit, network: u16, second: i64) -> usize {
        let now = Timestamp::from_second(second).unwrap();
        let address = |host| Ipv6Addr::new(0x2001, 0xdb8, network, 0, 0, 0, 0, host).into();
        (0..300).filter(|host| limit.admit(Some(address(*host)), now)).count()
    }

    #[test]
    fn flood_is_bounded_and_leaves_a_share_for_other_sources() {
        let mut limit = RateLimit::default();
        let counts: Vec<usize> = (0..600).map(|network| admitted(&mut limit, network, 0)).collect();

        assert_eq!([counts[0], counts[100], counts[599]], [PER_SOURCE, PER_SOURCE_IN_FLOOD, 0]);
        assert_eq!(admitted(&mut limit, 599, 60), PER_SOURCE);
    }
}
