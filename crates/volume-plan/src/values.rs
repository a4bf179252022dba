//! Parses the values of annotations and settings.

use std::ops::RangeInclusive;

use api::quantity::Quantity;
use api_json::Value;
use jiff::SignedDuration;

pub(crate) const MINUTE: i64 = 60;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

/// Parses a duration such as `500ms`, `1h30m` or `7d` into milliseconds.
pub(crate) fn millis(text: &str, allowed: RangeInclusive<i64>) -> Result<i64, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<i64>().ok()?.checked_mul(DAY * 1000));
    let parsed = days.or_else(|| i64::try_from(text.parse::<SignedDuration>().ok()?.as_millis()).ok());
    let [least, most] = [allowed.start(), allowed.end()].map(|millis| match millis % (DAY * 1000) {
        0 => format!("{}d", millis / DAY / 1000),
        _ => format!("{:#}", SignedDuration::from_millis(*millis)),
    });
    parsed.filter(|millis| allowed.contains(millis)).ok_or_else(|| format!("must be a duration from {least} to {most}"))
}

/// Parses a duration of up to a year into seconds.
pub(crate) fn seconds(text: &str, least: i64) -> Result<i64, String> {
    millis(text, least * 1000..=365 * DAY * 1000).map(|millis| millis / 1000)
}

pub(crate) fn count(text: &str, allowed: RangeInclusive<usize>) -> Result<usize, String> {
    let invalid = || format!("must be a number from {} to {}", allowed.start(), allowed.end());
    text.parse().ok().filter(|count| allowed.contains(count)).ok_or_else(invalid)
}

pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase().parse().map_err(|_| "must be true or false".to_owned())
}

pub(crate) fn bytes(text: &str) -> Option<u64> {
    u64::try_from(Quantity::from_json(&Value::from(text)).ok()?.value()).ok()
}

/// Formats seconds as kubectl prints an age.
pub(crate) fn age(seconds: i64) -> String {
    api::kinds::columns::human_duration(seconds.max(0).saturating_mul(1000))
}
