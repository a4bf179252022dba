//! Rewrites a pattern from Go's syntax to that of the `regex` crate, in one pass without recursion.

use std::fmt::Write;

use super::class::{ASCII_SIZE, Class, WIDE_SIZE, character, eat, error};
use super::{PATTERN_MAX, Translation};
use crate::meter::BYTES_PER_UNIT;

/// Go's limit for a repeat count, and for the product of nested ones.
const REPEAT_MAX: u64 = 1000;

/// Maximum nesting depth of groups. The `regex` crate compiles them recursively.
const NESTING_MAX: usize = 32;

/// Cost units for compiling the smallest pattern.
const COMPILE_COST_MIN: u64 = 3000;

/// Cost units for building the character classes of one pattern.
const CLASS_COST_MAX: u64 = 2_000_000;

/// What a part of a pattern compiles to.
#[derive(Clone, Copy, Default)]
struct Measure {
    size: u64,
    states: u64,
    /// The largest product of nested repeat counts.
    repeats: u64,
}

impl Measure {
    fn add(&mut self, other: Self) {
        self.size = self.size.saturating_add(other.size);
        self.states = self.states.saturating_add(other.states);
        self.repeats = self.repeats.max(other.repeats);
    }

    fn one(size: u64) -> Self {
        Self { size, states: 1, repeats: 1 }
    }
}

#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    out: String,
    keeps_captures: bool,
    captures: u64,
    /// The enclosing groups, as far as they are parsed.
    open: Vec<Measure>,
    /// The current group without `last`.
    current: Measure,
    /// The item that a repetition operator would apply to.
    last: Option<Measure>,
    /// The operator, if the last item is a repetition.
    last_repetition: Option<&'a str>,
    /// Whether any `(?i)` has occurred.
    may_fold: bool,
    class_cost: u64,
}

/// Translates a pattern from Go's syntax to that of the `regex` crate, and estimates its compiled size and cost. Fails
/// if it is invalid, or if the size in bytes exceeds `size_max`.
pub(crate) fn translate(pattern: &str, keeps_captures: bool, size_max: u64) -> Result<Translation, String> {
    let too_large = || error("expression too large", pattern);
    if pattern.len() > PATTERN_MAX {
        return Err(too_large());
    }

    let mut translator = Translator { rest: pattern, keeps_captures, ..Translator::default() };
    while !translator.rest.is_empty() {
        translator.step(pattern)?;
        if translator.class_cost > CLASS_COST_MAX {
            return Err(too_large());
        }
    }

    if !translator.open.is_empty() {
        return Err(error("missing closing )", pattern));
    }

    translator.start_item(None);
    let Measure { size, states, .. } = translator.current;
    // A search keeps two offsets of each capture group for each state.
    let size = size.saturating_add((size / 8).saturating_mul(translator.captures));
    if size > size_max {
        return Err(too_large());
    }

    let compile_cost = COMPILE_COST_MIN + size / (BYTES_PER_UNIT / 4) + translator.class_cost;
    Ok(Translation { syntax: translator.out, size, states, compile_cost })
}

impl<'a> Translator<'a> {
    fn start_item(&mut self, item: Option<Measure>) {
        self.current.add(std::mem::replace(&mut self.last, item).unwrap_or_default());
        self.last_repetition = None;
    }

    fn emit(&mut self, syntax: &str, size: u64) {
        self.out.push_str(syntax);
        self.start_item(Some(Measure::one(size)));
    }

    fn emit_class(&mut self, class: &Class) {
        self.class_cost += class.cost + if self.may_fold { class.width / 16 } else { 0 };
        self.emit(&class.syntax(), class.size());
    }

    fn emit_literal(&mut self, code: u32) {
        match char::from_u32(code) {
            Some(literal) => {
                // Some ASCII letters fold to characters outside ASCII.
                let size = ASCII_SIZE * if self.may_fold { 2 } else { 1 } * literal.len_utf8() as u64;
                self.emit(&format!(r"\x{{{code:X}}}"), size);
            }
            None => self.emit_class(&Class::of(code)),
        }
    }

    /// Translates the next token of `self.rest`. `pattern` is the whole pattern, for error messages.
    fn step(&mut self, pattern: &str) -> Result<(), String> {
        // Go's syntax, its translation, and the estimated compiled size.
        const SIMPLE: &[(&str, &str, u64)] = &[
            ("^", "^", ASCII_SIZE),
            ("$", "$", ASCII_SIZE),
            (".", ".", WIDE_SIZE),
            (r"\A", r"\A", ASCII_SIZE),
            (r"\z", r"\z", ASCII_SIZE),
            (r"\b", r"(?-u:\b)", ASCII_SIZE),
            (r"\B", r"(?-u:\B)", ASCII_SIZE),
        ];

        let mut named = Class::default();
        if let Some((_, syntax, size)) = SIMPLE.iter().find(|(written, ..)| eat(&mut self.rest, written)) {
            self.emit(syntax, *size);
        } else if let Some((min, max, length)) = repetition(self.rest) {
            self.repeat(min, max, length)?;
        } else if self.rest.starts_with('(') {
            self.open_group()?;
        } else if eat(&mut self.rest, ")") {
            self.start_item(None);
            let outer = self.open.pop().ok_or_else(|| error("unexpected )", pattern))?;
            let mut group = std::mem::replace(&mut self.current, outer);
            group.add(Measure::one(0));
            self.out.push(')');
            self.last = Some(group);
        } else if eat(&mut self.rest, "|") {
            self.emit("|", ASCII_SIZE);
            self.start_item(None);
        } else if eat(&mut self.rest, "[") {
            let class = Class::parse(&mut self.rest)?;
            self.emit_class(&class);
        } else if eat(&mut self.rest, r"\Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            quoted.chars().for_each(|literal| self.emit_literal(literal.into()));
            self.rest = rest;
        } else if named.add_named(&mut self.rest)? {
            self.emit_class(&named);
        } else if let Some(code) = character(&mut self.rest)? {
            self.emit_literal(code);
        }

        Ok(())
    }

