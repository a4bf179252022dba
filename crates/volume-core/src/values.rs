//! Parses the values of annotations and settings.

use std::ops::RangeInclusive;

use api::quantity::Quantity;
use api_json::Value;
use jiff::SignedDuration;
pub(crate) use volume_types::timestamp;

use crate::settings::UrlError;

pub(crate) const MINUTE: i64 = 60;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

const DAY_MILLIS: i64 = DAY * 1000;

/// What is wrong with a setting. The message follows the setting's key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SettingError {
    #[error("is not a known setting; the settings are {0}")]
    UnknownKey(&'static str),
    #[error("can be set only on a StorageClass")]
    OnlyOnClass,
    #[error(r#"can be set only on a StorageClass, except to "never""#)]
    OnlyNeverOnClaim,
    #[error("is required for S3")]
    RequiredForS3,
    #[error("must be a duration from {} to {}", format_millis(*.0.start()), format_millis(*.0.end()))]
    Duration(RangeInclusive<i64>),
    #[error("must be a number from {} to {}", .0.start(), .0.end())]
    Count(RangeInclusive<usize>),
    #[error("must be true or false")]
    Boolean,
    #[error(r#"must be "peer", "s3", "peer,s3", "auto" or "none""#)]
    Destinations,
    #[error("must be a path relative to the volume's root, without \"..\"")]
    RelativePath,
    #[error("must be bytes per second from 64Ki, such as 10Mi, or 0 for no limit")]
    Rate,
    #[error("must be certificates in PEM")]
    Certificates,
    #[error(transparent)]
    Url(#[from] UrlError),
}

/// Parses a duration such as `500ms`, `1h30m` or `7d` into milliseconds.
pub(crate) fn millis(text: &str, allowed: RangeInclusive<i64>) -> Result<i64, SettingError> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<i64>().ok()?.checked_mul(DAY_MILLIS));
    let parsed = days.or_else(|| i64::try_from(text.parse::<SignedDuration>().ok()?.as_millis()).ok());
    parsed.filter(|millis| allowed.contains(millis)).ok_or(SettingError::Duration(allowed))
}

fn format_millis(millis: i64) -> String {
    if millis % DAY_MILLIS == 0 {
        format!("{}d", millis / DAY_MILLIS)
    } else {
        format!("{:#}", SignedDuration::from_millis(millis))
    }
}

/// Parses a duration of up to a year into seconds.
pub(crate) fn seconds(text: &str, least: i64) -> Result<i64, SettingError> {
    millis(text, least * 1000..=365 * DAY_MILLIS).map(|millis| millis / 1000)
}

pub(crate) fn count(text: &str, allowed: RangeInclusive<usize>) -> Result<usize, SettingError> {
    text.parse().ok().filter(|count| allowed.contains(count)).ok_or(SettingError::Count(allowed))
}

pub(crate) fn boolean(text: &str) -> Result<bool, SettingError> {
    text.to_ascii_lowercase().parse().map_err(|_| SettingError::Boolean)
}

pub(crate) fn bytes(text: &str) -> Option<u64> {
    u64::try_from(Quantity::from_json(&Value::from(text)).ok()?.value()).ok()
}

/// Formats seconds as kubectl prints an age.
pub(crate) fn age(seconds: i64) -> String {
    api::kinds::columns::human_duration(seconds.max(0).saturating_mul(1000))
}
