//! Expressions with look-around, backreferences and other syntax that no automaton supports. They run in PCRE2, which
//! nginx uses too, without its JIT compiler.

use std::ops::Range;

use pcre2::bytes::{Regex, RegexBuilder};

use super::{GROUPS, InvalidRegex, OutOfSteps};

/// Maximum backtracking points in one match. `((?!admin).)*` needs three for each byte of the path.
const MATCH_LIMIT: usize = 10_000;

/// Maximum memory for those points, in KiB.
const HEAP_KIB: usize = 4096;

/// How many bytes PCRE2 scans in the time of one step of an automaton.
const BYTES_PER_STEP: usize = 16;

/// Syntax that changes the limits, or that [`super::literal_prefix`] would misread.
const UNSUPPORTED: [&str; 7] = ["(*", "(?#", "(?C", r"\Q", r"\E", r"\c", r"\K"];

/// A compiled expression, anchored at the start of its input. PCRE2 limits its size to 64 KiB.
#[derive(Debug)]
pub(super) struct Backtracker(Regex);

impl Backtracker {
    pub(super) fn new(text: &str, ignore_case: bool) -> Result<Self, InvalidRegex> {
        if let Some(syntax) = UNSUPPORTED.into_iter().find(|syntax| text.contains(syntax)) {
            return Err(InvalidRegex::Unsupported(syntax));
        }

        let compile = |text: &str| {
            let compiled = RegexBuilder::new().caseless(ignore_case).dotall(true).build(text);
            compiled.map_err(|error| InvalidRegex::Syntax(error.to_string().replace("PCRE2: ", "")))
        };
        // The text must be valid alone. `a)|(b` would escape the anchor, and the limit counts per starting position.
        if compile(text)?.captures_len() > GROUPS + 1 {
            return Err(InvalidRegex::TooManyGroups);
        }
        compile(&format!(r"(*LIMIT_MATCH={MATCH_LIMIT})(*LIMIT_HEAP={HEAP_KIB})\A(?:{text})")).map(Self)
    }

    /// Returns the most steps that a match can take. The engine may scan the whole text from each backtracking point.
    pub(super) fn cost(text: &[u8]) -> usize {
        MATCH_LIMIT.saturating_mul(2 + text.len() / BYTES_PER_STEP)
    }

    /// Returns the positions of the groups if `text` matches.
    pub(super) fn groups(&self, text: &[u8]) -> Result<Option<impl Iterator<Item = Range<usize>>>, OutOfSteps> {
        // The library's own scratch space would keep the memory of the worst match, for each expression and thread.
        let mut groups = self.0.capture_locations();
        if self.0.captures_read(&mut groups, text).map_err(|_| OutOfSteps)?.is_none() {
            return Ok(None);
        }

        let positions = (0..groups.len()).map(move |index| groups.get(index).map_or(0..0, |(start, end)| start..end));
        Ok(Some(positions))
    }
}
