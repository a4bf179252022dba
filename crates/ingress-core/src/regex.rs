//! Regular expressions that users write in Ingresses and routes, with bounded size and matching time.
//!
//! Expressions match bytes, and their classes are ASCII, as in nginx. The usual engine is a PikeVM without a persistent
//! cache, so an expression's memory does not grow with use. Only syntax that it lacks needs `backtracking`.

mod backtracking;
pub mod budget;

use std::error::Error as _;

use backtracking::Backtracker;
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
    engine: Engine,
}

#[derive(Debug)]
enum Engine {
    /// The prefix is the whole expression.
    Literal,
    Automaton(PikeVM),
    Backtracking(Box<Backtracker>),
}

/// Why an expression is rejected. The message is for its author.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidRegex {
    #[error("it is longer than {TEXT_BYTES} bytes")]
    TooLong,
    #[error("it compiles to more than {} KiB", COMPILED_BYTES >> 10)]
    TooLarge,
    #[error("it has more than {GROUPS} capture groups")]
    TooManyGroups,
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    #[error("{0}")]
    Syntax(String),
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
    pub(crate) fn new(text: &str, ignore_case: bool) -> Result<Self, InvalidRegex> {
        let prefix = literal_prefix(text);
        let engine = if prefix.is_whole {
            Engine::Literal
        } else if text.len() > TEXT_BYTES {
            return Err(InvalidRegex::TooLong);
        } else if needs_backtracking(text) {
            Engine::Backtracking(Box::new(Backtracker::new(text, ignore_case)?))
        } else {
            Engine::Automaton(compile(text, ignore_case)?)
        };
        Ok(Self { prefix: prefix.text, ignore_case, engine })
    }

    /// Returns the memory that it uses beyond its text, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match &self.engine {
            Engine::Literal => 0,
            // The automaton reports the lengths of its vectors, whose capacities may be twice as large.
            Engine::Automaton(engine) => 2 * engine.get_nfa().memory_usage(),
            // The library does not report the size, so this is the most that it allows.
            Engine::Backtracking(_) => COMPILED_BYTES,
        }
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn ignores_case(&self) -> bool {
        self.ignore_case
    }

    /// Returns whether `text` matches. Charges the worst-case cost to `steps` first.
    pub(crate) fn is_match(&self, text: &[u8], steps: &mut Steps) -> Result<bool, OutOfSteps> {
        if !starts_with(text, self.prefix.as_bytes(), self.ignore_case) {
            return Ok(false);
        }

        match &self.engine {
            Engine::Literal => Ok(true),
            Engine::Automaton(engine) => {
                steps.charge(engine.get_nfa().states().len().saturating_mul(text.len() + 1))?;
                Ok(engine.is_match(&mut engine.create_cache(), Input::new(text).anchored(Anchored::Yes)))
            }
            Engine::Backtracking(engine) => {
                steps.charge(Backtracker::cost(text))?;
                Ok(engine.groups(text)?.is_some())
            }
        }
    }

    /// Returns the capture groups of a text that [`Self::is_match`] accepted, starting with the whole match.
    pub(crate) fn captures(&self, text: &[u8]) -> Vec<Vec<u8>> {
        let copy = |group: std::ops::Range<usize>| text.get(group).unwrap_or_default().to_vec();
        match &self.engine {
            Engine::Literal => vec![copy(0..self.prefix.len())],
            Engine::Automaton(engine) => {
                let mut captures = engine.create_captures();
                engine.captures(&mut engine.create_cache(), Input::new(text).anchored(Anchored::Yes), &mut captures);
                captures.iter().map(|span| copy(span.map_or(0..0, |span| span.range()))).collect()
            }
            Engine::Backtracking(engine) => match engine.groups(text) {
                Ok(Some(groups)) => groups.map(copy).collect(),
                Ok(None) | Err(OutOfSteps) => Vec::new(),
            },
        }
    }
}

impl Steps {
    fn charge(&mut self, cost: usize) -> Result<(), OutOfSteps> {
        self.0 = self.0.checked_sub(cost).ok_or(OutOfSteps)?;
        Ok(())
    }
}

/// The expression for a header or parameter, which must match as a whole.
pub(crate) fn whole(text: &str) -> String {
    format!("(?:{text})$")
}

/// Groups `text` if it has alternatives, so that what follows applies to all of them. Otherwise its literal prefix is
/// kept, which spares most requests the automaton.
pub(crate) fn grouped(text: &str) -> String {
    if may_alternate(text) { format!("(?:{text})") } else { text.to_owned() }
}

/// The expression that finds `text` at any position.
pub(crate) fn anywhere(text: &str) -> String {
    format!(".*?(?:{text})")
}

/// The expression for a path in ingress-nginx, which only prepends `^`. In `/a|/b`, that leaves `/b` unanchored.
pub(crate) fn nginx_location(path: &str) -> String {
    if may_alternate(path) { anywhere(&format!("^{path}")) } else { path.to_owned() }
}

