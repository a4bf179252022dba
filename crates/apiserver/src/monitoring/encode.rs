//! Encodes query results as the JSON of the Prometheus HTTP API, which Loki also uses for metric queries.
//! Spec: <https://prometheus.io/docs/prometheus/latest/querying/api/#expression-query-result-formats>.
//!
//! The text is written directly, because a JSON tree of a large result takes ten times its memory.

use std::fmt::Write;

use api_json::json;
use monitoring_promql::{Budget, Grid, Labels, QueryError, Row, Value};

/// Whether a query is evaluated at one instant or at each step of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueryKind {
    Instant,
    Range,
}

/// The body of a successful response. Its size is charged to `budget`.
pub(super) fn response(
    value: Value,
    kind: QueryKind,
    grid: Grid,
    warnings: &[String],
    budget: &Budget,
) -> Result<Vec<u8>, QueryError> {
    let mut out = Writer { text: r#"{"data":{"result":"#.to_owned(), charged: 0, budget };
    let result_type = match (value, kind) {
        (Value::Scalar(values), QueryKind::Instant) => {
            out.sample(grid.start, values.first().copied().unwrap_or(f64::NAN));
            "scalar"
        }
        (Value::Text(text), QueryKind::Instant) => {
            out.text += &format!("[{},{}]", seconds(grid.start), json!(text));
            "string"
        }
        (Value::Vector(rows), QueryKind::Instant) => {
            let present = rows.iter().filter_map(|row| Some((&row.labels, (*row.values.first()?)?)));
            out.series(present, "value", |out, value| out.sample(grid.start, value))?;
            "vector"
        }
        (Value::Points(all), QueryKind::Instant) => {
            let all = all.iter().map(|series| (&series.labels, &series.points));
            out.series(all, "values", |out, points| out.samples(points.iter().copied()))?;
            "matrix"
        }
        (value, QueryKind::Range) => {
            let rows = sorted_rows(value);
            let all = rows.iter().map(|row| (&row.labels, &row.values));
            out.series(all, "values", |out, values| out.samples(grid.times().zip(values.iter().copied())))?;
            "matrix"
        }
    };

    out.text += &format!(r#","resultType":"{result_type}"}},"status":"success""#);
    if !warnings.is_empty() {
        out.text += &format!(r#","warnings":{}"#, json!(warnings));
    }
    out.text += "}\n";
    Ok(out.text.into_bytes())
}

fn sorted_rows(value: Value) -> Vec<Row> {
    let mut rows = match value {
        Value::Vector(rows) => rows,
        Value::Scalar(values) => vec![Row { labels: Labels::new(), values: values.into_iter().map(Some).collect() }],
        Value::Points(_) | Value::Text(_) => Vec::new(),
    };
    rows.sort_by(|one, other| one.labels.cmp(&other.labels));
    rows
}

struct Writer<'a> {
    text: String,
    /// How much of `text` is charged to the budget.
    charged: usize,
    budget: &'a Budget,
}

impl Writer<'_> {
    /// Writes an array of series, with the samples of each in `field`.
    fn series<'s, T>(
        &mut self,
        all: impl Iterator<Item = (&'s Labels, T)>,
        field: &str,
        write: impl Fn(&mut Self, T),
    ) -> Result<(), QueryError> {
        self.text.push('[');
        for (labels, samples) in all {
            self.separate();
            self.text += &format!(r#"{{"metric":{},"{field}":"#, json!(labels));
            write(self, samples);
            self.text.push('}');

            // Twice the size, because the buffer doubles when it grows.
            self.budget.reserve(2 * (self.text.len() - self.charged))?;
            self.charged = self.text.len();
        }
        self.text.push(']');
        Ok(())
    }

    fn samples(&mut self, samples: impl Iterator<Item = (i64, Option<f64>)>) {
        self.text.push('[');
        for (at, value) in samples.filter_map(|(at, value)| Some((at, value?))) {
            self.separate();
            self.sample(at, value);
        }
        self.text.push(']');
    }

    fn sample(&mut self, at: i64, value: f64) {
        // Writing to a String cannot fail.
        let _ = match value {
            f64::INFINITY => write!(self.text, r#"[{},"+Inf"]"#, seconds(at)),
            f64::NEG_INFINITY => write!(self.text, r#"[{},"-Inf"]"#, seconds(at)),
            value => write!(self.text, r#"[{},"{value}"]"#, seconds(at)),
        };
    }

    fn separate(&mut self) {
        if !self.text.ends_with('[') {
            self.text.push(',');
        }
    }
}

fn seconds(milliseconds: i64) -> f64 {
    milliseconds as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use monitoring_promql::Series;

    use super::*;

    const GRID: Grid = Grid { start: 1000, step: 500, count: 3 };

    fn row(name: &str, values: &[Option<f64>]) -> Row {
        Row { labels: [("a".to_owned(), name.to_owned())].into(), values: values.to_vec() }
    }

    #[test]
    fn each_result_type_is_encoded_as_prometheus_does() {
        let check = |value: Value, kind: QueryKind, result_type: &str, result: api_json::Value| {
            let body = response(value, kind, GRID, &["w".to_owned()], &Budget::default()).unwrap();
            let data = json!({ "resultType": result_type, "result": result });
            let expect = json!({ "status": "success", "data": data, "warnings": ["w"] });
            assert_eq!(serde_json::from_slice::<api_json::Value>(&body).unwrap(), expect);
        };
        check(Value::Scalar(vec![0.1]), QueryKind::Instant, "scalar", json!([1, "0.1"]));
        check(Value::Text("\"".into()), QueryKind::Instant, "string", json!([1, "\""]));
        check(Value::Vector(Vec::new()), QueryKind::Instant, "vector", json!([]));
        let rows = vec![row("y", &[Some(f64::NAN)]), row("x", &[None, Some(1.0), Some(f64::NEG_INFINITY)])];
        let vector = json!([{ "metric": { "a": "y" }, "value": [1, "NaN"] }]);
        check(Value::Vector(rows.clone()), QueryKind::Instant, "vector", vector);
        let matrix = json!([
            { "metric": { "a": "x" }, "values": [[1.5, "1"], [2, "-Inf"]] },
            { "metric": { "a": "y" }, "values": [[1, "NaN"]] },
        ]);
        check(Value::Vector(rows), QueryKind::Range, "matrix", matrix);
        let points = vec![Series { labels: Labels::new(), points: vec![(7000, Some(f64::INFINITY))] }];
        check(Value::Points(points), QueryKind::Instant, "matrix", json!([{ "metric": {}, "values": [[7, "+Inf"]] }]));
    }

    #[test]
    fn the_response_counts_against_the_memory_limit() {
        let budget = Budget::default();
        budget.reserve(monitoring_promql::MEMORY_BYTES_MAX - 500).unwrap();
        let rows = vec![row("x", &[Some(1e300)])];
        assert_eq!(response(Value::Vector(rows), QueryKind::Range, GRID, &[], &budget), Err(QueryError::TooLarge));
    }
}
