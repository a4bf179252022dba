//! A LogQL parser for log queries such as `{app="web"} |= "error"` ([`parse`]), and for metric queries, whose outer
//! expressions are PromQL ([`parse_metric_query`]). See <https://grafana.com/docs/loki/latest/query/>.

mod metric_query;
mod stages;

use api::matcher::{MATCHERS_MAX, VALUE_BYTES_MAX};
use jiff::SignedDuration;
pub use metric_query::{RangeAggregation, is_metric_query, parse_metric_query, placeholder};
pub(crate) use stages::compile;

use crate::{Filter, Matcher, Operator};

/// Maximum query length.
const QUERY_BYTES_MAX: usize = 16 << 10;

/// Prefix of the labels that only parser stages produce. `drop` may name them.
const ERRORS: &str = "__error";

const LINE_FILTERS: [(&str, Operator); 4] =
    [("|=", Operator::Is), ("|~", Operator::Matches), ("!=", Operator::IsNot), ("!~", Operator::MatchesNot)];

/// An invalid or unsupported query.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parse error at col {column}: {why}")]
pub struct ParseError {
    /// The column, starting at 1.
    pub column: usize,
    /// The reason.
    pub why: String,
}

/// Parses a log query into label matchers and filters. The stages from the first parser or formatter on are one filter.
///
/// # Errors
/// Fails if the query is invalid or uses an unsupported stage.
pub fn parse(query: &str) -> Result<(Vec<Matcher>, Vec<Filter>), ParseError> {
    let mut parser = Parser::new(query)?;
    let lines = parser.lines()?;
    if parser.is_at_end() { Ok(lines) } else { Err(parser.unknown_stage()) }
}

struct Parser<'a> {
    query: &'a str,
    at: usize,
    /// Whether the last pipeline has an `unwrap` stage.
    has_unwrap: bool,
}

impl<'a> Parser<'a> {
    fn new(query: &'a str) -> Result<Self, ParseError> {
        let parser = Self { query, at: 0, has_unwrap: false };
        if query.len() > QUERY_BYTES_MAX {
            return Err(parser.error(&format!("the query is longer than {QUERY_BYTES_MAX} bytes")));
        }

        Ok(parser)
    }

    /// Parses a stream selector and the supported stages after it.
    fn lines(&mut self) -> Result<(Vec<Matcher>, Vec<Filter>), ParseError> {
        self.skip_whitespace();
        if !self.take("{") {
            return Err(self.error("a selector such as {namespace=\"default\"} is expected"));
        }

        let mut matchers = Vec::new();
        while !self.take("}") {
            if !matchers.is_empty() && !self.take(",") {
                return Err(self.error("expected \",\" or \"}\""));
            }
            if self.take("}") {
                break;
            }
            matchers.push(self.matcher()?);
            self.check_count(matchers.len())?;
        }

        let mut filters = Vec::new();
        loop {
            if let Some(operator) = self.one_of(&LINE_FILTERS) {
                filters.push(self.filter(operator)?);
            } else if !self.stage(&mut matchers)? {
                break;
            }
            self.check_count(filters.len().max(matchers.len()))?;
        }

        // Grafana adds an empty filter to every query that has none yet.
        filters.retain(|filter| !(filter.pattern.is_empty() && filter.operator == Operator::Is));

        // The pipeline is only checked here. It travels as text, and each node compiles it.
        let start = self.at;
        self.has_unwrap = false;
        self.pipeline(None)?;
        let pipeline = self.query[start..self.at].trim();
        if !pipeline.is_empty() {
            filters.push(Filter::of_pipeline(pipeline));
        }

        Ok((matchers, filters))
    }

    /// Parses a line filter's operand: `"a"`, or alternatives such as `"a" or "b"`. A line must contain one of them, or
    /// none for a negated operator.
    fn filter(&mut self, operator: Operator) -> Result<Filter, ParseError> {
        let mut patterns = vec![self.text()?];
        while self.take("or") {
            patterns.push(self.text()?);
            self.check_count(patterns.len())?;
        }

        Ok(any_of(operator, patterns))
    }

