//! A streaming rewriter for links in HTML. It implements enough of
//! <https://html.spec.whatwg.org/multipage/parsing.html#tokenization> to tell tags from text, comments and scripts.
//! Everything except links passes through unchanged.

/// Maximum size of a tag. A larger one passes through as text.
const TAG_BYTES_MAX: usize = 64 << 10;

/// The attributes that hold links, by element. From <https://html.spec.whatwg.org/multipage/indices.html#attributes-3>
/// and older specifications.
const LINKS: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// Raw text elements, whose content is never markup.
const RAW_TEXT_ELEMENTS: &[&str] = &["iframe", "noembed", "noframes", "script", "style", "textarea", "title", "xmp"];

/// The tokenizer state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TokenizerState {
    #[default]
    Text,
    /// Inside a tag, which is buffered from its `<`. `quote` is the open quote of the current value. `value` is set
    /// where a value may start.
    Tag { quote: Option<u8>, value: bool },
    /// Inside a comment, with the number of preceding dashes.
    Comment(u8),
    /// Inside one of [`RAW_TEXT_ELEMENTS`], with the number of matched bytes of its end tag.
    Element(&'static str, usize),
}

/// Rewrites a page chunk by chunk.
#[derive(Debug, Default)]
pub(super) struct LinkRewriter {
    state: TokenizerState,
    buffer: Vec<u8>,
}

impl LinkRewriter {
    /// Processes a chunk. `link` maps each link to its new target.
    pub(super) fn read(&mut self, part: &[u8], link: &impl Fn(&str) -> String, out: &mut Vec<u8>) {
        for byte in part {
            self.state = match self.state {
                TokenizerState::Text if *byte == b'<' => self.start_tag(*byte),
                TokenizerState::Tag { quote, value } => self.continue_tag(*byte, quote, value, link, out),
                other => {
                    out.push(*byte);
                    other.after(*byte)
                }
            };
        }
    }

    /// Flushes the buffered bytes.
    pub(super) fn end(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.buffer);
    }

    fn start_tag(&mut self, byte: u8) -> TokenizerState {
        self.buffer.push(byte);
        TokenizerState::Tag { quote: None, value: false }
    }

    /// Processes a byte inside a tag, and returns the next state. `quote` and `value` are the fields of the current
    /// state. A complete tag is rewritten and written to `out`.
    fn continue_tag(
        &mut self,
        byte: u8,
        quote: Option<u8>,
        value: bool,
        link: &impl Fn(&str) -> String,
        out: &mut Vec<u8>,
    ) -> TokenizerState {
        // Only `<` is buffered. If this byte cannot start a tag, the `<` was text.
        if self.buffer.len() == 1 && !(byte.is_ascii_alphabetic() || b"/!?".contains(&byte)) {
            self.end(out);
            if byte == b'<' {
                return self.start_tag(byte);
            }
            out.push(byte);
            return TokenizerState::Text;
        }

        self.buffer.push(byte);
        if self.buffer == b"<!--" {
            self.end(out);
            // A comment can end immediately: `<!-->`.
            return TokenizerState::Comment(2);
        }
        if self.buffer.len() > TAG_BYTES_MAX {
            self.end(out);
            return TokenizerState::Text;
        }

        match quote {
            Some(open) => TokenizerState::Tag { quote: quote.filter(|_| byte != open), value: false },
            None if byte == b'>' => {
                let name = rewrite(&self.buffer, link, out);
                self.buffer.clear();
                name.map_or(TokenizerState::Text, |name| TokenizerState::Element(name, 0))
            }
            None if value && matches!(byte, b'"' | b'\'') => TokenizerState::Tag { quote: Some(byte), value: false },
            None => TokenizerState::Tag { quote, value: byte == b'=' || (value && byte.is_ascii_whitespace()) },
        }
    }
}

impl TokenizerState {
    /// Returns the state after a byte outside a tag.
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Comment(dashes), b'-') => Self::Comment(dashes.saturating_add(1)),
            (Self::Comment(2..), b'>') => Self::Text,
            (Self::Comment(_), _) => Self::Comment(0),
            (Self::Element(name, seen), _) => {
                let expected = b"</".iter().chain(name.as_bytes()).nth(seen);
                match expected == Some(&byte.to_ascii_lowercase()) {
                    true if seen + 1 == "</".len() + name.len() => Self::Text,
                    true => Self::Element(name, seen + 1),
                    false => Self::Element(name, usize::from(byte == b'<')),
                }
            }
            (other, _) => other,
        }
    }
}

