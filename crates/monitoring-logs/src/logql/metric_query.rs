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
}

/// Returns whether a query is a metric query rather than a log query.
#[must_use]
pub fn is_metric_query(query: &str) -> bool {
    !Parser { query, at: 0 }.take("{")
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
    let (mut left, mut counts) = (String::new(), Vec::new());
    let mut rest = Parser::new(query)?;
    while !rest.left().is_empty() {
        if rest.left().starts_with('#') {
            rest.skip_whitespace();
            left.push(' ');
            continue;
        }
        let word =
            rest.left().find(|one: char| !one.is_ascii_alphanumeric() && one != '_').unwrap_or(rest.left().len());
        if word == 0 {
            let one = rest.left().chars().next().unwrap_or_default();
            if one == '{' {
                return Err(rest.error("expected count_over_time, rate, bytes_over_time or bytes_rate"));
            }
            left.push(one);
            rest.at += one.len_utf8();
            continue;
        }
        let function = &rest.left()[..word];
        let about = rest.left()[word..].trim_start().strip_prefix('(').map(str::trim_start);
        if !about.is_some_and(|about| about.starts_with('{')) {
            left.push_str(function);
            rest.at += word;
            continue;
        }
        let Some((_, bytes, per_second)) = COUNTS.iter().find(|(known, ..)| *known == function) else {
            return Err(rest.error(&format!(
                "{function:?} of lines is not supported: only count_over_time, rate, bytes_over_time and bytes_rate are"
            )));
        };
        rest.at += word;
        rest.take("(");
        let (matchers, filters) = rest.lines()?;
        if !rest.take("[") {
            return Err(rest.unknown_stage());
        }
        let range = rest.duration("]")?;
        let mut offset = if rest.take("offset") { rest.duration(")")? } else { SignedDuration::ZERO };
        if offset.is_zero() && !rest.take(")") {
            return Err(rest.error("expected \")\""));
        }
        offset = offset.max(SignedDuration::ZERO);
        left.push_str(&placeholder(counts.len()));
        counts.push(RangeAggregation { matchers, filters, range, offset, bytes: *bytes, per_second: *per_second });
        if counts.len() > COUNTS_MAX {
            return Err(rest.error(&format!("more than {COUNTS_MAX} counts")));
        }
    }
    Ok((left, counts))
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
        check(
            r#"rate({a="b"} | json [5m])"#,
            "parse error at col 20: the stage \"json\" is not supported: only the filters |=, !=, |~ and !~ are",
        );
        check(
            r#"max_over_time({a="b"} [5m])"#,
            "parse error at col 1: \"max_over_time\" of lines is not supported: only count_over_time, rate, bytes_over_time and bytes_rate are",
        );
        check(r#"rate({a="b"} [x])"#, "parse error at col 15: a duration such as 5m is expected, not \"x\"");
        check(
            r#"sum({a="b"})"#,
            "parse error at col 1: \"sum\" of lines is not supported: only count_over_time, rate, bytes_over_time and bytes_rate are",
        );
        check("a{b=\"c\"}", "parse error at col 2: expected count_over_time, rate, bytes_over_time or bytes_rate");
    }
}