    /// Parses a label matcher such as `app="web"`.
    fn matcher(&mut self) -> Result<Matcher, ParseError> {
        let label = self.word();
        if label.is_empty() {
            return Err(self.error("a label is expected"));
        }

        // `=~` must be tried before its prefix `=`.
        let operators =
            [("=~", Operator::Matches), ("!~", Operator::MatchesNot), ("!=", Operator::IsNot), ("=", Operator::Is)];
        let operator = self.one_of(&operators).ok_or_else(|| self.error("expected =, !=, =~ or !~"))?;
        Ok(Matcher { label: label.to_owned(), operator, value: self.text()? })
    }

    /// Parses a stage that the selector can express: a label filter, or a `drop` of parser labels. Returns false, and
    /// consumes nothing, if the next stage is of another kind.
    fn stage(&mut self, matchers: &mut Vec<Matcher>) -> Result<bool, ParseError> {
        let before = self.at;
        if !self.take("|") {
            return Ok(false);
        }

        if self.take("drop ") {
            while self.word().starts_with(ERRORS) {
                if !self.take(",") {
                    return Ok(true);
                }
            }
        } else if let Ok(matcher) = self.matcher()
            && !["or", "and", ","].iter().any(|joint| self.take(joint))
        {
            // A label that only a parser could produce is absent, so nothing matches, as in Loki.
            matchers.push(matcher);
            return Ok(true);
        }

        self.at = before;
        Ok(false)
    }

    /// Parses a duration and the `end` delimiter after it.
    fn duration(&mut self, end: &str) -> Result<SignedDuration, ParseError> {
        self.skip_whitespace();
        let remaining = self.remaining();
        let (text, _) = remaining.split_once(end).unwrap_or((remaining, ""));
        let span: Option<jiff::Span> = text.trim().parse().ok();
        let duration = span.and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok());
        let duration = duration.filter(|duration| duration.is_positive());
        let duration =
            duration.ok_or_else(|| self.error(&format!("a duration such as 5m is expected, not {:?}", text.trim())))?;

        self.at += text.len();
        self.take(end);
        Ok(duration)
    }

    fn remaining(&self) -> &'a str {
        &self.query[self.at..]
    }

    /// Skips whitespace and comments.
    fn skip_whitespace(&mut self) {
        let mut remaining = self.remaining().trim_start();
        while remaining.starts_with('#') {
            remaining = remaining.split_once('\n').map_or("", |(_, next)| next.trim_start());
        }
        self.at = self.query.len() - remaining.len();
    }

    fn is_at_end(&mut self) -> bool {
        self.skip_whitespace();
        self.remaining().is_empty()
    }

    /// Consumes `word` if it comes next, after any whitespace. Returns whether it did.
    fn take(&mut self, word: &str) -> bool {
        self.skip_whitespace();
        let is_next = self.remaining().starts_with(word);
        if is_next {
            self.at += word.len();
        }
        is_next
    }

    fn one_of(&mut self, operators: &[(&str, Operator)]) -> Option<Operator> {
        operators.iter().find(|(word, _)| self.take(word)).map(|(_, operator)| *operator)
    }

    /// Consumes the next identifier. The result is empty if none follows.
    fn word(&mut self) -> &'a str {
        self.skip_whitespace();
        let remaining = self.remaining();
        let end = remaining
            .find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
            .unwrap_or(remaining.len());
        self.at += end;
        &remaining[..end]
    }

    /// Parses a quoted string with Go's escapes, or a raw string in backticks.
    fn text(&mut self) -> Result<String, ParseError> {
        if self.take("`") {
            let remaining = self.remaining();
            let end = remaining.find('`').ok_or_else(|| self.error("unterminated string"))?;
            self.at += end + 1;
            return Ok(remaining[..end].to_owned());
        }

        if !self.take("\"") {
            return Err(self.error("a quoted string is expected"));
        }

        let mut text = String::new();
        let mut chars = self.remaining().char_indices();
        while let Some((at, character)) = chars.next() {
            match character {
                '"' => {
                    self.at += at + 1;
                    return Ok(text);
                }
                '\\' => text.push(match chars.next() {
                    Some((_, 'n')) => '\n',
                    Some((_, 't')) => '\t',
                    Some((_, 'r')) => '\r',
                    Some((_, same @ ('"' | '\\'))) => same,
                    _ => {
                        self.at += at;
                        return Err(self.error("unknown escape sequence: expected \\n, \\t, \\r, \\\" or \\\\"));
                    }
                }),
                other => text.push(other),
            }
            if text.len() > VALUE_BYTES_MAX {
                break;
            }
        }

        Err(self.error(&format!("string is unterminated or longer than {VALUE_BYTES_MAX} bytes")))
    }

    fn check_count(&self, count: usize) -> Result<(), ParseError> {
        if count > MATCHERS_MAX { Err(self.error(&format!("more than {MATCHERS_MAX} conditions"))) } else { Ok(()) }
    }

    fn unknown_stage(&self) -> ParseError {
        self.error("a filter such as |= \"text\" is expected")
    }

    fn error(&self, why: &str) -> ParseError {
        ParseError { column: self.query[..self.at].chars().count() + 1, why: why.to_owned() }
    }
}

