//! Points in time from the year 1 to the year 9999. The range of `jiff::Timestamp` ends a day earlier.

use std::fmt;

use jiff::SignedDuration;
use jiff::civil::{DateTime, date};
use jiff::tz::TimeZone;

const SECOND: i128 = 1_000_000_000;

/// Seconds since 1970 of the first and the last second.
const FIRST: i64 = -62_135_596_800;
const LAST: i64 = 253_402_300_799;

/// The calendar repeats after this many seconds, which are 400 years.
const CYCLE: i64 = 146_097 * 86_400;

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timestamp {
    pub(super) seconds: i64,
    subsecond_nanos: i32,
    /// Seconds east of UTC, as written. It affects only printing.
    offset: i32,
}

impl Timestamp {
    /// Parses RFC 3339 as Go does.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // A `0` in a layout stands for any digit.
        let fits = |text: &str, layout: &str| {
            let byte_fits =
                |(byte, expected): (u8, u8)| byte == expected || (expected == b'0' && byte.is_ascii_digit());
            text.len() == layout.len() && text.bytes().zip(layout.bytes()).all(byte_fits)
        };

        let layout = "0000-00-00T00:00:00";
        let (clock, rest) = text.split_at_checked(layout.len()).filter(|(clock, _)| fits(clock, layout))?;
        let zone = rest.strip_prefix(['.', ',']).map_or(rest, |rest| rest.trim_start_matches(char::is_numeric));
        let fraction = &rest[..rest.len() - zone.len()];

        let offset = match zone.strip_prefix(['+', '-']) {
            None if zone == "Z" => 0,
            Some(digits) if fits(digits, "00:00") => {
                let hours: i32 = digits[..2].parse().ok()?;
                let minutes: i32 = digits[3..].parse().ok()?;
                let sign = if zone.starts_with('-') { -1 } else { 1 };
                (hours <= 24 && minutes <= 60).then_some(sign * (hours * 3600 + minutes * 60))?
            }
            _ => return None,
        };

        // jiff accepts a leap second, which Go rejects.
        let local: DateTime = format!("{clock}{fraction:.10}").parse().ok().filter(|_| !clock.ends_with("60"))?;
        let nanos = local.duration_since(EPOCH).as_nanos() - i128::from(offset) * SECOND;
        Self { offset, ..Self::default() }.with_nanos(nanos)
    }

    /// Nanoseconds since 1970.
    pub(crate) fn nanos(self) -> i128 {
        i128::from(self.seconds) * SECOND + i128::from(self.subsecond_nanos)
    }

    /// Another time with the same offset, or `None` if it is out of range.
    pub(crate) fn with_nanos(self, nanos: i128) -> Option<Self> {
        let seconds = nanos.div_euclid(SECOND).try_into().ok().filter(|seconds| (FIRST..=LAST).contains(seconds))?;
        Some(Self { seconds, subsecond_nanos: nanos.rem_euclid(SECOND) as i32, ..self })
    }

    pub(super) fn is_first(self) -> bool {
        (self.seconds, self.subsecond_nanos) == (FIRST, 0)
    }

    /// The year and the local time in `zone`, or at the timestamp's own offset for `None`. Use the first for the year:
    /// the one in the `DateTime` can be 400 too low.
    pub(super) fn local(self, zone: Option<&TimeZone>) -> (i64, DateTime) {
        // Near the end of the range, compute 400 years earlier, where the calendar is the same and jiff can represent
        // it.
        let cycles = i64::from(self.seconds > LAST - CYCLE);
        let seconds = self.seconds - cycles * CYCLE;
        let instant = jiff::Timestamp::from_second(seconds).unwrap_or_default();
        let offset = zone.map_or(self.offset, |zone| zone.to_offset(instant).seconds());
        let local = EPOCH.saturating_add(SignedDuration::new(seconds + i64::from(offset), self.subsecond_nanos));
        (i64::from(local.year()) + 400 * cycles, local)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, local) = self.local(None);
        let minutes = self.offset.abs() / 60;
        write!(f, "{year:04}-{:02}-{:02}T{}", local.month(), local.day(), local.time())?;

        match self.offset {
            0 => f.write_str("Z"),
            offset => write!(f, "{}{:02}:{:02}", if offset < 0 { '-' } else { '+' }, minutes / 60, minutes % 60),
        }
    }
}
