//! Log search results. They are sent between members as JSON, and fields may be added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A container that produced logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// The node that it ran on.
    pub node: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's UID.
    pub uid: String,
    /// The container's name.
    pub container: String,
    /// The pod's labels.
    pub labels: BTreeMap<String, String>,
}

impl Source {
    /// Returns a label by its sanitized name. The node, namespace, pod and container labels take precedence over the
    /// pod's labels.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        let location = self.location_labels().into_iter().find(|(location, _)| *location == name);
        let pod_label =
            || self.labels.iter().find(|(key, _)| sanitize_name(key) == name).map(|(_, value)| value.as_str());
        location.map(|(_, value)| value).or_else(pod_label)
    }

    /// Returns all labels with sanitized names.
    #[must_use]
    pub fn all_labels(&self) -> BTreeMap<String, String> {
        let pod_labels = self.labels.iter().map(|(key, value)| (sanitize_name(key), value.clone()));
        let location = self.location_labels().into_iter().filter(|(_, value)| !value.is_empty());
        let derived = self.promtail_labels().into_iter().map(|(name, value)| (name.to_owned(), value));
        derived.chain(pod_labels).chain(location.map(|(name, value)| (name.to_owned(), value.to_owned()))).collect()
    }

    /// Returns the labels of the source's stdout or stderr stream.
    #[must_use]
    pub fn stream_labels(&self, is_error: bool) -> BTreeMap<String, String> {
        let mut labels = self.all_labels();
        if !self.container.is_empty() {
            labels.insert("stream".to_owned(), if is_error { "stderr" } else { "stdout" }.to_owned());
        }
        labels
    }

    /// Returns the labels that Promtail's chart derives for a container. A pod label of the same name takes precedence.
    pub(crate) fn promtail_labels(&self) -> Vec<(&'static str, String)> {
        let label = |name: &str| {
            [&format!("app.kubernetes.io/{name}"), name].into_iter().find_map(|key| self.labels.get(key)).cloned()
        };
        let app = self.labels.get("app.kubernetes.io/name").or(self.labels.get("app")).unwrap_or(&self.pod);
        let all = [
            ("app", Some(app.clone())),
            ("service_name", Some(app.clone())),
            ("job", Some(format!("{}/{app}", self.namespace))),
            ("instance", label("instance")),
            ("component", label("component")),
            ("node_name", Some(self.node.clone())),
        ];
        let set = all.into_iter().filter_map(|(name, value)| Some((name, value.filter(|value| !value.is_empty())?)));
        set.filter(|_| !self.container.is_empty()).collect()
    }

    fn location_labels(&self) -> [(&'static str, &str); 4] {
        [("node", &self.node), ("namespace", &self.namespace), ("pod", &self.pod), ("container", &self.container)]
    }
}

/// Replaces the characters that Prometheus does not allow in a label name with underscores.
pub(crate) fn sanitize_name(key: &str) -> String {
    let mut sanitized: String =
        key.chars().map(|character| if character.is_ascii_alphanumeric() { character } else { '_' }).collect();
    if sanitized.starts_with(|first: char| first.is_ascii_digit()) {
        sanitized.insert(0, '_');
    }
    sanitized
}

/// A log line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// When the line was read from the container, in RFC 3339 UTC with nine fractional digits, so that it sorts as
    /// text.
    #[serde(rename = "t")]
    pub time: String,
    /// The index of its source.
    #[serde(rename = "s")]
    pub source: usize,
    /// Whether it was written to stderr.
    #[serde(rename = "e", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_error: bool,
    /// The line's text.
    #[serde(rename = "l")]
    pub text: String,
}

/// A search result. A large one is sent in several parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SearchResult {
    /// The sources of the lines. Each part has only the sources that earlier parts did not.
    pub sources: Vec<Source>,
    /// The lines, ordered by time.
    pub lines: Vec<Line>,
    /// More lines match than the limit allows.
    pub more: bool,
    /// The search timed out before reading everything.
    pub late: bool,
    /// For a sources-only query, the size on disk of the files in the time range.
    #[serde(skip_serializing_if = "is_zero")]
    pub bytes: u64,
}

fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

impl SearchResult {
    /// Appends the next part of the same result.
    pub fn extend(&mut self, part: Self) {
        self.sources.extend(part.sources);
        self.lines.extend(part.lines);
        self.more |= part.more;
        self.late |= part.late;
        self.bytes += part.bytes;
    }

