//! Durations in configuration files, written as `300ms`, `10s` or `1h30m`.
//!
//! Use this module or one of its submodules with `#[serde(with = "...")]`.

use std::fmt;
use std::time::Duration;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const SECOND: u128 = 1_000_000_000;

/// Each unit and its length in nanoseconds, longest first.
const UNITS: [(&str, u128); 7] = [
    ("d", 86_400 * SECOND),
    ("h", 3600 * SECOND),
    ("m", 60 * SECOND),
    ("s", SECOND),
    ("ms", 1_000_000),
    ("us", 1000),
    ("ns", 1),
];

/// Parses a sequence of whole numbers with units. Only `0` may omit the unit.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }

    let mut rest = text;
    let mut nanos = 0_u128;
    loop {
        let (number, tail) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit())?);
        let (unit, tail) = tail.split_at(tail.find(|letter: char| letter.is_ascii_digit()).unwrap_or(tail.len()));
        let (_, length) = UNITS.iter().find(|(name, _)| *name == unit)?;
        nanos = nanos.checked_add(number.parse::<u128>().ok()?.checked_mul(*length)?)?;

        if tail.is_empty() {
            return Some(Duration::new((nanos / SECOND).try_into().ok()?, (nanos % SECOND).try_into().ok()?));
        }
        rest = tail;
    }
}

/// Formats a duration in the longest unit that represents it exactly.
#[must_use]
pub fn format(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let unit = UNITS.iter().find(|(_, length)| nanos >= *length && nanos.is_multiple_of(*length));
    unit.map_or_else(|| "0s".to_owned(), |(name, length)| format!("{}{name}", nanos / length))
}

/// Serializes a duration as text.
///
/// # Errors
/// Fails if the serializer does.
pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format(*duration))
}

/// Deserializes a duration from text.
///
/// # Errors
/// Fails if the value is not a duration.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    deserializer.deserialize_any(DurationVisitor)
}

struct DurationVisitor;

impl Visitor<'_> for DurationVisitor {
    type Value = Duration;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration such as 300ms, 10s or 1h30m")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Duration, E> {
        parse(text).ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
    }

    // YAML reads an unquoted `0` as a number.
    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Duration, E> {
        self.visit_str(&number.to_string())
    }
}

/// For integer fields that count seconds.
pub mod seconds {
    use super::{Deserializer, Duration, Serializer, de};

    /// Serializes a number of seconds as a duration.
    ///
    /// # Errors
    /// Fails if the serializer does.
    pub fn serialize<T: Copy + Into<u64>, S: Serializer>(seconds: &T, serializer: S) -> Result<S::Ok, S::Error> {
        super::serialize(&Duration::from_secs((*seconds).into()), serializer)
    }

    /// Deserializes a duration into a number of seconds.
    ///
    /// # Errors
    /// Fails if the value is not a duration, has a fraction of a second, or does not fit the field.
    pub fn deserialize<'de, T: TryFrom<u64>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
        let duration = super::deserialize(deserializer)?;
        if duration.subsec_nanos() != 0 {
            return Err(de::Error::custom("expected a whole number of seconds"));
        }
        duration.as_secs().try_into().map_err(|_| de::Error::custom("the duration is too long"))
    }
}

/// For a pair of durations, written as a list of two.
pub mod pair {
    use super::{Deserialize, Deserializer, Duration, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Pair(#[serde(with = "super")] Duration, #[serde(with = "super")] Duration);

    /// Serializes both durations as text.
    ///
    /// # Errors
    /// Fails if the serializer does.
    pub fn serialize<S: Serializer>(pair: &(Duration, Duration), serializer: S) -> Result<S::Ok, S::Error> {
        Pair(pair.0, pair.1).serialize(serializer)
    }

    /// Deserializes a list of two durations.
    ///
    /// # Errors
    /// Fails if the value is not such a list.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(Duration, Duration), D::Error> {
        Pair::deserialize(deserializer).map(|Pair(first, second)| (first, second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_durations() {
        let cases = [
            ("0", "0s"),
            ("300ms", "300ms"),
            ("60s", "1m"),
            ("1h30m", "90m"),
            ("8760h", "365d"),
            ("1s5ns", "1000000005ns"),
            ("18446744073709551615s", "18446744073709551615s"),
        ];
        for (text, formatted) in cases {
            assert_eq!(parse(text).map(format).as_deref(), Some(formatted), "{text}");
            assert_eq!(parse(formatted), parse(text), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1.5s", "1 s", "1s5", "1w", "1\u{b5}s", "18446744073709551616s"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
