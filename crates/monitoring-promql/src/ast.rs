//! The PromQL syntax tree. Times are in milliseconds.

use api::matcher::Matcher;

use crate::Labels;

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expr {
    Number(f64),
    Text(String),
    /// An instant vector selector.
    Selector(Selector),
    /// A range vector selector and its range.
    Range(Selector, i64),
    Subquery(Box<Subquery>),
    Negative(Box<Expr>),
    Binary(Box<Binary>),
    Aggregate(Box<Aggregate>),
    Call(String, Vec<Expr>),
    /// A recorded name, expanded to its rules.
    Recorded(Box<Recorded>),
}

/// A selector of a recorded name, and the rules that record it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Recorded {
    pub(crate) rules: Vec<ExpandedRule>,
    pub(crate) selector: Selector,
}

/// A parsed recording rule.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ExpandedRule {
    pub(crate) expr: Expr,
    /// Labels that the rule sets on its results.
    pub(crate) labels: Labels,
    /// The namespace that the rule is confined to; `None` for a cluster-wide rule.
    pub(crate) namespace: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Selector {
    /// The label matchers, including the metric name.
    pub(crate) matchers: Vec<Matcher>,
    /// The `offset` modifier.
    pub(crate) offset: i64,
}

/// A subquery, such as `rate(a[1m])[1h:5m]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Subquery {
    pub(crate) expr: Expr,
    pub(crate) range: i64,
    pub(crate) step: Option<i64>,
    pub(crate) offset: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Binary {
    pub(crate) operator: &'static str,
    pub(crate) left: Expr,
    pub(crate) right: Expr,
    /// The `bool` modifier: a comparison yields 0 or 1.
    pub(crate) is_bool: bool,
    pub(crate) matching: Option<Grouping>,
    pub(crate) card: Cardinality,
}

/// The labels to include (`on`, `by`) or to exclude (`ignoring`, `without`).
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Grouping {
    pub(crate) is_only: bool,
    pub(crate) labels: Vec<String>,
}

/// The cardinality of vector matching, with the labels to copy from the "one" side.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cardinality {
    OneToOne,
    /// `group_left`
    ManyToOne(Vec<String>),
    /// `group_right`
    OneToMany(Vec<String>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Aggregate {
    pub(crate) name: String,
    pub(crate) expr: Expr,
    pub(crate) parameter: Option<Expr>,
    pub(crate) grouping: Option<Grouping>,
}

impl Expr {
    /// Returns the direct subexpressions.
    pub(crate) fn children(&self) -> Vec<&Self> {
        match self {
            Self::Subquery(inner) => vec![&inner.expr],
            Self::Negative(inner) => vec![inner],
            Self::Binary(inner) => vec![&inner.left, &inner.right],
            Self::Aggregate(inner) => std::iter::once(&inner.expr).chain(&inner.parameter).collect(),
            Self::Call(_, arguments) => arguments.iter().collect(),
            Self::Recorded(inner) => inner.rules.iter().map(|rule| &rule.expr).collect(),
            Self::Number(_) | Self::Text(_) | Self::Selector(_) | Self::Range(..) => Vec::new(),
        }
    }

    /// Returns the direct subexpressions mutably.
    pub(crate) fn children_mut(&mut self) -> Vec<&mut Self> {
        match self {
            Self::Subquery(inner) => vec![&mut inner.expr],
            Self::Negative(inner) => vec![inner],
            Self::Binary(inner) => vec![&mut inner.left, &mut inner.right],
            Self::Aggregate(inner) => std::iter::once(&mut inner.expr).chain(&mut inner.parameter).collect(),
            Self::Call(_, arguments) => arguments.iter_mut().collect(),
            Self::Recorded(inner) => inner.rules.iter_mut().map(|rule| &mut rule.expr).collect(),
            Self::Number(_) | Self::Text(_) | Self::Selector(_) | Self::Range(..) => Vec::new(),
        }
    }
}
