//! Normalizes paths for matching: percent-decodes them and removes empty, `.` and `..` segments (RFC 3986, section 6),
//! so that no alternative spelling bypasses a rule. The backend receives the original path.

use std::borrow::Cow;

/// Returns the normalized path to match against rules.
#[must_use]
pub fn canonical(path: &str) -> Cow<'_, str> {
    let plain = !path.contains('%') && !path.contains("//") && !path.contains("/.") && path.starts_with('/');
    if plain {
        return Cow::Borrowed(path);
    }
    let decoded = decode(path);
    let mut elements: Vec<&str> = Vec::new();
    for element in decoded.split('/') {
        match element {
            "" | "." => {}
            ".." => _ = elements.pop(),
            other => elements.push(other),
        }
    }
    let has_trailing_slash = ["/", "/.", "/.."].iter().any(|end| decoded.ends_with(end)) && !elements.is_empty();
    Cow::Owned(format!("/{}{}", elements.join("/"), if has_trailing_slash { "/" } else { "" }))
}

/// Percent-decodes text.
#[must_use]
pub fn decode(path: &str) -> String {
    let bytes = path.as_bytes();
    let digit = |at: usize| bytes.get(at).and_then(|byte| char::from(*byte).to_digit(16));
    let (mut decoded, mut at) = (Vec::with_capacity(bytes.len()), 0);
    while let Some(byte) = bytes.get(at) {
        match (byte, digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                decoded.push(u8::try_from(high * 16 + low).unwrap_or_default());
                at += 3;
            }
            _ => {
                decoded.push(*byte);
                at += 1;
            }
        }
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

/// Percent-encodes a decoded path.
#[must_use]
pub fn encode(path: &str) -> String {
    let mut encoded = String::with_capacity(path.len());
    for byte in path.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => encoded.push(char::from(byte)),
            _ if b"/-._~!$&'()*+,;=:@".contains(&byte) => encoded.push(char::from(byte)),
            _ => encoded.push_str(&format!("%{byte:02X}")),
        }
    }
    encoded
}

/// Percent-encodes text for use as a query value.
#[must_use]
pub fn escape(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// Returns the rest of `path` if it starts with the whole segments of `prefix`.
#[must_use]
pub fn after_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix.trim_end_matches('/'))?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_equivalent_spellings() {
        for (path, expect) in [
            ("/", "/"),
            ("/a/b", "/a/b"),
            ("/a/b/", "/a/b/"),
            ("//a//b", "/a/b"),
            ("/public/../admin", "/admin"),
            ("/public/%2e%2e/admin", "/admin"),
            ("/%61dmin%2fx", "/admin/x"),
            ("/../..", "/"),
            ("/a/..", "/"),
            ("/a/.", "/a/"),
            ("/100%", "/100%"),
            ("/.well-known/x", "/.well-known/x"),
            ("*", "/*"),
            ("", "/"),
        ] {
            assert_eq!(canonical(path), expect, "{path}");
        }
    }

    #[test]
    fn decoded_path_can_be_encoded_again() {
        assert_eq!(encode("/a b/\u{e4}?"), "/a%20b/%C3%A4%3F");
        assert_eq!(canonical(&encode("/a b/\u{e4}?")), "/a b/\u{e4}?");
    }

    #[test]
    fn prefix_matches_whole_segments() {
        for (path, prefix, expect) in [
            ("/a/b", "/a", Some("/b")),
            ("/a/b", "/a/", Some("/b")),
            ("/a", "/a/", Some("")),
            ("/ab", "/a", None),
            ("/ab", "/", Some("/ab")),
        ] {
            assert_eq!(after_prefix(path, prefix), expect, "{path} {prefix}");
        }
    }
}