/// Whether a path has no special character except dots.
pub(crate) fn is_plain(path: &str) -> bool {
    !path.contains(['(', ')', '[', ']', '{', '|', '*', '+', '?', '^', '$', '\\'])
}

/// Whether an expression has syntax of PCRE that the automaton lacks or would misread.
pub(crate) fn needs_backtracking(text: &str) -> bool {
    use regex_syntax::ast::ErrorKind::{
        EscapeUnrecognized, FlagUnrecognized, RepetitionCountDecimalEmpty, UnsupportedBackreference,
        UnsupportedLookAround,
    };

    if text.len() > TEXT_BYTES {
        return false;
    }

    match regex_syntax::ast::parse::Parser::new().parse(text) {
        // The automaton reads the possessive `a++` as `(a+)+`.
        Ok(_) => text
            .as_bytes()
            .windows(3)
            .any(|window| window[0] != b'\\' && matches!(window, [_, b'+' | b'*' | b'?' | b'}', b'+'])),
        Err(error) => matches!(
            error.kind(),
            UnsupportedLookAround
                | UnsupportedBackreference
                | EscapeUnrecognized
                | FlagUnrecognized
                | RepetitionCountDecimalEmpty
        ),
    }
}

pub(crate) fn starts_with(text: &[u8], prefix: &[u8], ignore_case: bool) -> bool {
    let Some(start) = text.get(..prefix.len()) else { return false };
    if ignore_case { start.eq_ignore_ascii_case(prefix) } else { start == prefix }
}

fn compile(text: &str, ignore_case: bool) -> Result<PikeVM, InvalidRegex> {
    // Case folding of Unicode classes takes milliseconds per class, before any size limit applies.
    if has_flag(text, 'u') {
        return Err(InvalidRegex::Unsupported("the flag u"));
    }

    // A path may contain %0A. If `.` stopped there, such a path would slip past a rule that ends in `.*$`.
    let syntax = syntax::Config::new().unicode(false).utf8(false).dot_matches_new_line(true);
    let nfa = thompson::Compiler::new()
        .syntax(syntax.case_insensitive(ignore_case).nest_limit(NESTING))
        .configure(thompson::Config::new().utf8(false).nfa_size_limit(Some(COMPILED_BYTES)))
        .build(text)
        .map_err(|error| describe(&error))?;
    if nfa.group_info().all_group_len() > GROUPS + 1 {
        return Err(InvalidRegex::TooManyGroups);
    }
    PikeVM::new_from_nfa(nfa).map_err(|error| describe(&error))
}

fn describe(error: &thompson::BuildError) -> InvalidRegex {
    if error.size_limit().is_some() {
        return InvalidRegex::TooLarge;
    }

    // A syntax error quotes the expression and names the cause in its last line.
    let message = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    InvalidRegex::Syntax(message.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
}

/// Whether an inline group of flags may mention `flag`.
fn has_flag(text: &str, flag: char) -> bool {
    let mentions = |rest: &str| rest.chars().take_while(|c| c.is_ascii_alphabetic() || *c == '-').any(|c| c == flag);
    text.split("(?").skip(1).any(mentions)
}

/// The text that every match of an expression starts with.
#[derive(Debug, PartialEq)]
pub(crate) struct LiteralPrefix {
    pub(crate) text: String,
    /// Whether it is the whole expression.
    pub(crate) is_whole: bool,
}

/// Returns the literal start of an expression.
///
/// This reads the text rather than a syntax tree, because it must also work for expressions that only nginx can parse.
pub(crate) fn literal_prefix(text: &str) -> LiteralPrefix {
    let partial = |text| LiteralPrefix { text, is_whole: false };
    let mut prefix = String::new();
    if has_flag(text, 'x') || may_alternate(text) {
        return partial(prefix);
    }

    let mut chars = text.strip_prefix('^').unwrap_or(text).chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next().filter(|next| next.is_ascii_punctuation() && !matches!(next, '<' | '>')) {
                Some(escaped) => prefix.push(escaped),
                None => return partial(prefix),
            },
            '*' | '+' | '?' | '{' => {
                // The quantifier applies to the previous character.
                prefix.pop();
                return partial(prefix);
            }
            '.' | '(' | ')' | '[' | '^' | '$' => return partial(prefix),
            _ => prefix.push(c),
        }
    }

    LiteralPrefix { text: prefix, is_whole: true }
}

/// Whether there may be a `|` outside all groups.
fn may_alternate(text: &str) -> bool {
    let mut depth = 0_usize;
    let mut in_class = false;
    let mut chars = text.chars().peekable();

    while let Some(c) = chars.next() {
        match (c, in_class) {
            ('\\', _) => _ = chars.next(),
            // Dialects disagree on where a nested class ends.
            ('[', true) => return text.contains('|'),
            ('[', false) => {
                in_class = true;
                // A `]` at the start of a class is a literal.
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
