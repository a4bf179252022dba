//! Character classes and escape sequences of Go's regular expressions.

use std::fmt::Write;

/// Estimated bytes of the compiled form of one ASCII range, one other range, and a Unicode class such as `\pL`.
pub(super) const ASCII_SIZE: u64 = 200;
pub(super) const WIDE_SIZE: u64 = 1200;
const LETTERS_SIZE: u64 = 50_000;
const CATEGORY_SIZE: u64 = 16_000;

/// Ranges in one class. The `regex` crate takes quadratic time to collect them.
const RANGES_MAX: usize = 1000;

const ALL_CODE_POINTS: u64 = 0x11_0000;

const POSIX_CLASSES: &[&str] = &[
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// Classes that cover much of Unicode, or many separate ranges of it.
const LARGE_CLASSES: &[&str] = &["Any", "C", "Cn", "Co", "L", "Ll", "Lo", "Lu"];

/// The members of a class, in the syntax of the `regex` crate.
#[derive(Default)]
pub(super) struct Class {
    members: String,
    is_negated: bool,
    ranges_size: u64,
    /// Unicode classes overlap and share states, so together they count as at most the largest.
    unicode_size: u64,
    /// Code points that case folding has to visit.
    pub(super) width: u64,
    /// Cost units for building the set, once.
    pub(super) cost: u64,
}

pub(super) fn error(what: &str, fragment: &str) -> String {
    format!("error parsing regexp: {what}: `{fragment:.100}`")
}

impl Class {
    pub(super) fn of(code: u32) -> Self {
        let mut class = Self::default();
        class.add_range(code, code);
        class
    }

    /// The class in the syntax of the `regex` crate. That has no `[]` or `[^]`, so those are written with the full
    /// range.
    pub(super) fn syntax(&self) -> String {
        match (self.members.is_empty(), self.is_negated) {
            (true, false) => r"[^\x00-\x{10FFFF}]".to_owned(),
            (true, true) => r"[\x00-\x{10FFFF}]".to_owned(),
            (false, is_negated) => format!("[{}{}]", if is_negated { "^" } else { "" }, self.members),
        }
    }

    pub(super) fn size(&self) -> u64 {
        ASCII_SIZE + self.ranges_size + self.unicode_size.min(LETTERS_SIZE) + u64::from(self.is_negated) * WIDE_SIZE
    }

    /// Parses the rest of `[...]` after the opening bracket.
    pub(super) fn parse(rest: &mut &str) -> Result<Self, String> {
        let whole = *rest;
        let mut class = Self { is_negated: eat(rest, "^"), ..Self::default() };
        for count in 0..=RANGES_MAX {
            // A closing bracket in first place is a member.
            if count > 0 && eat(rest, "]") {
                return Ok(class);
            }
            if class.add_posix(rest)? || class.add_named(rest)? {
                continue;
            }

            let start = *rest;
            let member =
                |rest: &mut &str| character(rest)?.ok_or_else(|| error("missing closing ]", &format!("[{whole:.100}")));
            let low = member(rest)?;
            let high = if !rest.starts_with("-]") && eat(rest, "-") { member(rest)? } else { low };
            if high < low {
                return Err(error("invalid character class range", &start[..start.len() - rest.len()]));
            }
            class.add_range(low, high);
        }

        Err(error("expression too large", whole))
    }

    /// Adds the code points from `low` to `high`, and updates the estimates of size and cost.
    fn add_range(&mut self, low: u32, high: u32) {
        // Go accepts surrogates (U+D800 to U+DFFF), which no text contains. A bound among them moves to their edge.
        let low = if char::from_u32(low).is_some() { low } else { 0xE000 };
        let high = if char::from_u32(high).is_some() { high } else { 0xD7FF };
        if low <= high {
            _ = write!(self.members, r"\x{{{low:X}}}-\x{{{high:X}}}");
            self.ranges_size += match high {
                0..0x80 => 8,
                _ if low == high => ASCII_SIZE,
                _ => WIDE_SIZE,
            };
            self.width += u64::from(high - low) + 1;
            self.cost += 10 + self.members.len() as u64 / 256;
        }
    }

    /// Adds a predefined ASCII class, given in the syntax of the `regex` crate, and updates the estimates of size and
    /// cost.
    fn add_set(&mut self, syntax: &str, is_negated: bool) {
        self.members.push_str(syntax);
        self.ranges_size += if is_negated { WIDE_SIZE } else { 32 };
        self.width += if is_negated { ALL_CODE_POINTS } else { 128 };
        self.cost += 30;
    }

    /// Adds a POSIX class such as `[:alpha:]`, if one comes next.
    fn add_posix(&mut self, rest: &mut &str) -> Result<bool, String> {
        let Some(inner) = rest.strip_prefix("[:") else { return Ok(false) };
        let length = inner.bytes().take(16).take_while(|byte| byte.is_ascii_alphabetic() || *byte == b'^').count();
        let (name, after) = inner.split_at(length);
        let Some(after) = after.strip_prefix(":]") else { return Ok(false) };

        let syntax = format!("[:{name}:]");
        if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err(error("invalid character class range", &syntax));
        }

        self.add_set(&syntax, name.starts_with('^'));
        *rest = after;
        Ok(true)
    }

    /// Adds a named class such as `\d` or `\pL`, if one comes next.
    pub(super) fn add_named(&mut self, rest: &mut &str) -> Result<bool, String> {
        let [b'\\', letter, ..] = *rest.as_bytes() else { return Ok(false) };
        let is_negated = letter.is_ascii_uppercase();
        let members = match letter.to_ascii_lowercase() {
            b'd' => "0-9",
            b's' => r"\t\n\f\r\x20",
            b'w' => "0-9A-Za-z_",
            b'p' => return self.add_unicode(rest, is_negated).map(|()| true),
            _ => return Ok(false),
        };

        self.add_set(&format!("[{}{members}]", if is_negated { "^" } else { "" }), is_negated);
        *rest = &rest[2..];
        Ok(true)
    }

    /// Consumes and adds a Unicode class: `\pL`, `\p{Greek}` or `\p{^Greek}`. `is_negated` is true for `\P`.
    fn add_unicode(&mut self, rest: &mut &str, is_negated: bool) -> Result<(), String> {
        let whole = *rest;
        let after = &rest[2..];
        let parts = after.strip_prefix('{').map_or_else(|| after.split_at_checked(1), |inner| inner.split_once('}'));
        let (name, after) = parts.ok_or_else(|| error("invalid character class range", whole))?;

        let is_negated = is_negated != name.starts_with('^');
        let name = name.strip_prefix('^').unwrap_or(name);
        let is_large = LARGE_CLASSES.contains(&name);

        // The property is `sc` for a script and `gc` for a general category.
        let is_known = |property: &str| {
            name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
                && regex_syntax::parse(&format!(r"\p{{{property}={name}}}")).is_ok()
        };
        // Longer names of categories, such as `Letter`, may be large too.
        let is_script = !is_large && name.len() > 1 && is_known("sc");
        if !is_large && !is_script && !is_known("gc") {
            return Err(error("invalid character class range", &whole[..whole.len() - after.len()]));
        }

        let is_large = is_large || (!is_script && name.len() > 2);
        _ = write!(self.members, r"\{}{{{name}}}", if is_negated { 'P' } else { 'p' });
        self.unicode_size += if is_large { LETTERS_SIZE } else { CATEGORY_SIZE };
        self.width += if is_negated || name == "Any" { 2 * ALL_CODE_POINTS } else { ALL_CODE_POINTS / 8 };
        self.cost += 1000;
        *rest = after;
        Ok(())
    }
}

