//! Percent-encoding and path normalization, independent of Mesh's.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes text as a query value.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

pub(crate) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The parts of a URL or request target, each with its delimiter.
pub(crate) struct Parts<'a> {
    pub(crate) origin: &'a str,
    pub(crate) path: &'a str,
    /// The query and the fragment.
    pub(crate) rest: &'a str,
}

impl<'a> Parts<'a> {
    pub(crate) fn of(url: &'a str) -> Self {
        let (front, rest) = url.split_at(url.find(['?', '#']).unwrap_or(url.len()));

        let path_start = if front.starts_with("http") {
            front.match_indices('/').nth(2).map_or(front.len(), |(index, _)| index)
        } else {
            0
        };
        let (origin, path) = front.split_at(path_start);

        Self { origin, path, rest }
    }

    /// Returns the decoded path without empty and dot segments, as a file server would read it.
    pub(crate) fn resolved_path(&self) -> String {
        let decoded = decode(self.path);

        let mut segments = Vec::new();
        for segment in decoded.split('/') {
            match segment {
                "" | "." => {}
                ".." => _ = segments.pop(),
                _ => segments.push(segment),
            }
        }
        if matches!(decoded.rsplit('/').next(), Some("" | "." | "..")) {
            segments.push("");
        }

        format!("/{}", segments.join("/"))
    }
}