/// Combines alternatives into one filter, using a regex if there are several.
fn any_of(operator: Operator, patterns: Vec<String>) -> Filter {
    let patterns = match <[String; 1]>::try_from(patterns) {
        Ok([pattern]) => return Filter { operator, pattern },
        Err(patterns) => patterns,
    };

    let is_text = matches!(operator, Operator::Is | Operator::IsNot);
    let part = |pattern: &String| if is_text { regex::escape(pattern) } else { format!("(?:{pattern})") };
    let is_positive = matches!(operator, Operator::Is | Operator::Matches);
    let operator = if is_positive { Operator::Matches } else { Operator::MatchesNot };
    Filter { operator, pattern: patterns.iter().map(part).collect::<Vec<_>>().join("|") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expect: &str) {
        let actual = match parse(query) {
            Ok((matchers, filters)) => {
                let matchers = matchers.iter().map(|one| format!("{}{:?}{}", one.label, one.operator, one.value));
                let filters = filters.iter().map(|one| format!("{:?}{}", one.operator, one.pattern));
                matchers.chain(filters).collect::<Vec<_>>().join(" ")
            }
            Err(error) => error.to_string(),
        };
        assert_eq!(actual, expect, "{query}");
    }

    #[test]
    fn parses_selectors_and_filters() {
        check(r#"{app="web"}"#, "appIsweb");
        check(r#" { app = "web" , pod=~`w.+\d`, a!="b",c!~"d", } "#, r"appIsweb podMatchesw.+\d aIsNotb cMatchesNotd");
        check(r#"{a="b"} |= "x y" != `z` |~ "a\\d\"" !~ "q""#, r#"aIsb Isx y IsNotz Matchesa\d" MatchesNotq"#);
        check(r#"{a="b"} |= """#, "aIsb");
        check("{}", "");
        check("{} |= `a` | json | b > 1 |= `c` ", "Isa Matches(?pipeline)| json | b > 1 |= `c`");
        check("# {c}\n{a=\"b\"} # d\n# e\n|= `#` #", "aIsb Is#");
        check("{} |= `a.` or `b` !~ `(?i)c` or `d.`", r"Matchesa\.|b MatchesNot(?:(?i)c)|(?:d.)");
    }

    #[test]
    fn errors_name_what_is_unsupported() {
        check(r#"{a="b"}[5m]"#, "parse error at col 8: a filter such as |= \"text\" is expected");
        check(
            r#"{a="b"} | unpack"#,
            "parse error at col 17: the stage \"unpack\" is not supported: use json, logfmt, pattern, regexp, line_format, \
             label_format, drop, keep, unwrap or a filter",
        );
        check("", "parse error at col 1: a selector such as {namespace=\"default\"} is expected");
        check(&format!("{{}}{}", " ".repeat(16_383)), "parse error at col 1: the query is longer than 16384 bytes");
        check("{a", "parse error at col 3: expected =, !=, =~ or !~");
        check("{a=\"b", "parse error at col 5: string is unterminated or longer than 4096 bytes");
        check("{a=\"\\q\"}", "parse error at col 5: unknown escape sequence: expected \\n, \\t, \\r, \\\" or \\\\");
        check("{a=\"b\" c=\"d\"}", "parse error at col 8: expected \",\" or \"}\"");
        check("{a=\"b\"} x", "parse error at col 9: a filter such as |= \"text\" is expected");
    }
}
