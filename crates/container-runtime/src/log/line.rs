//! The CRI log entry format: `<time> <stream> <tag> <content>`.

use jiff::Timestamp;

/// Maximum content bytes per entry, as in the CRI. Longer lines are split into several entries.
pub(super) const CONTENT_BYTES_MAX: usize = 16 * 1024;

/// Maximum entry length: the content plus the time, stream and tag.
pub(super) const ENTRY_BYTES_MAX: usize = CONTENT_BYTES_MAX + 64;

/// A container's output stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    /// Returns the name used in log files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// One entry of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// When the output was read, in RFC 3339 UTC with nine fractional digits. It sorts as text.
    pub time: &'a str,
    /// The stream that it was written to.
    pub stream: Stream,
    /// Whether the line continues in this stream's next entry.
    pub partial: bool,
    /// The output, without the newline.
    pub content: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Parses a line without its newline. Returns `None` if it is malformed, as after a torn write.
    #[must_use]
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        let mut fields = line.splitn(4, |byte| *byte == b' ');
        let time = std::str::from_utf8(fields.next()?).ok()?;
        let stream = match fields.next()? {
            b"stdout" => Stream::Stdout,
            b"stderr" => Stream::Stderr,
            _ => return None,
        };
        let partial = match fields.next()? {
            b"P" => true,
            b"F" => false,
            _ => return None,
        };

        Some(Self { time, stream, partial, content: fields.next()? })
    }

    /// Appends the entry and a newline.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.time.as_bytes());
        out.push(b' ');
        out.extend_from_slice(self.stream.name().as_bytes());
        out.extend_from_slice(if self.partial { b" P " } else { b" F " });
        out.extend_from_slice(self.content);
        out.push(b'\n');
    }
}

/// Formats a timestamp for an entry.
pub(super) fn format_time(time: Timestamp) -> String {
    format!("{time:.9}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: Option<(bool, &str)>) {
        let entry = Entry::parse(line.as_bytes());
        let found = entry.map(|entry| (entry.partial, std::str::from_utf8(entry.content).expect("text")));
        assert_eq!(found, expected, "{line}");

        if let Some(entry) = entry {
            let mut written = Vec::new();
            entry.write(&mut written);
            assert_eq!(written, format!("{line}\n").into_bytes());
        }
    }

    #[test]
    fn entries_round_trip() {
        check("2026-01-02T03:04:05.000000006Z stdout F hello  world", Some((false, "hello  world")));
        check("2026-01-02T03:04:05.000000006Z stderr P ", Some((true, "")));
        check("2026-01-02T03:04:05.000000006Z stdout X a", None);
        check("2026-01-02T03:04:05.000000006Z stdlog F a", None);
        check("torn", None);
        check("", None);
    }

    #[test]
    fn times_sort_as_text() {
        let times = ["2026-01-02T03:04:05Z", "2026-01-02T03:04:05.1Z"].map(|text| text.parse().expect("a time"));
        let [first, second] = times.map(format_time);
        assert_eq!(first, "2026-01-02T03:04:05.000000000Z");
        assert!(first < second);
    }
}
