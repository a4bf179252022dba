//! Output formats, tables, colors and durations for the commands.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use clap::ValueEnum;
use serde::Serialize;

/// The format of a command's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    Table,
    /// Machine-readable JSON
    Json,
}

impl Output {
    /// Prints `value` as JSON or `text` as it is, depending on the format.
    pub fn print(self, value: &(impl Serialize + ?Sized), text: impl Display) -> Result<()> {
        match self {
            Self::Json => println!("{}", printable(&serde_json::to_string_pretty(value)?)),
            Self::Table => println!("{text}"),
        }
        Ok(())
    }

    /// Prints a kubeconfig as YAML or as JSON. kubectl reads both.
    pub fn print_kubeconfig(self, text: &str) -> Result<()> {
        protect_output();
        self.print(&kubeconfig_client::parse(text)?, text.trim_end())
    }
}

/// Prints the error with which a command has failed.
pub fn print_error(error: &anyhow::Error) {
    eprintln!("error: {}", printable(&chain(error)));
}

/// Formats an error with its causes, skipping any cause that the text already contains.
pub fn chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if !text.contains(&cause) {
            text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
        }
    }
    text
}

/// Prepares standard output for a secret, or warns that it cannot.
pub fn protect_output() {
    if let Err(error) = make_output_private() {
        eprintln!("warning: other users may be able to read this command's output: {error}");
    }
}

