//! Parses time parameters in the formats that users and Grafana send.

use jiff::{Span, SpanRelativeTo, Timestamp};

use crate::http::query::Query;
use crate::status::ApiError;

/// Larger numbers are Unix nanoseconds rather than seconds. Loki also distinguishes them by length.
const SECONDS_MAX: f64 = 1e10;

/// Parses a time parameter: RFC 3339, Unix seconds or nanoseconds, or an age such as `1h30m` or `3d`.
///
/// # Errors
/// 400 for any other format.
pub(super) fn time(query: &Query, name: &str, now: Timestamp) -> Result<Option<Timestamp>, ApiError> {
    let Some(text) = query.get(name) else { return Ok(None) };
    let invalid = || {
        ApiError::bad_request(format!(
            "{name}: {text:?} is not a valid time; use a timestamp such as 2026-01-02T15:04:05Z, Unix \
             seconds, or an age such as 1h30m"
        ))
    };

    if let Ok(number) = text.parse::<f64>() {
        if !number.is_finite() {
            return Err(invalid());
        }
        let nanos = match (number.abs() < SECONDS_MAX, text.parse::<i64>()) {
            (true, _) => (number * 1e9) as i128,
            (false, Ok(nanos)) => i128::from(nanos),
            (false, Err(_)) => number as i128,
        };
        return Timestamp::from_nanosecond(nanos).map(Some).map_err(|_| invalid());
    }

    let ago = || {
        let span = text.parse::<Span>().ok()?;
        now.checked_sub(span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?).ok()
    };
    text.parse().ok().or_else(ago).map(Some).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_time_formats() {
        let now: Timestamp = "2026-01-02T12:00:00Z".parse().expect("a time");
        let check = |text: &str, expect: Option<&str>| {
            let query = Query::from_pairs(vec![("t".into(), text.into())]);
            let found = time(&query, "t", now).map(|found| found.map(|time| time.to_string()).unwrap_or_default());
            assert_eq!(found.ok().as_deref(), expect, "{text}");
        };
        check("", Some(""));
        check("2026-01-01T00:00:00+01:00", Some("2025-12-31T23:00:00Z"));
        check("1h30m", Some("2026-01-02T10:30:00Z"));
        check("1d12h", Some("2026-01-01T00:00:00Z"));
        check("1767355200", Some("2026-01-02T12:00:00Z"));
        check("1767355200.5", Some("2026-01-02T12:00:00.5Z"));
        check("1767355200000000001", Some("2026-01-02T12:00:00.000000001Z"));
        check("yesterday", None);
        check("1e300", None);
        check("NaN", None);
    }
}
