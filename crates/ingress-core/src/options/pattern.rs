//! The regular expressions of Middlewares. Unlike those of paths, they search anywhere and replace, as Go's do.

use regex_automata::nfa::thompson::{self, pikevm::PikeVM};
use regex_automata::util::syntax;
use serde::{Deserialize, Serialize};

/// Maximum length of an expression, in bytes.
const TEXT_BYTES: usize = 1024;

/// Maximum size of an expression's automaton, in bytes.
const COMPILED_BYTES: usize = 16 << 10;

/// Maximum number of capture groups, and maximum nesting depth.
const GROUPS: u8 = 16;

/// The work that all patterns may do for one request, in automaton states times bytes of input.
const REQUEST_STEPS: usize = 1 << 22;

/// Maximum length of a replacement's result in bytes, which is also that of a request head.
const RESULT_BYTES: usize = 64 << 10;

/// A compiled expression. Its wire form is its text.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern {
    text: String,
    engine: PikeVM,
}

/// An expression that cannot be compiled.
#[derive(Debug, thiserror::Error)]
#[error("the regular expression `{0:.80}` is invalid, too large, or uses Unicode classes")]
pub struct InvalidPattern(String);

/// The work that patterns have done for one request.
#[derive(Debug, Default)]
pub struct PatternWork(usize);

/// A request is too long for the patterns that apply to it.
#[derive(Debug, PartialEq, Eq)]
pub struct TooMuchWork;

impl TryFrom<String> for Pattern {
    type Error = InvalidPattern;

    fn try_from(text: String) -> Result<Self, InvalidPattern> {
        match compile(&text) {
            Some(engine) => Ok(Self { text, engine }),
            None => Err(InvalidPattern(text)),
        }
    }
}

/// Returns `None` if the expression is invalid, exceeds a limit, or sets the flag `u` or `x`.
fn compile(text: &str) -> Option<PikeVM> {
    // Go has no flag `u`, and folding the case of a Unicode class takes milliseconds.
    let mut flags = text.split("(?").skip(1).filter_map(|group| group.split([':', ')', '<']).next());
    if text.len() > TEXT_BYTES || flags.any(|flags| flags.contains(['u', 'x'])) {
        return None;
    }

    let engine = PikeVM::builder()
        .syntax(syntax::Config::new().unicode(false).utf8(false).nest_limit(GROUPS.into()))
        .thompson(thompson::Config::new().utf8(false).nfa_size_limit(Some(COMPILED_BYTES)))
        .build(text)
        .ok()?;
    (engine.get_nfa().group_info().all_group_len() <= usize::from(GROUPS)).then_some(engine)
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.text
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Pattern {
    /// Returns the text of the first match.
    ///
    /// # Errors
    /// Fails if the search could exceed the request's budget.
    pub fn find<'a>(&self, text: &'a [u8], work: &mut PatternWork) -> Result<Option<&'a [u8]>, TooMuchWork> {
        self.charge(text.len(), work)?;

        let matched = self.engine.find(&mut self.engine.create_cache(), text);
        Ok(matched.map(|matched| &text[matched.range()]))
    }

    /// Replaces each match, expanding `$1` and `${name}`. Returns `None` if nothing matches.
    ///
    /// # Errors
    /// Fails if the searches could exceed the request's budget, or if the result is too long.
    pub fn replace(
        &self,
        text: &str,
        replacement: &str,
        work: &mut PatternWork,
    ) -> Result<Option<String>, TooMuchWork> {
        let text = text.as_bytes();
        self.charge(text.len(), work)?;

        let mut result = Vec::new();
        let mut copied_until = None;
        for captures in self.engine.captures_iter(&mut self.engine.create_cache(), text) {
            let Some(matched) = captures.get_match() else { break };
            if result.len() + replacement.matches('$').count() * matched.len() > RESULT_BYTES {
                return Err(TooMuchWork);
            }

            result.extend_from_slice(&text[copied_until.unwrap_or(0)..matched.start()]);
            captures.interpolate_bytes_into(text, replacement.as_bytes(), &mut result);
            copied_until = Some(matched.end());

            // The next search may read all the rest again.
            self.charge(text.len() - matched.end(), work)?;
        }

        let Some(copied_until) = copied_until else { return Ok(None) };
        result.extend_from_slice(&text[copied_until..]);
        Ok(Some(String::from_utf8_lossy(&result).into_owned()))
    }

    fn charge(&self, bytes: usize, work: &mut PatternWork) -> Result<(), TooMuchWork> {
        work.0 = work.0.saturating_add(self.engine.get_nfa().states().len().saturating_mul(bytes + 1));
        if work.0 > REQUEST_STEPS { Err(TooMuchWork) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replace(expression: &str, text: &str, with: &str) -> Result<Option<String>, TooMuchWork> {
        Pattern::try_from(expression.to_owned()).unwrap().replace(text, with, &mut PatternWork::default())
    }

    #[test]
    fn replaces_as_go_does() {
        for (expression, text, with, expect) in [
            (r"^\/a/(.*)", "/a/b", "/${1}x", Some("/bx")),
            ("^/a/(.*)", "/a/b", "/$1x", Some("/")),
            ("(?P<url>a)", "/a/a", "$url$$", Some("/a$/a$")),
            (".*", "/a", "/b", Some("/b")),
            ("^a", "/a", "", None),
        ] {
            assert_eq!(replace(expression, text, with).unwrap().as_deref(), expect, "{expression}");
        }
    }

    #[test]
    fn size_and_work_are_bounded() {
        assert!(Pattern::try_from("(a{99}){99}".to_owned()).is_err());
        assert_eq!(replace("a*b|a", &"a".repeat(9000), ""), Err(TooMuchWork));
        assert_eq!(replace(".*", &"a".repeat(9000), &"$0".repeat(99)), Err(TooMuchWork));
    }
}
