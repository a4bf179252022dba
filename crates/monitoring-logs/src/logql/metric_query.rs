//! LogQL metric queries. The range aggregations are extracted, and the rest of the query is PromQL.

use jiff::SignedDuration;

use super::{ParseError, Parser};
use crate::{Filter, Matcher};

/// The range functions: the name, whether it counts bytes, and whether it is a per-second rate.
const COUNTS: &[(&str, bool, bool)] = &[
    ("count_over_time", false, false),
    ("rate", false, true),
    ("bytes_over_time", true, false),
    ("bytes_rate", true, true),
];

/// The range functions of unwrapped values, which PromQL has too.
const OF_SAMPLES: &[&str] = &[
    "sum_over_time",
    "avg_over_time",
    "min_over_time",
    "max_over_time",
    "last_over_time",
    "stddev_over_time",
    "stdvar_over_time",
    "quantile_over_time",
];

/// Maximum number of range aggregations per query.
const COUNTS_MAX: usize = 10;

/// A range aggregation over log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeAggregation {
    /// The label matchers.
    pub matchers: Vec<Matcher>,
    /// The line filters.
    pub filters: Vec<Filter>,
    /// The range.
    pub range: SignedDuration,
    /// The offset.
    pub offset: SignedDuration,
    /// Count bytes instead of lines.
    pub bytes: bool,
    /// Divide by the range in seconds.
    pub per_second: bool,
    /// The labels that identify a series of unwrapped samples, if the aggregation has a `by` clause.
    pub by: Option<Vec<String>>,
}

/// Returns whether a query is a metric query rather than a log query.
#[must_use]
pub fn is_metric_query(query: &str) -> bool {
    !Parser { query, at: 0, has_unwrap: false }.take("{")
}

/// Returns the placeholder metric name for the aggregation at `index`.
#[must_use]
pub fn placeholder(index: usize) -> String {
    format!("lines_{index}")
}

/// Extracts the range aggregations. Returns the remaining PromQL, with each replaced by its [`placeholder`], and the
/// aggregations.
///
/// # Errors
/// Fails if an aggregation is invalid.
pub fn parse_metric_query(query: &str) -> Result<(String, Vec<RangeAggregation>), ParseError> {
    let mut outer = String::new();
    let mut aggregations = Vec::new();
    let mut parser = Parser::new(query)?;
    while !parser.remaining().is_empty() {
        if parser.remaining().starts_with('#') {
            parser.skip_whitespace();
            outer.push(' ');
            continue;
        }

        let word_length = parser
            .remaining()
            .find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
            .unwrap_or(parser.remaining().len());
        if word_length == 0 {
            // Punctuation is copied, except for a selector, which is valid only within a range aggregation.
            let character = parser.remaining().chars().next().unwrap_or_default();
            if character == '{' {
                return Err(parser.error("expected count_over_time, rate, bytes_over_time or bytes_rate"));
            }
            outer.push(character);
            parser.at += character.len_utf8();
            continue;
        }

        let function = &parser.remaining()[..word_length];
        let arguments = parser.remaining()[word_length..].trim_start().strip_prefix('(').map(str::trim_start);
        parser.at += word_length;
        // A range aggregation starts with a selector, except for `quantile_over_time`. Other words are PromQL.
        if !arguments.is_some_and(|arguments| arguments.starts_with('{') || function == "quantile_over_time") {
            outer.push_str(function);
            continue;
        }

        let (promql, aggregation) = parser.range_aggregation(function, &placeholder(aggregations.len()))?;
        outer.push_str(&promql);
        aggregations.push(aggregation);
        if aggregations.len() > COUNTS_MAX {
            return Err(parser.error(&format!("more than {COUNTS_MAX} counts")));
        }
    }

    Ok((outer, aggregations))
}

