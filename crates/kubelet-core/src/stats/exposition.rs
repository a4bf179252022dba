//! A writer for the Prometheus text format.
//!
//! See <https://prometheus.io/docs/instrumenting/exposition_formats/>.

use std::fmt::{Display, Write};

use jiff::Timestamp;

/// Nanoseconds per second.
const NANOS: f64 = 1e9;

/// Label names and values.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// A sequence of metric families in text format.
#[derive(Default)]
pub(super) struct Page {
    text: String,
    /// The timestamp appended to every sample, if any.
    at: Option<Timestamp>,
}

impl Page {
    /// Creates a page whose samples carry the timestamp `at`.
    pub(super) fn at(at: Timestamp) -> Self {
        Self { text: String::new(), at: Some(at) }
    }

    /// Starts a metric family and returns a writer for its samples.
    pub(super) fn family(&mut self, name: &'static str, kind: &str, help: &str) -> Family<'_> {
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { page: self, name }
    }

    pub(super) fn text(self) -> String {
        self.text
    }
}

/// Writes the samples of one metric family.
pub(super) struct Family<'a> {
    page: &'a mut Page,
    name: &'static str,
}

impl Family<'_> {
    /// Appends a sample.
    pub(super) fn add(&mut self, labels: Labels<'_>, value: impl Display) {
        let text = &mut self.page.text;
        text.push_str(self.name);

        for (index, (name, label_value)) in labels.iter().enumerate() {
            let separator = if index == 0 { '{' } else { ',' };
            let _ = write!(text, "{separator}{name}=\"{}\"", escaped(label_value));
        }
        if !labels.is_empty() {
            text.push('}');
        }

        let _ = match self.page.at {
            Some(at) => writeln!(text, " {value} {}", at.as_millisecond()),
            None => writeln!(text, " {value}"),
        };
    }
}

fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// Converts nanoseconds to seconds.
pub(super) fn seconds(nanos: u64) -> f64 {
    nanos as f64 / NANOS
}

/// Converts a timestamp to Unix seconds.
pub(super) fn unix(at: Timestamp) -> f64 {
    at.as_millisecond() as f64 / 1000.0
}