    /// Splits the result into parts of about `bytes` of text.
    #[must_use]
    pub fn parts(self, bytes: usize) -> Vec<Self> {
        let mut parts = Vec::new();
        let mut part = Self { sources: self.sources, ..Self::default() };
        let mut size = 0;
        for line in self.lines {
            if size > bytes {
                parts.push(std::mem::take(&mut part));
                size = 0;
            }
            size += line.text.len() + line.time.len();
            part.lines.push(line);
        }

        parts.push(Self { more: self.more, late: self.late, bytes: self.bytes, ..part });
        parts
    }

    /// Merges the results of several nodes for one query.
    #[must_use]
    pub fn merge(results: impl IntoIterator<Item = Self>, limit: usize, newest: bool) -> Self {
        let mut merged = Self::default();
        for mut result in results {
            let before = merged.sources.len();
            result.lines.iter_mut().for_each(|line| line.source += before);
            merged.extend(result);
        }

        merged.more |= cut(&mut merged.lines, limit, usize::MAX, newest);
        merged
    }

    /// Returns the total length of the lines.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.lines.iter().map(|line| line.time.len() + line.text.len()).sum()
    }

    /// Truncates the result to `limit` lines.
    pub fn limit(&mut self, limit: usize, newest: bool) {
        self.more |= cut(&mut self.lines, limit, usize::MAX, newest);
    }
}

/// Sorts lines by time and applies the limits. When keeping the oldest, all lines with the last timestamp are kept, so
/// that the next page misses none. Returns whether any were dropped.
pub(crate) fn cut(lines: &mut Vec<Line>, limit: usize, bytes: usize, newest: bool) -> bool {
    lines.sort_by(|one, other| (&one.time, one.source).cmp(&(&other.time, other.source)));
    if newest {
        lines.reverse();
    }

    let mut count = 0;
    let mut size = 0;
    while let Some(line) = lines.get(count) {
        let is_full = count >= limit || size >= bytes;
        // Stop at one and a half times the byte limit even within one timestamp. Users choose the timestamps of events,
        // so any number of them can share one.
        let is_overfull = size >= bytes.saturating_add(bytes / 2);
        let continues_instant = !newest && count > 0 && line.time == lines[count - 1].time;
        if is_overfull || (is_full && !continues_instant) {
            break;
        }
        size += line.text.len();
        count += 1;
    }

    let is_cut = count < lines.len();
    lines.truncate(count);
    if newest {
        lines.reverse();
    }
    is_cut
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(node: &str, lines: &[(&str, &str)]) -> SearchResult {
        let line = |(time, text): &(&str, &str)| Line { time: (*time).into(), text: (*text).into(), ..Line::default() };
        let source = Source { node: node.into(), ..Source::default() };
        SearchResult { sources: vec![source], lines: lines.iter().map(line).collect(), ..SearchResult::default() }
    }

    fn check(limit: usize, newest: bool, expect: &str, more: bool) {
        let one = result("a", &[("1", "a"), ("3", "c"), ("4", "e")]);
        let other = result("b", &[("2", "b"), ("3", "d")]);
        let merged = SearchResult::merge([one, other], limit, newest);
        let text: String = merged.lines.iter().map(|line| line.text.as_str()).collect();
        assert_eq!((text.as_str(), merged.more), (expect, more), "{limit} {newest}");
        assert!(merged.lines.iter().all(|line| ["b", "d"].contains(&line.text.as_str()) == (line.source == 1)));
    }

    #[test]
    fn merges_by_time_and_cuts_between_timestamps() {
        check(9, false, "abcde", false);
        check(2, false, "ab", true);
        check(3, false, "abcd", true);
        check(1, true, "e", true);
        check(2, true, "de", true);
        check(0, true, "", true);
    }

    #[test]
    fn splits_large_result_into_parts() {
        let whole = SearchResult { more: true, bytes: 7, ..result("a", &[("1", "aa"), ("2", "bb"), ("3", "cc")]) };
        let parts = whole.clone().parts(3);
        assert_eq!(parts.iter().map(|part| part.lines.len()).collect::<Vec<_>>(), [2, 1]);
        let mut joined = SearchResult::default();
        parts.into_iter().for_each(|part| joined.extend(part));
        assert_eq!(joined, whole);
    }

    #[test]
    fn stored_sample_round_trips() {
        const SAMPLE: &str = r#"{"sources":[{"node":"n","namespace":"d","pod":"p","uid":"u","container":"c","labels":{"app":"web"}}],"lines":[{"t":"2026-01-02T03:04:05.000000006Z","s":0,"e":true,"l":"x"}],"more":true,"late":false}"#;
        let result: SearchResult = serde_json::from_str(SAMPLE).expect("a result");
        assert_eq!(serde_json::to_string(&result).expect("JSON"), SAMPLE);
    }
}
