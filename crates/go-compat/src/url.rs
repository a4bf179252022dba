//! Percent-encoding. See <https://pkg.go.dev/net/url>.

pub use percent_encoding::AsciiSet;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Encodes every character except letters, digits and `-._~`, which makes text safe in any part of a URL.
#[must_use]
pub fn escape(text: &str) -> String {
    const RESERVED: &AsciiSet = &escaping_all_except(b"-._~");

    escape_with(text, RESERVED)
}

/// Encodes the characters in `set`, and all that are not ASCII.
#[must_use]
pub fn escape_with(text: &str, set: &'static AsciiSet) -> String {
    utf8_percent_encode(text, set).to_string()
}

/// Returns the set of all characters except letters, digits and `plain`.
#[must_use]
pub const fn escaping_all_except(plain: &[u8]) -> AsciiSet {
    match plain {
        [] => NON_ALPHANUMERIC.union(AsciiSet::EMPTY),
        [first, rest @ ..] => escaping_all_except(rest).remove(*first),
    }
}

/// Returns whether every `%` is followed by two hexadecimal digits.
#[must_use]
pub fn is_validly_escaped(text: &str) -> bool {
    text.split('%').skip(1).all(|after_percent| match after_percent.as_bytes() {
        [high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
        _ => false,
    })
}

/// Decodes text like `url.PathUnescape`. Returns `None` if an escape is malformed.
#[must_use]
pub fn unescape(text: &str) -> Option<Vec<u8>> {
    if !is_validly_escaped(text) {
        return None;
    }

    Some(percent_decode_str(text).collect())
}

/// Decodes text. A malformed escape stays as it is, and invalid UTF-8 becomes U+FFFD.
#[must_use]
pub fn unescape_lossy(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_all_but_unreserved_characters() {
        let text = "aZ0-._~ +/%&é";

        assert_eq!(escape(text), "aZ0-._~%20%2B%2F%25%26%C3%A9");
        assert_eq!(unescape(&escape(text)).unwrap(), text.as_bytes());
    }

    #[test]
    fn only_the_lossy_decoder_accepts_malformed_escapes() {
        for text in ["%", "a%2", "%zz", "%+1", "%é"] {
            assert_eq!(unescape(text), None, "{text}");
            assert_eq!(unescape_lossy(text), text);
        }

        assert_eq!(unescape("%ff+").unwrap(), b"\xff+");
        assert_eq!(unescape_lossy("%ff+"), "\u{fffd}+");
    }
}
