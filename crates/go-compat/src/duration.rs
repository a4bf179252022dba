//! Durations such as `1h30m` or `-1.5s`. See <https://pkg.go.dev/time#ParseDuration>.

use std::time::Duration;

use crate::strconv::quote;

const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1_000_000_000;

/// The fractional digits that count. Further ones are below a nanosecond in any unit.
const FRACTION_DIGITS: usize = 18;

/// Why a text is not a duration, in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// A number is missing or too large.
    #[error("time: invalid duration {}", quote(.0))]
    Invalid(String),
    /// A number other than a lone zero has no unit.
    #[error("time: missing unit in duration {}", quote(.0))]
    MissingUnit(String),
    /// A unit, such as `d`, is not one of Go's.
    #[error("time: unknown unit {} in duration {}", quote(.unit), quote(.text))]
    UnknownUnit {
        /// The unit as it was written.
        unit: String,
        /// The whole duration.
        text: String,
    },
}

/// Parses a duration into whole seconds.
///
/// # Errors
/// Fails if Go would.
pub fn parse_seconds(text: &str) -> Result<i64, ParseError> {
    Ok(parse_nanos(text)? / SECOND.cast_signed())
}

/// Parses a duration into nanoseconds.
///
/// # Errors
/// Fails if Go would.
pub fn parse_nanos(text: &str) -> Result<i64, ParseError> {
    let invalid = || ParseError::Invalid(text.to_owned());
    let sign = if text.starts_with('-') { -1 } else { 1 };

    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }

    let mut total: i64 = 0;
    while !rest.is_empty() {
        let number = Number::take(&mut rest).ok_or_else(invalid)?;

        let unit = take_while(&mut rest, |letter| letter != '.' && !letter.is_ascii_digit());
        if unit.is_empty() {
            return Err(ParseError::MissingUnit(text.to_owned()));
        }
        let Some(unit_nanos) = nanos_per(unit) else {
            return Err(ParseError::UnknownUnit { unit: unit.to_owned(), text: text.to_owned() });
        };

        let sum = i128::from(total) + sign * number.times(unit_nanos);
        total = sum.try_into().map_err(|_| invalid())?;
    }

    Ok(total)
}

fn nanos_per(unit: &str) -> Option<u64> {
    match unit {
        "ns" => Some(1),
        // The micro sign and the Greek letter mu look alike.
        "us" | "\u{b5}s" | "\u{3bc}s" => Some(MICROSECOND),
        "ms" => Some(MILLISECOND),
        "s" => Some(SECOND),
        "m" => Some(60 * SECOND),
        "h" => Some(3_600 * SECOND),
        _ => None,
    }
}

/// The number `whole + fraction / scale`.
struct Number {
    whole: i128,
    fraction: i128,
    scale: i128,
}

impl Number {
    /// Removes a number such as `1`, `1.`, `1.5` or `.5` from the start of `rest`.
    fn take(rest: &mut &str) -> Option<Self> {
        let whole = take_while(rest, |letter| letter.is_ascii_digit());

        let mut fraction = "";
        if let Some(after_point) = rest.strip_prefix('.') {
            *rest = after_point;
            fraction = take_while(rest, |letter| letter.is_ascii_digit());
        }

        if whole.is_empty() && fraction.is_empty() {
            return None;
        }

        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
        let scale = 10_i128.pow(fraction.len().try_into().ok()?);
        Some(Self { whole: parse_digits(whole)?, fraction: parse_digits(fraction)?, scale })
    }

    fn times(&self, factor: u64) -> i128 {
        let factor = i128::from(factor);
        self.whole * factor + self.fraction * factor / self.scale
    }
}

/// Returns `None` if the number is larger than any duration in nanoseconds.
fn parse_digits(digits: &str) -> Option<i128> {
    if digits.is_empty() {
        return Some(0);
    }

    digits.parse().ok().filter(|number| *number <= -i128::from(i64::MIN))
}

fn take_while<'a>(rest: &mut &'a str, matches: fn(char) -> bool) -> &'a str {
    let end = rest.find(|letter| !matches(letter)).unwrap_or(rest.len());
    let (taken, after) = rest.split_at(end);

    *rest = after;
    taken
}

/// Formats a duration like Go: `10s`, `1m20s`, `229ms`, `1.234s`.
#[must_use]
pub fn format(duration: Duration) -> String {
    let total_seconds = duration.as_secs();
    let nanos = u64::from(duration.subsec_nanos());

    if total_seconds == 0 {
        return match nanos {
            0 => "0s".to_owned(),
            1..MICROSECOND => format!("{nanos}ns"),
            MICROSECOND..MILLISECOND => format!("{}µs", decimal(nanos, MICROSECOND)),
            _ => format!("{}ms", decimal(nanos, MILLISECOND)),
        };
    }

    let hours = total_seconds / 3_600;
    let minutes = total_seconds / 60 % 60;
    let seconds = decimal(total_seconds % 60 * SECOND + nanos, SECOND);

    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Formats `value / unit` without trailing zeros. The unit is a power of ten.
fn decimal(value: u64, unit: u64) -> String {
    let whole = value / unit;
    let remainder = value % unit;
    if remainder == 0 {
        return whole.to_string();
    }

    let digits = unit.ilog10() as usize;
    let fraction = format!("{remainder:0digits$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_and_parses_like_go() {
        let cases: [(u64, &str); _] = [
            (0, "0s"),
            (999, "999ns"),
            (1_500, "1.5µs"),
            (1_500_000, "1.5ms"),
            (229_000_000, "229ms"),
            (1_234_000_000, "1.234s"),
            (61_050_000_000, "1m1.05s"),
            (300 * SECOND, "5m0s"),
            (3_661 * SECOND, "1h1m1s"),
        ];

        for (nanos, text) in cases {
            assert_eq!(format(Duration::from_nanos(nanos)), text);
            assert_eq!(parse_nanos(text), Ok(nanos.cast_signed()), "{text}");
        }
    }

    #[test]
    fn parses_signs_bare_points_and_extremes() {
        let cases = [
            ("-0", 0),
            ("+.5us", 500),
            ("-1.us2ns", -1_002),
            ("9223372036854775807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
        ];

        for (text, nanos) in cases {
            assert_eq!(parse_nanos(text), Ok(nanos), "{text}");
        }
    }

    #[test]
    fn rejects_with_gos_messages() {
        let cases = [
            ("", r#"time: invalid duration """#),
            (".s", r#"time: invalid duration ".s""#),
            ("9223372036854775808ns", r#"time: invalid duration "9223372036854775808ns""#),
            ("1s5", r#"time: missing unit in duration "1s5""#),
            ("1d", r#"time: unknown unit "d" in duration "1d""#),
        ];

        for (text, message) in cases {
            assert_eq!(parse_nanos(text).unwrap_err().to_string(), message);
        }
    }
}