impl Parser<'_> {
    /// Parses the arguments of `function`. Also returns the PromQL that replaces the call.
    fn range_aggregation(&mut self, function: &str, name: &str) -> Result<(String, RangeAggregation), ParseError> {
        let count = COUNTS.iter().find(|(known, ..)| *known == function);
        if count.is_none() && !OF_SAMPLES.contains(&function) {
            return Err(self.error(&format!("{function:?} is not a supported range aggregation")));
        }

        self.take("(");
        // Any text before the selector, such as `0.99, `, is passed on to PromQL.
        let parameter = self.remaining().split('{').next().unwrap_or_default().to_owned();
        self.at += parameter.len();
        let (matchers, filters) = self.lines()?;
        let has_unwrap = self.has_unwrap;
        if has_unwrap && count.is_some() && function != "rate" {
            return Err(self.error(&format!("{function} cannot be used with unwrap")));
        }
        if !has_unwrap && count.is_none() {
            return Err(self.error(&format!("{function} requires unwrap")));
        }

        if !self.take("[") {
            return Err(self.unknown_stage());
        }
        let range = self.duration("]")?;
        let offset = if self.take("offset") { self.duration(")")? } else { SignedDuration::ZERO };
        // The duration of an offset has already consumed the parenthesis.
        if offset.is_zero() && !self.take(")") {
            return Err(self.error("expected \")\""));
        }

        let by = if has_unwrap { self.grouping()? } else { None };
        let (_, bytes, per_second) = count.copied().unwrap_or_default();
        let selector = format!("{name}[{}ms] offset {}ms", range.as_millis().max(1), offset.as_millis());
        let promql = match (has_unwrap, per_second) {
            (false, _) => name.to_owned(),
            (true, true) => format!("(sum_over_time({selector}) / {})", range.as_secs_f64()),
            (true, false) => format!("{function}({parameter}{selector})"),
        };

        Ok((
            promql.replace(" offset 0ms", ""),
            RangeAggregation { matchers, filters, range, offset, bytes, per_second, by },
        ))
    }

    /// Parses `by (labels)`. Returns `None`, and consumes nothing, if no such clause follows.
    fn grouping(&mut self) -> Result<Option<Vec<String>>, ParseError> {
        let before = self.at;
        if self.word() != "by" || !self.take("(") {
            self.at = before;
            return Ok(None);
        }

        let (names, _) = self.remaining().split_once(')').ok_or_else(|| self.error("expected \")\""))?;
        self.at += names.len() + 1;
        Ok(Some(names.split(',').map(|name| name.trim().to_owned()).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_range_aggregations() {
        let check = |query: &str, expect: &str| {
            let actual = match parse_metric_query(query) {
                Ok((left, counts)) => counts.iter().fold(left, |actual, one| {
                    let labels = one.matchers.iter().map(|one| one.label.as_str()).collect::<Vec<_>>().join(",");
                    let RangeAggregation { range, offset, bytes, per_second, filters, .. } = one;
                    format!("{actual}; {labels} {} {range:?} {offset:?} {bytes} {per_second}", filters.len())
                }),
                Err(error) => error.to_string(),
            };
            assert_eq!(actual, expect, "{query}");
        };
        check("vector(1)+vector(1)", "vector(1)+vector(1)");
        check("# not {a}\nvector(1)", " vector(1)");
        check(
            r#"sum by (level, detected_level) (count_over_time({a="b"} |= "x" | drop __error__ [1m]))"#,
            "sum by (level, detected_level) (lines_0); a 1 1m 0s false false",
        );
        check(
            r#"topk(5, rate( {a="b",c=~"d"} [5m] offset 1h)) / sum(bytes_rate({a="b"} | detected_level="error" [1d]))"#,
            "topk(5, lines_0) / sum(lines_1); a,c 0 5m 1h false true; a,detected_level 0 24h 0s true true",
        );
        check(r#"rate({a="b"} | json [5m])"#, "lines_0; a 1 5m 0s false true");
        check(
            r#"quantile_over_time(0.9, {a="b"} | logfmt | unwrap c [1m] offset 1s) by (d) > 1"#,
            "quantile_over_time(0.9, lines_0[60000ms] offset 1000ms) > 1; a 1 1m 1s false false",
        );
        check("rate({} | unwrap c [2s])", "(sum_over_time(lines_0[2000ms]) / 2);  1 2s 0s false true");
        check(r#"max_over_time({a="b"} [5m])"#, "parse error at col 23: max_over_time requires unwrap");
        check(r#"rate({a="b"} [x])"#, "parse error at col 15: a duration such as 5m is expected, not \"x\"");
        check(r#"sum({a="b"})"#, "parse error at col 4: \"sum\" is not a supported range aggregation");
        check("a{b=\"c\"}", "parse error at col 2: expected count_over_time, rate, bytes_over_time or bytes_rate");
    }
}
