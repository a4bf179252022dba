//! Figures, and what is made of them.

use std::collections::BTreeMap;

/// The label that has a figure's name.
pub const NAME: &str = "__name__";

/// Names and values.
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

/// A figure as it was taken.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Series {
    /// What it is.
    pub labels: Labels,
    /// Milliseconds of Unix time, rising, and its values; `None` where it was there no more.
    pub points: Vec<(i64, Option<f64>)>,
}

/// The times for which something is worked out: milliseconds of Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grid {
    /// The first.
    pub start: i64,
    /// From one to the next.
    pub step: i64,
    /// How many.
    pub count: usize,
}

impl Grid {
    /// Each of them.
    pub fn times(self) -> impl Iterator<Item = i64> {
        (0..self.count).map(move |index| self.start + self.step * index as i64)
    }

    /// The same, so long before.
    pub(crate) fn before(self, offset: i64) -> Self {
        Self { start: self.start.saturating_sub(offset), ..self }
    }

    /// The last.
    #[must_use]
    pub fn end(self) -> i64 {
        self.start + self.step * self.count.saturating_sub(1) as i64
    }
}

/// A series of an answer: a value for each step, where there is one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// What it is.
    pub labels: Labels,
    /// Its values.
    pub values: Vec<Option<f64>>,
}

impl Row {
    /// The same with other values, which are no longer what its name says.
    pub(crate) fn unnamed(mut self, value: impl Fn(f64) -> f64) -> Self {
        self.labels.remove(NAME);
        self.values.iter_mut().flatten().for_each(|one| *one = value(*one));
        self
    }
}

/// An answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A number for each step.
    Scalar(Vec<f64>),
    /// Series.
    Vector(Vec<Row>),
    /// Figures as they were taken.
    Points(Vec<Series>),
    /// Text.
    Text(String),
}

impl Value {
    /// Estimates its memory.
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
