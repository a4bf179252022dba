//! Runs the stages of a LogQL pipeline that parse lines, filter by the parsed labels, and format the result. See
//! <https://grafana.com/docs/loki/latest/query/log_queries/>.
//!
//! A node runs them to decide whether a line matches, and sends the original line. The server that merges the results runs
//! them again on the few lines that it returns.

mod parsers;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::matcher::{Matcher, Matchers, Operator, Regexes};
pub(crate) use parsers::{Pattern, bytes, seconds};
use regex::bytes::Regex;

use crate::{Filter, LogQueryError, Source, level, logql};

/// Marks a [`Filter`] whose pattern is the text of a pipeline. An older node rejects it as an invalid regular expression,
/// which is better than returning unfiltered lines.
const MARKER: &str = "(?pipeline)";

/// The label that a stage sets if it fails.
pub(crate) const ERROR: &str = "__error__";

/// Maximum number of labels of one line, and maximum bytes of a formatted line or of all its labels' values.
const LABELS_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 256 << 10;

/// Labels by name.
pub type Labels = BTreeMap<String, String>;

/// A compiled pipeline.
#[derive(Debug, Default)]
pub struct Pipeline(pub(crate) Vec<Stage>);

#[derive(Debug)]
pub(crate) enum Stage {
    /// Each label with the path of its field. If there are none, all fields become labels.
    Json(Vec<(String, String)>),
    /// Each label with its key.
    Logfmt(Vec<(String, String)>),
    Pattern(Pattern),
    Regexp(Arc<Regex>),
    /// Whether the expression must match the line, or must not.
    LineFilter(bool, Arc<Regex>),
    LabelFilter(Condition),
    LineFormat(Template),
    LabelFormat(String, Template),
    Drop(Vec<String>),
    Keep(Vec<String>),
    /// The label that holds a line's sample, and how to convert it.
    Unwrap(String, Conversion),
}

pub(crate) type Conversion = fn(&str) -> Option<f64>;

#[derive(Debug)]
pub(crate) enum Condition {
    Text(Matchers),
    /// A label, its conversion, and the comparison with a constant.
    Number(String, Conversion, fn(&f64, &f64) -> bool, f64),
    All(Vec<Condition>),
    Any(Vec<Condition>),
}

/// The parts of a Go template.
#[derive(Debug)]
pub(crate) struct Template(pub(crate) Vec<Part>);

#[derive(Debug)]
pub(crate) enum Part {
    Text(String),
    /// A label, or `None` for the line, and the functions that it passes through.
    Value(Option<String>, Vec<fn(&str) -> String>),
}

/// A line after the pipeline.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entry {
    /// Its text.
    pub text: String,
    /// The labels of its stream and those that stages added.
    pub labels: Labels,
    /// The value that `unwrap` selected.
    pub sample: Option<f64>,
}

impl Filter {
    /// Wraps the text of a pipeline, which starts with `|`.
    pub(crate) fn of_pipeline(text: &str) -> Self {
        Self { operator: Operator::Matches, pattern: format!("{MARKER}{text}") }
    }

    pub(crate) fn pipeline(&self) -> Option<&str> {
        self.pattern.strip_prefix(MARKER)
    }
}

impl Pipeline {
    /// Compiles the pipeline among `filters`, if there is one.
    ///
    /// # Errors
    /// Fails if it is invalid.
    pub fn of(filters: &[Filter], regexes: &mut Regexes) -> Result<Option<Self>, LogQueryError> {
        let text = filters.iter().find_map(Filter::pipeline);
        text.map(|text| logql::compile(text, regexes)).transpose().map_err(|error| LogQueryError::Pipeline(error.why))
    }

    /// Runs all stages on a line. Returns `None` if a filter drops the line, or `unwrap` finds no valid value.
    #[must_use]
    pub fn run(&self, source: &Source, is_error: bool, text: &[u8]) -> Option<Entry> {
        let stream = source.stream_labels(is_error);
        let mut entry =
            Entry { text: String::from_utf8_lossy(text).into_owned(), labels: stream.clone(), sample: None };

        for stage in &self.0 {
            let Entry { text, labels, sample } = &mut entry;
            let mut space = TEXT_BYTES_MAX;
            let mut add = |name: &str, value: &str| {
                let name = crate::result::sanitize_name(name);
                // A line must not be able to pose as one of another namespace.
                let name = if stream.contains_key(&name) { name + "_extracted" } else { name };
                space = space.saturating_sub(name.len() + value.len());
                if labels.len() < LABELS_MAX && space > 0 && !name.is_empty() {
                    labels.insert(name, value.to_owned());
                }
            };

            match stage {
                Stage::Json(fields) => parsers::json(text, fields, &mut add),
                Stage::Logfmt(keys) => parsers::logfmt(text, keys, &mut add),
                Stage::Pattern(pattern) => pattern.extract(text, &mut add),
                Stage::Regexp(regex) => parsers::regexp(text, regex, &mut add),
                Stage::LineFilter(is_positive, regex) => {
                    (regex.is_match(text.as_bytes()) == *is_positive).then_some(())?
                }
                Stage::LabelFilter(condition) => condition.holds(labels, text).then_some(())?,
                Stage::LineFormat(template) => *text = template.render(labels, text),
                Stage::LabelFormat(name, template) => _ = labels.insert(name.clone(), template.render(labels, text)),
                Stage::Drop(names) => labels.retain(|name, _| !names.contains(name)),
                Stage::Keep(names) => labels.retain(|name, _| names.contains(name) || name == ERROR),
                Stage::Unwrap(name, convert) => {
                    *sample = Some(convert(&labels.remove(name)?).filter(|value| value.is_finite())?)
                }
            }
        }

        entry.labels.retain(|_, value| !value.is_empty());
        Some(entry)
    }
}

