//! Detects the log level of a line.
//!
//! It checks, in order: a `level` or `severity` field in JSON or `key=value` form, the klog prefix letter, and a
//! standalone level word.

/// Number of bytes to scan. The level comes early in a line.
const SCAN_BYTES: usize = 512;

/// Level words and the levels that they map to, most severe first.
const LEVEL_WORDS: &[(&str, &str)] = &[
    ("fatal", "fatal"),
    ("panic", "fatal"),
    ("critical", "critical"),
    ("crit", "critical"),
    ("emerg", "critical"),
    ("alert", "critical"),
    ("error", "error"),
    ("err", "error"),
    ("eror", "error"),
    ("warning", "warn"),
    ("warn", "warn"),
    ("wrn", "warn"),
    ("info", "info"),
    ("inf", "info"),
    ("information", "info"),
    ("notice", "info"),
    ("debug", "debug"),
    ("dbug", "debug"),
    ("dbg", "debug"),
    ("trace", "trace"),
    ("trc", "trace"),
];

/// Field names that hold the level.
const FIELDS: &[&str] = &["level", "lvl", "severity", "loglevel"];

/// The level of a line that has none.
pub const UNKNOWN: &str = "unknown";

/// Returns the level of a line.
#[must_use]
pub fn of(text: &[u8]) -> &'static str {
    let text = &text[..text.len().min(SCAN_BYTES)];
    let mut words = words(text);
    let mut worst_word: Option<&'static str> = None;
    while let Some(word) = words.next() {
        if FIELDS.iter().any(|field| word.eq_ignore_ascii_case(field.as_bytes())) {
            // The next word is the field's value.
            if let Some(level) = words.next().and_then(known) {
                return level;
            }
        } else if let Some(level) = known(word) {
            let is_worse = |other: &str| severity_rank(level) < severity_rank(other);
            worst_word = Some(worst_word.filter(|other| !is_worse(other)).unwrap_or(level));
        }
    }

    klog(text).or(worst_word).unwrap_or(UNKNOWN)
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').filter(|word| !word.is_empty())
}

fn known(word: &[u8]) -> Option<&'static str> {
    LEVEL_WORDS.iter().find(|(known, _)| word.eq_ignore_ascii_case(known.as_bytes())).map(|(_, level)| *level)
}

/// Returns a lower number for a more severe level.
fn severity_rank(level: &str) -> Option<usize> {
    LEVEL_WORDS.iter().position(|(_, known)| *known == level)
}

/// Parses a klog prefix such as `E0102 15:04:05.000000`.
fn klog(text: &[u8]) -> Option<&'static str> {
    let (first, rest) = text.split_first()?;
    let is_dated = rest.len() > 5 && rest[..4].iter().all(u8::is_ascii_digit) && rest[4] == b' ';
    let levels = [(b'F', "fatal"), (b'E', "error"), (b'W', "warn"), (b'I', "info")];
    levels.into_iter().find(|(letter, _)| is_dated && letter == first).map(|(_, level)| level)
}

#[cfg(test)]
mod tests {
    #[test]
    fn detects_levels_in_common_formats() {
        let check = |text: &str, expect: &str| assert_eq!(super::of(text.as_bytes()), expect, "{text}");
        check(r#"{"time":"x","level":"WARN","msg":"an error came"}"#, "warn");
        check("ts=1 level=error msg=\"info\"", "error");
        check("E0102 15:04:05.000000 1 main.go:5] no info", "error");
        check("[INFO] started", "info");
        check("info: there was an ERROR", "error");
        check("2026 DEBUG x::y: z", "debug");
        check("terror informs nobody", "unknown");
        check("", "unknown");
    }
}