/// Writes a complete tag with its links rewritten. Returns the element name if it is a raw text element.
fn rewrite(tag: &[u8], link: &impl Fn(&str) -> String, out: &mut Vec<u8>) -> Option<&'static str> {
    let ends = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>');
    let end = 1 + tag[1..].iter().position(ends).unwrap_or_default();
    let name = String::from_utf8_lossy(&tag[1..end]).to_ascii_lowercase();
    let links = LINKS.iter().find(|(element, _)| *element == name).map_or(&[][..], |(_, links)| links);

    let mut at = end;
    let mut copied_until = 0;
    while let Some((attribute, value)) = attribute(tag, &mut at).filter(|_| !links.is_empty()) {
        let is_link = links.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(&tag[attribute.clone()]));
        if let Some(text) = std::str::from_utf8(&tag[value.clone()]).ok().filter(|text| is_link && !text.is_empty()) {
            out.extend_from_slice(&tag[copied_until..value.start]);
            out.extend_from_slice(link(text).as_bytes());
            copied_until = value.end;
        }
    }

    out.extend_from_slice(&tag[copied_until..]);
    RAW_TEXT_ELEMENTS.iter().find(|element| **element == name).copied()
}

type Range = std::ops::Range<usize>;

/// Returns the ranges of the next attribute's name and value, and moves `at` past them. The value may be empty. Returns
/// `None` at the end of the tag.
fn attribute(tag: &[u8], at: &mut usize) -> Option<(Range, Range)> {
    let until = |from: usize, ends: &dyn Fn(u8) -> bool| {
        from + tag[from..].iter().position(|byte| ends(*byte)).unwrap_or(tag.len() - from)
    };

    let start = until(*at, &|byte| !(byte.is_ascii_whitespace() || byte == b'/'));
    if start + 1 >= tag.len() {
        return None;
    }

    // A name may begin with `=`.
    let name = start..until(start + 1, &|byte| byte.is_ascii_whitespace() || b"=/>".contains(&byte));
    let equals_sign = until(name.end, &|byte| !byte.is_ascii_whitespace());
    if tag.get(equals_sign) != Some(&b'=') {
        *at = name.end;
        return Some((name, 0..0));
    }

    let open = until(equals_sign + 1, &|byte| !byte.is_ascii_whitespace());
    let value = match tag.get(open) {
        Some(quote @ (b'"' | b'\'')) => open + 1..until(open + 1, &|byte| byte == *quote),
        _ => open..until(open, &|byte| byte.is_ascii_whitespace() || byte == b'>'),
    };
    // Also skip the closing quote of a quoted value.
    *at = (value.end + usize::from(value.start > open)).min(tag.len());
    Some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(page: &str, expect: &str) {
        for size in [1, 5, page.len()] {
            let mut links = LinkRewriter::default();
            let mut out = Vec::new();
            page.as_bytes().chunks(size).for_each(|part| links.read(part, &|to| format!("^{to}"), &mut out));
            links.end(&mut out);
            assert_eq!(String::from_utf8(out).unwrap(), expect, "{page} in parts of {size}");
        }
    }

    #[test]
    fn rewrites_only_links() {
        check("<a href=\"/x\">/x</a>", "<a href=\"^/x\">/x</a>");
        check("<A id=1 HREF = '/x' >", "<A id=1 HREF = '^/x' >");
        check("<img src=/x.png alt=/x.png>", "<img src=^/x.png alt=/x.png>");
        check("<img alt='a > b' src='/x' longdesc=\"/y\"/>", "<img alt='a > b' src='^/x' longdesc=\"^/y\"/>");
        check("<a title=it's href=/x>", "<a title=it's href=^/x>");
        check("<p href=\"/x\"><a href><a href=''>", "<p href=\"/x\"><a href><a href=''>");
        check(
            "<script src=/a>'<a href=/x>'</Script ><a href=/y>",
            "<script src=^/a>'<a href=/x>'</Script ><a href=^/y>",
        );
        check("<!-- <a href=/x> --><a href=/y><!--><a href=/z>", "<!-- <a href=/x> --><a href=^/y><!--><a href=^/z>");
        check("<!doctype html>1 < 2 <<a href=/x> </a> <", "<!doctype html>1 < 2 <<a href=^/x> </a> <");
        check("<a href=\"/x", "<a href=\"/x");
    }

    #[test]
    fn unterminated_tag_is_not_buffered_indefinitely() {
        let mut links = LinkRewriter::default();
        let mut out = Vec::new();
        links.read(&[b"<a ".as_slice(), &vec![b'x'; 2 * TAG_BYTES_MAX]].concat(), &|to| to.to_owned(), &mut out);
        assert_eq!((links.buffer.len(), out.len()), (0, 3 + 2 * TAG_BYTES_MAX));
    }
}