    /// Consumes a repetition operator of `length` bytes, and multiplies the estimates of the item before it.
    fn repeat(&mut self, min: u64, max: Option<u64>, length: usize) -> Result<(), String> {
        let is_lazy = self.rest[length..].starts_with('?');
        let (operator, rest) = self.rest.split_at(length + usize::from(is_lazy));

        if let Some(previous) = self.last_repetition {
            return Err(error("invalid nested repetition operator", &format!("{previous}{operator}")));
        }

        let copies = max.unwrap_or(min).max(1);
        let repeats = self.last.map_or(1, |item| item.repeats).saturating_mul(copies);
        if max.is_some_and(|max| max < min) || repeats > REPEAT_MAX {
            return Err(error("invalid repeat count", operator));
        }

        let item = self.last.as_mut().ok_or_else(|| error("missing argument to repetition operator", operator))?;
        // Each copy also has a branch.
        item.size = item.size.saturating_add(ASCII_SIZE / 2).saturating_mul(copies);
        item.states = item.states.saturating_mul(copies).saturating_add(1);
        item.repeats = repeats;

        self.out.push_str(operator);
        self.rest = rest;
        self.last_repetition = Some(operator);
        Ok(())
    }

    /// Translates the start of a group, or a `(?flags)`, which opens none.
    fn open_group(&mut self) -> Result<(), String> {
        let whole = self.rest;
        self.start_item(None);

        let is_lookbehind = whole.starts_with("(?<=") || whole.starts_with("(?<!");
        if !is_lookbehind && (eat(&mut self.rest, "(?P<") || eat(&mut self.rest, "(?<")) {
            let is_name =
                |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let parts = self.rest.split_once('>').filter(|(name, _)| is_name(name));
            let (name, rest) = parts.ok_or_else(|| error("invalid named capture", whole))?;
            self.rest = rest;
            // The `regex` crate does not accept a name that starts with a digit.
            self.open_capture(Some(name).filter(|name| !name.starts_with(|first: char| first.is_ascii_digit())));
        } else if eat(&mut self.rest, "(?") {
            let invalid = || error("invalid or unsupported Perl syntax", &format!("{whole:.3}"));
            if !self.flags().ok_or_else(invalid)? {
                return Ok(());
            }
        } else {
            self.rest = &whole[1..];
            self.open_capture(None);
        }

        self.open.push(std::mem::take(&mut self.current));
        if self.open.len() > NESTING_MAX { Err(error("expression nests too deeply", whole)) } else { Ok(()) }
    }

    fn open_capture(&mut self, name: Option<&str>) {
        self.captures += u64::from(self.keeps_captures);
        match name {
            _ if !self.keeps_captures => self.out.push_str("(?:"),
            Some(name) => _ = write!(self.out, "(?P<{name}>"),
            None => self.out.push('('),
        }
    }

    /// Translates the rest of `(?flags)` or `(?flags:`. Returns whether it opens a group, or `None` if it is invalid.
    fn flags(&mut self) -> Option<bool> {
        const FLAGS: &str = "imsU";
        let (written, rest) = self.rest.split_at(self.rest.find([':', ')'])?);
        let (set, cleared) = written.split_once('-').unwrap_or((written, ""));
        if written.ends_with('-') || !set.chars().chain(cleared.chars()).all(|flag| FLAGS.contains(flag)) {
            return None;
        }

        // Go accepts repeated flags.
        let set: String = FLAGS.chars().filter(|flag| set.contains(*flag) && !cleared.contains(*flag)).collect();
        let cleared: String = FLAGS.chars().filter(|flag| cleared.contains(*flag)).collect();
        self.may_fold |= set.contains('i');

        let (end, rest) = rest.split_at(1);
        if end == ":" || !written.is_empty() {
            _ = write!(self.out, "(?{set}{}{cleared}{end}", if cleared.is_empty() { "" } else { "-" });
        }
        self.rest = rest;
        Some(end == ":")
    }
}

/// The bounds and the length of the repetition operator that starts `text`. A brace that starts none is a literal.
fn repetition(text: &str) -> Option<(u64, Option<u64>, usize)> {
    let inner = match text.as_bytes().first()? {
        b'*' => return Some((0, None, 1)),
        b'+' => return Some((1, None, 1)),
        b'?' => return Some((0, Some(1), 1)),
        b'{' => &text[1..],
        _ => return None,
    };

    let (bounds, after) = inner.split_at(inner.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b',')).count());
    let count = |digits: &str| {
        let is_plain = !digits.is_empty() && !digits.contains(',') && (digits == "0" || !digits.starts_with('0'));
        is_plain.then(|| digits.parse().unwrap_or(u64::MAX))
    };

    let (min, max) = bounds.split_once(',').unwrap_or((bounds, bounds));
    let max = if max.is_empty() { None } else { Some(count(max)?) };
    after.starts_with('}').then_some((count(min)?, max, bounds.len() + 2))
}
