//! Regular expressions with Go's syntax and semantics, and with a size limit.
//!
//! The `regex` crate differs from Go in ways that matter: its `\d`, `\w`, `\s` and `\b` match Unicode, it has no
//! `\Q...\E`, it rejects literal braces and `[\w-.]`, and it gives `&&`, `--` and `[` a meaning inside a class. So a
//! pattern is parsed as Go parses it and rewritten in the crate's syntax. The same pass estimates the compiled size, so
//! nothing large is ever built.
//!
//! See <https://pkg.go.dev/regexp/syntax>.

pub(crate) mod cache;
mod class;
mod translate;

use regex::{Regex, RegexBuilder};
pub(crate) use translate::translate;

/// Maximum length of a pattern, in bytes.
pub const PATTERN_MAX: usize = 32 << 10;

/// The largest estimated size of a compiled pattern, in bytes. `[\pL\pN]{1,256}` fits, and so do 60,000 ASCII characters.
pub const SIZE_MAX: u64 = 13 << 20;

/// Memory for the states that a search builds on demand. Past it a search takes a slower path.
const LAZY_DFA_BYTES: usize = 128 << 10;

/// A pattern in the syntax of the `regex` crate.
#[derive(Debug)]
pub(crate) struct Translation {
    syntax: String,
    /// Estimated bytes of the compiled form.
    size: u64,
    /// States that a search may visit for each byte of text.
    states: u64,
    /// Cost units for compiling it.
    compile_cost: u64,
}

impl Translation {
    fn build(&self) -> Result<Regex, String> {
        // The size estimate has already been checked. This limit is only a safeguard.
        let limit = 2 * self.size as usize + (1 << 20);
        let built = RegexBuilder::new(&self.syntax).size_limit(limit).dfa_size_limit(LAZY_DFA_BYTES).build();
        built.map_err(|error| format!("error parsing regexp: {}", error.to_string().lines().last().unwrap_or_default()))
    }
}

/// Compiles a pattern in Go's syntax, with its capture groups. `size_max` limits the estimated bytes of the result.
///
/// # Errors
/// The pattern is invalid or too large. The message has Go's wording.
pub fn compile(pattern: &str, size_max: u64) -> Result<Regex, String> {
    translate(pattern, true, size_max.min(SIZE_MAX))?.build()
}

/// Checks a pattern for [`crate::Steps::is_match`] in linear time, without compiling it.
///
/// # Errors
/// As [`compile`].
pub fn validate(pattern: &str) -> Result<(), String> {
    translate(pattern, false, SIZE_MAX).map(drop)
}

#[cfg(test)]
mod tests;
