//! Regular expressions that users write in Ingresses and routes, with bounded size and matching time.
//!
//! Expressions match bytes, and their classes are ASCII, as in nginx. The engine is a PikeVM without a persistent
//! cache, so an expression's memory does not grow with use.

pub mod budget;

use std::error::Error as _;

use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self};
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input};

/// Maximum length of an expression, in bytes. Bounds the parser's work.
pub const TEXT_BYTES: usize = 1024;

/// Maximum size of one expression's automaton, in bytes.
pub const COMPILED_BYTES: usize = 64 << 10;

/// Maximum capture groups per expression. A match needs scratch memory for each group in each state.
pub const GROUPS: usize = 32;

/// Maximum nesting depth. The compiler is recursive.
const NESTING: u32 = 64;

/// Work that one request may cause, in automaton states times bytes of input.
pub const REQUEST_STEPS: usize = 1 << 22;

/// An expression that is anchored at the start of its input.
#[derive(Debug)]
pub(crate) struct Regex {
    /// The literal text that every match starts with.
    prefix: String,
    ignore_case: bool,
    /// `None` if the prefix is the whole expression.
    engine: Option<PikeVM>,
}

/// The remainder of a request's [`REQUEST_STEPS`].
#[derive(Debug)]
pub(crate) struct Steps(usize);

/// A request used up its [`Steps`], so it is unknown which rule applies to it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OutOfSteps;

impl Default for Steps {
    fn default() -> Self {
        Self(REQUEST_STEPS)
    }
}

impl Regex {
    /// Compiles an expression. The error is a message for its author.
    pub(crate) fn new(text: &str, ignore_case: bool) -> Result<Self, String> {
        let (prefix, is_literal) = literal_prefix(text);
        let engine = if is_literal { None } else { Some(compile(text, ignore_case)?) };
        Ok(Self { prefix, ignore_case, engine })
    }

    /// Returns the memory that it uses beyond its text, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        // The automaton reports the lengths of its vectors, whose capacities may be twice as large.
        self.engine.as_ref().map_or(0, |engine| 2 * engine.get_nfa().memory_usage())
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn ignores_case(&self) -> bool {
        self.ignore_case
    }

    /// Returns whether `text` matches. Charges the worst-case cost to `steps` first.
    pub(crate) fn is_match(&self, text: &str, steps: &mut Steps) -> Result<bool, OutOfSteps> {
        if !starts_with(text, &self.prefix, self.ignore_case) {
            return Ok(false);
        }
        let Some(engine) = &self.engine else { return Ok(true) };
        let cost = engine.get_nfa().states().len().saturating_mul(text.len() + 1);
        steps.0 = steps.0.checked_sub(cost).ok_or(OutOfSteps)?;
        Ok(engine.is_match(&mut engine.create_cache(), Input::new(text).anchored(Anchored::Yes)))
    }

    /// Returns the capture groups of a matching text, starting with the whole match.
    pub(crate) fn captures(&self, text: &str) -> Vec<String> {
        let Some(engine) = &self.engine else {
            return text.get(..self.prefix.len()).map(str::to_owned).into_iter().collect();
        };
        let mut captures = engine.create_captures();
        engine.captures(&mut engine.create_cache(), Input::new(text).anchored(Anchored::Yes), &mut captures);
        let groups = captures.iter().map(|span| span.map_or(&[][..], |span| &text.as_bytes()[span.range()]));
        groups.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).collect()
    }
}

/// The expression for a header or parameter, which must match as a whole.
pub(crate) fn whole(text: &str) -> String {
    format!("(?:{text})$")
}

pub(crate) fn starts_with(text: &str, prefix: &str, ignore_case: bool) -> bool {
    let Some(start) = text.as_bytes().get(..prefix.len()) else { return false };
    if ignore_case { start.eq_ignore_ascii_case(prefix.as_bytes()) } else { start == prefix.as_bytes() }
}

fn compile(text: &str, ignore_case: bool) -> Result<PikeVM, String> {
    if text.len() > TEXT_BYTES {
        return Err(format!("it is longer than {TEXT_BYTES} bytes"));
    }
    // Case folding of Unicode classes takes milliseconds per class, before any size limit applies.
    if has_flag(text, 'u') {
        return Err("the flag u is not supported".to_owned());
    }
    // A path may contain %0A. If `.` stopped there, such a path would slip past a rule that ends in `.*$`.
    let syntax = syntax::Config::new().unicode(false).utf8(false).dot_matches_new_line(true);
    let nfa = thompson::Compiler::new()
        .syntax(syntax.case_insensitive(ignore_case).nest_limit(NESTING))
        .configure(thompson::Config::new().utf8(false).nfa_size_limit(Some(COMPILED_BYTES)))
        .build(text)
        .map_err(|error| describe(&error))?;
    if nfa.group_info().all_group_len() > GROUPS + 1 {
        return Err(format!("it has more than {GROUPS} capture groups"));
    }
    PikeVM::new_from_nfa(nfa).map_err(|error| describe(&error))
}

fn describe(error: &thompson::BuildError) -> String {
    if error.size_limit().is_some() {
        return format!("it compiles to more than {} KiB", COMPILED_BYTES >> 10);
    }
    // A syntax error quotes the expression and names the cause in its last line.
    let message = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    message.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// Whether an inline group of flags may mention `flag`.
fn has_flag(text: &str, flag: char) -> bool {
    let mentions = |rest: &str| rest.chars().take_while(|c| c.is_ascii_alphabetic() || *c == '-').any(|c| c == flag);
    text.split("(?").skip(1).any(mentions)
}

/// The text that every match starts with, and whether it is the whole expression.
///
/// This reads the text rather than a syntax tree, because it must also work for expressions that only nginx can parse.
pub(crate) fn literal_prefix(text: &str) -> (String, bool) {
    let mut prefix = String::new();
    if has_flag(text, 'x') || may_alternate(text) {
        return (prefix, false);
    }
    let mut chars = text.strip_prefix('^').unwrap_or(text).chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next().filter(|next| next.is_ascii_punctuation() && !matches!(next, '<' | '>')) {
                Some(escaped) => prefix.push(escaped),
                None => return (prefix, false),
            },
            '*' | '+' | '?' | '{' => {
                prefix.pop();
                return (prefix, false);
            }
            '.' | '(' | ')' | '[' | '^' | '$' => return (prefix, false),
            _ => prefix.push(c),
        }
    }
    (prefix, true)
}

/// Whether there may be a `|` outside all groups.
fn may_alternate(text: &str) -> bool {
    let (mut depth, mut in_class) = (0_usize, false);
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match (c, in_class) {
            ('\\', _) => _ = chars.next(),
            // Dialects disagree on where a nested class ends.
            ('[', true) => return text.contains('|'),
            ('[', false) => {
                in_class = true;
                chars.next_if_eq(&'^');
                chars.next_if_eq(&']');
            }
            (']', true) => in_class = false,
            ('(', false) => depth += 1,
            (')', false) => depth = depth.saturating_sub(1),
            ('|', false) if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests;