pub(super) fn eat(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|after| *rest = after).is_some()
}

/// The code point of the next character or escape sequence, or `None` at the end.
pub(super) fn character(rest: &mut &str) -> Result<Option<u32>, String> {
    let whole = *rest;
    let mut characters = whole.chars();
    let Some(first) = characters.next() else { return Ok(None) };
    *rest = characters.as_str();

    if first != '\\' {
        return Ok(Some(first.into()));
    }
    if rest.is_empty() {
        return Err(error("trailing backslash at end of expression", ""));
    }

    let (code, length) = escape(rest).ok_or_else(|| error("invalid escape sequence", &format!("{whole:.2}")))?;
    *rest = &rest[length..];
    Ok(Some(code))
}

/// The code point and the length of the escape sequence after a backslash.
fn escape(text: &str) -> Option<(u32, usize)> {
    let hex = |digits: &str| u32::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'));
    let first = *text.as_bytes().first()?;
    match first {
        b'0'..=b'7' => {
            let length = text.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
            // A single digit other than zero would be a backreference.
            (first == b'0' || length > 1).then_some((u32::from_str_radix(&text[..length], 8).ok()?, length))
        }
        b'x' => match text.strip_prefix("x{") {
            Some(inner) => {
                let (digits, _) = inner.split_once('}')?;
                Some((hex(digits).filter(|code| *code <= 0x10_FFFF)?, digits.len() + 3))
            }
            None => Some((hex(text.get(1..3)?)?, 3)),
        },
        _ if first.is_ascii() && !first.is_ascii_alphanumeric() => Some((first.into(), 1)),
        _ => b"afnrtv".iter().position(|known| *known == first).map(|at| (b"\x07\x0c\n\r\t\x0b"[at].into(), 1)),
    }
}
