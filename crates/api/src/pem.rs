//! Reads and writes PEM (RFC 7468). The API server and the kubelet share this parser, so a pod gets exactly the blocks
//! that were validated.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The label of an X.509 certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";

/// The number of bytes that one line of 64 characters encodes.
const LINE_BYTES: usize = 48;

/// One block of a PEM text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block<'a> {
    /// The text after `BEGIN`.
    pub label: &'a str,
    /// Whether the block starts with `Name: value` lines (RFC 1421).
    pub has_headers: bool,
    /// The decoded contents.
    pub der: Vec<u8>,
}

/// Returns the blocks of a text. Like Go's parser, it skips malformed blocks and any text between blocks.
#[must_use]
pub fn blocks(text: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut open_label = None;
    let mut body = Vec::new();

    for line in text.lines().map(str::trim_end) {
        if let Some(label) = boundary(line, "-----BEGIN ") {
            open_label = Some(label);
            body.clear();
        } else if let Some(label) = boundary(line, "-----END ") {
            if open_label.take() == Some(label) {
                blocks.extend(decode(label, &body));
            }
        } else if open_label.is_some() {
            body.push(line);
        }
    }

    blocks
}

fn boundary<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.strip_prefix(prefix)?.strip_suffix("-----")
}

fn decode<'a>(label: &'a str, lines: &[&str]) -> Option<Block<'a>> {
    let headers = lines.iter().take_while(|line| line.contains(':')).count();
    let encoded: String = lines[headers..].iter().flat_map(|line| line.split_ascii_whitespace()).collect();

    Some(Block { label, has_headers: headers > 0, der: STANDARD.decode(encoded).ok()? })
}

/// Writes one block.
#[must_use]
pub fn encode(label: &str, der: &[u8]) -> String {
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in der.chunks(LINE_BYTES) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }

    format!("{text}-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn skips_what_go_skips() {
        let block = |has_headers| vec![Block { label: "A", has_headers, der: b"abc".to_vec() }];
        for (text, expected) in [
            ("text\n-----BEGIN A-----\nYWJj\n-----END A-----\ntext", block(false)),
            ("-----BEGIN A----- \r\n YW\tJj\r\n-----END A-----", block(false)),
            ("-----BEGIN A-----\nName: value\n\nYWJj\n-----END A-----\n", block(true)),
            ("-----BEGIN B-----\nYWJj\n-----BEGIN A-----\nYWJj\n-----END A-----\n", block(false)),
            ("-----BEGIN A-----\nYWJj\n-----END B-----\n", Vec::new()),
            ("-----BEGIN A-----\nYW!j\n-----END A-----\n", Vec::new()),
            (" -----BEGIN A-----\nYWJj\n-----END A-----\n", Vec::new()),
            ("-----BEGIN A-----\nYWJj\n", Vec::new()),
        ] {
            assert_eq!(blocks(text), expected, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn finds_a_block_after_any_text(
            noise in "(-----(BEGIN|END) A?-----|[\\n: =é]|YWJj){0,20}",
            der in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let text = format!("{noise}\n{}", encode("A", &der));
            prop_assert_eq!(blocks(&text).pop(), Some(Block { label: "A", has_headers: false, der }));
        }
    }
}
