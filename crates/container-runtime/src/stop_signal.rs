//! Parses an image's `StopSignal`. See signal(7).

use std::ops::RangeInclusive;

use nix::sys::signal::Signal;

/// The real-time signals as glibc numbers them. It reserves the kernel's first two.
const REAL_TIME: RangeInclusive<i32> = 34..=64;

/// Returns the number of a signal such as `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`.
pub(crate) fn parse(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse() {
        return (1..=*REAL_TIME.end()).contains(&number).then_some(number);
    }

    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    if let Some(offset) = name.strip_prefix("RTMIN") {
        return real_time(*REAL_TIME.start(), offset);
    }
    if let Some(offset) = name.strip_prefix("RTMAX") {
        return real_time(*REAL_TIME.end(), offset);
    }

    let name = match name {
        "CLD" => "CHLD",
        "IOT" => "ABRT",
        "POLL" => "IO",
        other => other,
    };
    format!("SIG{name}").parse().ok().map(|signal: Signal| signal as i32)
}

/// Applies an offset such as `+3`, which may be empty, to a real-time signal.
fn real_time(base: i32, offset: &str) -> Option<i32> {
    if offset.is_empty() {
        return Some(base);
    }
    if !offset.starts_with(['+', '-']) {
        return None;
    }

    let number = base + i32::from(offset.parse::<i8>().ok()?);
    REAL_TIME.contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_names_numbers_and_real_time_signals() {
        let valid = [
            ("SIGQUIT", 3),
            ("quit", 3),
            ("IOT", 6),
            ("37", 37),
            ("SIGRTMIN+3", 37),
            ("RTMIN", 34),
            ("SIGRTMAX-1", 63),
        ];
        for (text, number) in valid {
            assert_eq!(parse(text), Some(number), "{text}");
        }
        for text in ["", "0", "-9", "65", "SIGNONE", "RTMIN-1", "RTMAX+1", "RTMIN3", "RTMIN+", "RTMIN+999"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn result_is_a_signal(text in "(SIG)?(RTMIN|RTMAX)?[+-]?[0-9]{0,12}|.{0,12}") {
            proptest::prop_assert!(parse(&text).is_none_or(|number| (1..=64).contains(&number)));
        }
    }
}