/// If standard output is a file that everyone can read, as a shell's `>` usually creates it, leaves it to its owner.
#[cfg(unix)]
fn make_output_private() -> io::Result<()> {
    use std::fs::{File, Permissions};
    use std::os::fd::AsFd;
    use std::os::unix::fs::PermissionsExt;

    const READABLE_BY_OTHERS: u32 = 0o004;

    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = output.metadata()?;
    if metadata.is_file() && metadata.permissions().mode() & READABLE_BY_OTHERS != 0 {
        output.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// On Windows, a file inherits the permissions of its directory, and those in a user's profile are private.
#[cfg(windows)]
fn make_output_private() -> io::Result<()> {
    Ok(())
}

/// Escapes the control characters of text that users may have written, so that a terminal shows them instead of obeying
/// them. Newlines and tabs are kept. The escapes are those of JSON, so a JSON document keeps its value.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let overrides_direction = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let separates_lines = matches!(character, '\u{2028}' | '\u{2029}');
        if overrides_direction || separates_lines || character.is_control() && !matches!(character, '\n' | '\t') {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns whether to use color: standard output is a terminal, and the user has not opted out
/// (<https://no-color.org>).
pub fn colours() -> bool {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    std::io::stdout().is_terminal()
        && variable("NO_COLOR").is_none()
        && variable("TERM").is_none_or(|term| term != "dumb")
        // An older Windows console prints escape sequences unless they are enabled.
        && anstyle_query::windows::enable_ansi_colors().unwrap_or(true)
}

/// Wraps text in the ECMA-48 escape sequence for a color.
pub fn painted(colour: u8, text: &str) -> String {
    format!("\x1b[{colour}m{text}\x1b[0m")
}

/// Parses a number with the unit s, m, h or d into seconds.
pub fn seconds(text: &str) -> Result<i64> {
    let invalid = || anyhow!("expected a duration such as 90s, 30m, 24h or 7d");
    let unit = match text.chars().last() {
        Some('s') => 1,
        Some('m') => 60,
        Some('h') => 3600,
        Some('d') => 86_400,
        _ => bail!(invalid()),
    };

    // The unit is one ASCII letter, so this is a character boundary.
    let number: i64 = text[..text.len() - 1].parse().map_err(|_| invalid())?;
    number.checked_mul(unit).filter(|seconds| *seconds > 0).ok_or_else(invalid)
}

/// Maximum for a [`period`], in seconds: one day.
const PERIOD_LIMIT: u64 = 86_400;

/// Parses a number with the unit ms, s, m or h.
pub fn period(text: &str) -> Result<Duration> {
    let valid = millis(text).filter(|millis| (1..=PERIOD_LIMIT * 1000).contains(millis)).map(Duration::from_millis);
    valid.ok_or_else(|| anyhow!("expected a duration such as 200ms, 30s or 5m, up to {PERIOD_LIMIT}s"))
}

/// Parses like [`period`] into milliseconds, without a range check.
pub fn millis(text: &str) -> Option<u64> {
    let digits = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let unit = match &text[digits..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    text[..digits].parse::<u64>().ok()?.checked_mul(unit)
}

/// Formats seconds as kubectl prints an age.
pub fn age(seconds: i64) -> String {
    match seconds.max(0) {
        s @ 0..120 => format!("{s}s"),
        s @ 120..7200 => format!("{}m", s / 60),
        s @ 7200..172_800 => format!("{}h", s / 3600),
        s => format!("{}d", s / 86_400),
    }
}

/// Minimum width for wrapping the last column. With less space, it is not wrapped.
const LAST_COLUMN: usize = 30;

/// The number of spaces between two columns.
const COLUMN_GAP: usize = 3;

/// Formats a table as kubectl does, with columns as wide as their widest cell and three spaces apart. On a narrow
/// terminal the last column wraps; in a pipe each row stays on one line.
pub fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let terminal = terminal_size::terminal_size_of(std::io::stdout());
    lay_out(header, rows, terminal.map(|(width, _)| usize::from(width.0)))
}

/// Formats a table. `limit` is the terminal's width, within which the last column wraps.
fn lay_out(header: &[&str], rows: impl Iterator<Item = Vec<String>>, limit: Option<usize>) -> String {
    let header = header.iter().map(|&cell| cell.to_owned()).collect();
    let rows = rows.map(|row| row.iter().map(|cell| printable(cell)).collect());
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(rows).collect();

    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0) + COLUMN_GAP).collect();

    let last = columns.saturating_sub(1);
    let start: usize = widths.iter().take(last).sum();
    let available = limit.map(|limit| limit.saturating_sub(start)).filter(|available| *available >= LAST_COLUMN);

    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| match available {
            Some(available) if column == last => wrap(cell, available).join(&format!("\n{:start$}", "")),
            // `format!` panics if a width exceeds 65,535.
            _ => format!("{cell}{}", " ".repeat(width - cell.chars().count())),
        });
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Wraps text to this width. A longer word is not split, so that it can be copied.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.len() - 1;
        let used = lines[line].chars().count();
        if used > 0 && used + 1 + word.chars().count() > width {
            lines.push(word.to_owned());
        } else {
            let gap = if used > 0 { " " } else { "" };
            lines[line] += &format!("{gap}{word}");
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::{lay_out, period, printable, seconds};

    #[test]
    fn wraps_last_column_only_on_narrow_terminal() {
        let text = "one two three four five six seven eight nine";
        let rows = || [vec!["a".to_owned(), text.to_owned()]].into_iter();
        assert_eq!(lay_out(&["X", "Y"], rows(), None), format!("X   Y\na   {text}"));
        assert_eq!(
            lay_out(&["X", "Y"], rows(), Some(36)),
            "X   Y\na   one two three four five six\n    seven eight nine"
        );
        assert_eq!(lay_out(&["X", "Y"], rows(), Some(20)), format!("X   Y\na   {text}"), "too narrow to wrap");
    }

    #[test]
    fn lays_out_a_very_long_cell() {
        let cell = "x".repeat(70_000);
        assert_eq!(lay_out(&["X"], [vec![cell.clone()]].into_iter(), None), format!("X\n{cell}"));
    }

    #[test]
    fn parses_durations_and_rejects_invalid_input() {
        let read = |text| seconds(text).ok();
        assert_eq!([read("90s"), read("30m"), read("24h"), read("7d")], [90, 1800, 86_400, 604_800].map(Some));
        for wrong in ["", "7", "h", "-1h", "0s", "1w", "1.5h", "99999999999999999d"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn parses_periods_and_rejects_invalid_input() {
        let millis = |text| period(text).ok().map(|period| period.as_millis());
        assert_eq!(
            [millis("200ms"), millis("30s"), millis("5m"), millis("24h")].map(Option::unwrap_or_default),
            [200, 30_000, 300_000, 86_400_000]
        );
        for wrong in ["", "5", "s", "0s", "-1s", "1d", "25h", "1.5s", "99999999999999999999h"] {
            assert_eq!(millis(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        let hostile = "a\x1b]0;title\x07\r\u{9b}2J\u{202e}é";
        let escaped = r"a\u001b]0;title\u0007\u000d\u009b2J\u202eé";
        assert_eq!(printable(hostile), escaped);
        assert_eq!(lay_out(&["X"], [vec![hostile.to_owned()]].into_iter(), None), format!("X\n{escaped}"));
        let json = printable(&serde_json::to_string_pretty(&[hostile]).unwrap());
        assert!(!json.contains('\u{9b}'));
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [hostile]);
    }
}
