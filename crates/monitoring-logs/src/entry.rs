//! Parses CRI log entries (`<time> <stream> <tag> <content>`) and reassembles partial entries into lines.

use jiff::Timestamp;
use memchr::{memchr, memmem};

/// Maximum length of a reassembled line, in bytes. Longer lines are truncated.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// The lengths of the two fields after an entry's time, with their spaces. Neither depends on the field's value.
const STREAM_BYTES: usize = " stdout ".len();
const TAG_BYTES: usize = "F ".len();

/// The markers of an entry that continues in the next one.
const PARTIAL: [&[u8]; 2] = [b" stdout P ", b" stderr P "];

/// Formats a time as in log entries, so that it sorts as text.
pub(crate) fn time_text(time: Timestamp) -> String {
    format!("{time:.9}")
}

/// One log entry. Parsing returns `None` for a torn write.
pub(crate) struct Entry<'a> {
    pub(crate) time: &'a [u8],
    pub(crate) is_error: bool,
    pub(crate) partial: bool,
    pub(crate) content: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(crate) fn parse(line: &'a [u8]) -> Option<Self> {
        let end = memchr(b' ', line)?;
        let (time, rest) = line.split_at(end);
        let (head, content) = rest.split_at_checked(STREAM_BYTES + TAG_BYTES)?;

        let is_error = match &head[..STREAM_BYTES] {
            b" stdout " => false,
            b" stderr " => true,
            _ => return None,
        };
        let partial = match &head[STREAM_BYTES..] {
            b"F " => false,
            b"P " => true,
            _ => return None,
        };

        Some(Self { time, is_error, partial, content })
    }
}

/// Returns whether any line in these bytes is split across entries.
pub(crate) fn has_parts(bytes: &[u8]) -> bool {
    PARTIAL.iter().any(|mark| memmem::find(bytes, mark).is_some())
}

/// Reassembles partial entries into lines.
#[derive(Debug, Default)]
pub struct Assembler {
    /// For stdout and stderr: the time of the first part and the text so far.
    unfinished: [Option<(Vec<u8>, Vec<u8>)>; 2],
}

impl Assembler {
    /// Processes an entry without its newline. If it completes a line, calls `take` with the line's time, whether it is
    /// from stderr, and its text.
    pub fn push(&mut self, line: &[u8], take: &mut impl FnMut(&[u8], bool, &[u8])) {
        let Some(entry) = Entry::parse(line) else { return };
        let unfinished = &mut self.unfinished[usize::from(entry.is_error)];

        if let Some((_, text)) = unfinished {
            let space = TEXT_BYTES_MAX.saturating_sub(text.len());
            text.extend_from_slice(&entry.content[..entry.content.len().min(space)]);
        } else if entry.partial {
            *unfinished = Some((entry.time.to_vec(), entry.content.to_vec()));
        } else {
            return take(entry.time, entry.is_error, entry.content);
        }

        if !entry.partial
            && let Some((time, text)) = unfinished.take()
        {
            take(&time, entry.is_error, &text);
        }
    }

    /// Flushes the unfinished lines at the end of a file.
    pub fn finish(&mut self, take: &mut impl FnMut(&[u8], bool, &[u8])) {
        for (is_error, unfinished) in [false, true].into_iter().zip(&mut self.unfinished) {
            if let Some((time, text)) = unfinished.take() {
                take(&time, is_error, &text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(file: &str, expect: &[(&str, bool, &str)]) {
        let mut assembler = Assembler::default();
        let mut found = Vec::new();
        let mut take = |time: &[u8], is_error, text: &[u8]| {
            found.push((
                String::from_utf8_lossy(time).into_owned(),
                is_error,
                String::from_utf8_lossy(text).into_owned(),
            ));
        };
        file.lines().for_each(|line| assembler.push(line.as_bytes(), &mut take));
        assembler.finish(&mut take);
        let found: Vec<_> = found.iter().map(|(time, error, text)| (time.as_str(), *error, text.as_str())).collect();
        assert_eq!(found, expect, "{file}");
    }

    #[test]
    fn reassembles_partial_lines() {
        check("1 stdout F a b\n2 stderr F \n", &[("1", false, "a b"), ("2", true, "")]);
        check("1 stdout P a\n2 stderr F e\n3 stdout P b\n4 stdout F c", &[("2", true, "e"), ("1", false, "abc")]);
        check("1 stdout P a", &[("1", false, "a")]);
        check("torn\n1 stdlog F a\n1 stdout X a\n1 stdout\n\n2 stdout F b", &[("2", false, "b")]);
    }
}