impl Condition {
    pub(crate) fn of_matcher(matcher: Matcher, regexes: &mut Regexes) -> Result<Self, String> {
        Matchers::within(&[matcher], regexes).map(Self::Text).map_err(|error| error.to_string())
    }

    fn holds(&self, labels: &Labels, text: &str) -> bool {
        match self {
            Self::Text(matchers) => matchers.matches(|name| {
                labels
                    .get(name)
                    .map(String::as_str)
                    .or_else(|| (name == crate::select::LEVEL).then(|| level::of(text.as_bytes())))
            }),
            Self::Number(name, convert, compare, constant) => {
                labels.get(name).and_then(|value| convert(value)).is_some_and(|value| compare(&value, constant))
            }
            Self::All(all) => all.iter().all(|condition| condition.holds(labels, text)),
            Self::Any(any) => any.iter().any(|condition| condition.holds(labels, text)),
        }
    }
}

impl Template {
    fn render(&self, labels: &Labels, line: &str) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                _ if text.len() >= TEXT_BYTES_MAX => break,
                Part::Text(literal) => text.push_str(literal),
                Part::Value(name, functions) => {
                    let value = name.as_ref().map_or(line, |name| labels.get(name).map_or("", String::as_str));
                    text.push_str(&functions.iter().fold(value.to_owned(), |value, function| function(&value)));
                }
            }
        }

        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_parse_filter_and_format() {
        let json = r#"{"status":503,"took":"1.5s","req":{"user-agent":"curl","ids":[7]},"pod":"other"}"#;
        let logfmt = r#"level=warn msg="a \"b\" c" size=2KiB flag"#;
        for (stages, line, expect) in [
            ("| json", json, "pod=web pod_extracted=other req_user_agent=curl status=503 took=1.5s"),
            ("| json", "plain", "__error__=JSONParserErr pod=web"),
            ("| json | __error__=``", "plain", "dropped"),
            (
                r#"| json id="req.ids[0]", agent="req[\"user-agent\"]", status"#,
                json,
                "agent=curl id=7 pod=web status=503",
            ),
            ("| json | status >= 500 and (took < 1s or pod=`web`) | keep status", json, "status=503"),
            ("| json | status = 200 or took > 2s", json, "dropped"),
            ("| logfmt | size > 2000B | drop pod, size", logfmt, r#"level=warn msg=a "b" c"#),
            ("| logfmt | line_format `{{.level | upper}}: {{ .msg }}` |= `WARN` | keep x", logfmt, r#"WARN: a "b" c"#),
            ("| logfmt | line_format `{{.level}}` |= `msg`", logfmt, "dropped"),
            (
                "| logfmt level | label_format severity=level, all=`<{{__line__}}>`",
                "level=a b=c",
                "all=<level=a b=c> pod=web severity=a",
            ),
            (
                "| pattern `<ip> - \"<_> <path>\" <code>` | code=`200`",
                "::1 - \"GET /a\" 200",
                "code=200 ip=::1 path=/a pod=web",
            ),
            (r"| regexp `(?P<code>\d{3})`", "a 404", "code=404 pod=web"),
            ("| json took | unwrap duration(took) | __error__=``", json, "pod=web 1.5"),
            ("| json | unwrap took", json, "dropped"),
        ] {
            let pipeline = logql::compile(stages, &mut Regexes::default()).unwrap();
            let found =
                pipeline.run(&Source { pod: "web".into(), ..Source::default() }, false, line.as_bytes()).map(|entry| {
                    let labels = entry.labels.iter().map(|(name, value)| format!("{name}={value}"));
                    let rest = [
                        Some(entry.text.clone()).filter(|text| text != line),
                        entry.sample.map(|sample| sample.to_string()),
                    ];
                    labels.chain(rest.into_iter().flatten()).collect::<Vec<_>>().join(" ")
                });
            assert_eq!(found.as_deref().unwrap_or("dropped"), expect, "{stages}");
        }
    }
}
