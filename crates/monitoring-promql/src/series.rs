//! Input series and result values.

use std::collections::BTreeMap;

/// The label that holds the metric name.
pub const NAME: &str = "__name__";

/// A label set.
pub type Labels = BTreeMap<String, String>;

/// Memory of one value of a [`Row`].
pub(crate) const VALUE_BYTES: usize = size_of::<Option<f64>>();

/// Memory of one point of a [`Series`].
pub const POINT_BYTES: usize = size_of::<(i64, Option<f64>)>();

/// Estimates the memory of a label set, including its map nodes and the allocator's overhead.
#[must_use]
pub fn labels_bytes(labels: &Labels) -> usize {
    const FIRST_NODE_BYTES: usize = 640;
    const ENTRY_BYTES: usize = 96;
    FIRST_NODE_BYTES + labels.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value.len()).sum::<usize>()
}

/// Estimates the memory of rows.
pub(crate) fn rows_bytes(rows: &[Row]) -> usize {
    rows.iter().map(|row| labels_bytes(&row.labels) + row.values.len() * VALUE_BYTES).sum()
}

/// A series of raw samples.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Series {
    /// The series' labels.
    pub labels: Labels,
    /// The samples, with ascending times in Unix milliseconds. `None` is a staleness marker.
    pub points: Vec<(i64, Option<f64>)>,
}

/// The evaluation steps, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grid {
    /// The first step.
    pub start: i64,
    /// The interval between steps.
    pub step: i64,
    /// The number of steps.
    pub count: usize,
}

impl Grid {
    /// Returns the time of each step.
    pub fn times(self) -> impl Iterator<Item = i64> {
        (0..self.count).map(move |index| self.start + self.step * index as i64)
    }

    /// Returns the grid shifted back by `offset`.
    pub(crate) fn before(self, offset: i64) -> Self {
        Self { start: self.start.saturating_sub(offset), ..self }
    }

    /// Returns the time of the last step.
    #[must_use]
    pub fn end(self) -> i64 {
        self.start + self.step * self.count.saturating_sub(1) as i64
    }
}

/// A result series, with an optional value per step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// The series' labels.
    pub labels: Labels,
    /// The value at each step.
    pub values: Vec<Option<f64>>,
}

impl Row {
    /// Maps the values and drops the metric name, which no longer describes them.
    pub(crate) fn unnamed(mut self, value: impl Fn(f64) -> f64) -> Self {
        self.labels.remove(NAME);
        self.values.iter_mut().flatten().for_each(|one| *one = value(*one));
        self
    }
}

/// The result of an expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A scalar at each step.
    Scalar(Vec<f64>),
    /// An instant vector at each step.
    Vector(Vec<Row>),
    /// A range vector of raw samples.
    Points(Vec<Series>),
    /// A string.
    Text(String),
}

impl Value {
    /// Estimates the value's memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Scalar(values) => size_of_val(values.as_slice()),
            Self::Vector(rows) => rows_bytes(rows),
            Self::Points(all) => all.iter().map(|one| labels_bytes(&one.labels) + one.points.len() * POINT_BYTES).sum(),
            Self::Text(text) => text.len(),
        }
    }
}
