//! Applies the `timeout` query parameter, with which a client shortens the time that the server works on its request.

use std::time::Duration;

use go_compat::duration;

use crate::http::query::Query;
use crate::status::ApiError;

/// Returns the request's timeout, which is at most `maximum`. Zero and negative values select the maximum.
pub(super) fn parse(query: &Query, maximum: Duration) -> Result<Duration, ApiError> {
    let Some(text) = query.get("timeout").filter(|text| !text.is_empty()) else { return Ok(maximum) };
    let nanos = duration::parse_nanos(text)
        .map_err(|error| ApiError::bad_request(format!("invalid timeout specified in the request URL - {error}")))?;
    let requested = u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos);
    Ok(requested.map_or(maximum, |requested| requested.min(maximum)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_can_only_shorten_the_timeout() {
        let rows = [
            ("", Some(60_000)),
            ("timeout=", Some(60_000)),
            ("timeout=1.5s", Some(1_500)),
            ("timeout=250ms", Some(250)),
            ("timeout=3m", Some(60_000)),
            ("timeout=0s", Some(60_000)),
            ("timeout=-1s", Some(60_000)),
            ("timeout=30", None),
            ("timeout=soon", None),
        ];
        for (query, expected) in rows {
            let timeout = parse(&Query::parse(query), Duration::from_secs(60));
            assert_eq!(timeout.ok(), expected.map(Duration::from_millis), "{query}");
        }
    }
}
