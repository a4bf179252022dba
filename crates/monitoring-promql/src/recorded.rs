//! Expands recording rules: a recorded name such as `a:b:sum` is replaced with the expressions of its rules, which are
//! evaluated at query time. Spec: <https://prometheus.io/docs/prometheus/latest/configuration/recording_rules/>.
//!
//! A rule is cluster-wide or belongs to a namespace. A namespaced rule reads and produces only series of its namespace.
//! It cannot add to a name that a cluster-wide rule records, and cluster-wide rules never see its results.

use std::collections::{BTreeMap, BTreeSet};

use api::matcher::{Matcher, Matchers, Operator, Regexes};

use crate::ast::{ExpandedRule, Expr, Recorded, Selector, Subquery};
use crate::{Budget, Labels, NAME, QueryError, labels_bytes, parse};

/// The label that holds a series' namespace.
const NAMESPACE: &str = "namespace";

/// Maximum length of a chain of rules that refer to other rules.
const NESTING_MAX: usize = 8;

/// Maximum depth of the expanded expression, which bounds the stack of every recursive pass over it.
const DEPTH_MAX: usize = 256;

/// Maximum number of rule expansions in one query. Cluster-wide rules and the rules of each namespace are counted
/// separately.
const RULES_MAX: usize = 500;

/// Maximum total length of the expanded expressions, counted in the same way.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// Upper estimate of the memory of a parsed expression, for each byte of its text.
const PARSED_BYTES_PER_BYTE: usize = 128;

/// A rule's expression and the labels that it adds.
pub type Rule = (String, Labels);

/// A source of recording rules.
pub trait Rules {
    /// The cluster-wide rules that record `name`.
    fn cluster_wide(&self, name: &str) -> Vec<Rule>;

    /// The rules that record `name` in the namespaces that `is_selected` accepts, each with its namespace.
    ///
    /// # Errors
    /// If reading the rules exceeds the query's budget.
    fn namespaced(&self, name: &str, is_selected: &dyn Fn(&str) -> bool) -> Result<Vec<(String, Rule)>, QueryError>;
}

/// The metric name of a selector, if it can be a recorded name. By convention only those contain a colon.
pub(crate) fn name(selector: &Selector) -> Option<&str> {
    let name = selector.matchers.iter().find(|matcher| matcher.label == NAME && matcher.operator == Operator::Is);
    name.map(|matcher| matcher.value.as_str()).filter(|name| name.contains(':'))
}

/// Whether an expression selects any recorded name.
pub(crate) fn has_names(expr: &Expr) -> bool {
    match expr {
        Expr::Selector(selector) | Expr::Range(selector, _) => name(selector).is_some(),
        other => other.children().into_iter().any(has_names),
    }
}

/// The warning for a namespaced rule that was left out of a result.
pub(crate) fn skipped(name: &str, namespace: &str, error: &QueryError) -> String {
    format!("recording rule {name:?} in namespace {namespace:?} was skipped: {error}")
}

/// See [`crate::Query::expand_rules`].
pub(crate) fn expand(expr: &mut Expr, rules: &dyn Rules, budget: &Budget) -> Result<Vec<String>, QueryError> {
    let regexes = Regexes::default();
    let usage = BTreeMap::new();
    let warnings = BTreeSet::new();
    let mut expander = Expander { rules, budget, regexes, usage, warnings };
    expander.visit(expr, Position { depth: 0, nesting: 0, charged_to: None, in_cluster_rule: false })?;
    Ok(expander.warnings.into_iter().collect())
}

struct Expander<'a> {
    rules: &'a dyn Rules,
    budget: &'a Budget,
    regexes: Regexes,
    /// Rules and bytes expanded so far, by [`Position::charged_to`].
    usage: BTreeMap<Option<String>, (usize, usize)>,
    warnings: BTreeSet<String>,
}

/// The position of a node in the expanded expression.
#[derive(Clone, Copy)]
struct Position<'a> {
    depth: usize,
    /// The number of rules that enclose the node.
    nesting: usize,
    /// The namespace of the outermost enclosing rule, if that rule has one.
    charged_to: Option<&'a str>,
    in_cluster_rule: bool,
}

impl Expander<'_> {
    /// Replaces each selector of a recorded name in `expr` with the rules that record it.
    fn visit(&mut self, expr: &mut Expr, position: Position<'_>) -> Result<(), QueryError> {
        if position.depth > DEPTH_MAX {
            let why = format!("recording rules expand to an expression more than {DEPTH_MAX} levels deep");
            return Err(QueryError::Failed(why));
        }

        let position = Position { depth: position.depth + 1, ..position };
        let (selector, range) = match expr {
            Expr::Selector(selector) => (selector, None),
            Expr::Range(selector, range) => (selector, Some(*range)),
            other => return other.children_mut().into_iter().try_for_each(|part| self.visit(part, position)),
        };

        let rules = self.rules_of(selector, position)?;
        if rules.is_empty() {
            return Ok(());
        }

        let mut selector = std::mem::take(selector);
        let offset = if range.is_some() { std::mem::take(&mut selector.offset) } else { 0 };
        let recorded = Expr::Recorded(Box::new(Recorded { rules, selector }));
        *expr = match range {
            // As if the rule had been evaluated every minute.
            Some(range) => Expr::Subquery(Box::new(Subquery { expr: recorded, range, step: None, offset })),
            None => recorded,
        };
        Ok(())
    }

    /// Returns the expanded rules that record the selector's name. Cluster-wide rules hide namespaced ones. The result
    /// is empty if the name is not a recorded one.
    fn rules_of(&mut self, selector: &Selector, position: Position<'_>) -> Result<Vec<ExpandedRule>, QueryError> {
        let Some(name) = name(selector) else { return Ok(Vec::new()) };
        let cluster_wide = self.rules.cluster_wide(name);

        if !cluster_wide.is_empty() || position.in_cluster_rule {
            let position = Position { in_cluster_rule: true, ..position };
            return cluster_wide.into_iter().map(|rule| self.expand_rule(name, rule, None, position)).collect();
        }

        // A query for one namespace must not even parse the rules of another.
        let on_namespace: Vec<Matcher> =
            selector.matchers.iter().filter(|matcher| matcher.label == NAMESPACE).cloned().collect();
        let on_namespace = Matchers::within(&on_namespace, &mut self.regexes)?;

        let mut expanded = Vec::new();
        for (namespace, rule) in self.rules.namespaced(name, &|namespace| on_namespace.matches(|_| Some(namespace)))? {
            let held = self.budget.held();
            let inner = Position { charged_to: Some(&namespace), ..position };
            match self.expand_rule(name, rule, Some(&namespace), inner) {
                Ok(rule) => expanded.push(rule),
                // A broken rule of one namespace is skipped with a warning. A nested rule fails the rule that encloses
                // it.
                Err(error) if position.nesting > 0 || error.is_over_budget() => return Err(error),
                Err(error) => {
                    self.budget.release_to(held);
                    self.warnings.insert(skipped(name, &namespace, &error));
                }
            }
        }

        Ok(expanded)
    }

    /// Parses one rule within the limits, confines it to its namespace, and expands the recorded names in it.
    fn expand_rule(
        &mut self,
        name: &str,
        (text, mut labels): Rule,
        namespace: Option<&str>,
        position: Position<'_>,
    ) -> Result<ExpandedRule, QueryError> {
        let (count, bytes) = self.usage.entry(position.charged_to.map(str::to_owned)).or_default();
        *count += 1;
        if position.nesting >= NESTING_MAX || *count > RULES_MAX {
            let why = format!(
                "the query expands more than {RULES_MAX} rules, or more than {NESTING_MAX} levels of nested rules"
            );
            return Err(QueryError::Failed(format!("{name}: {why}")));
        }
        if *bytes + text.len() > TEXT_BYTES_MAX {
            return Err(QueryError::Failed(format!("{name}: rules expand to more than {TEXT_BYTES_MAX} bytes")));
        }
        *bytes += text.len();

        self.budget.reserve(text.len() * PARSED_BYTES_PER_BYTE + labels_bytes(&labels))?;
        let mut expr = parse::parse(&text)?;
        if let Some(namespace) = namespace {
            self.confine(&mut expr, namespace)?;
            labels.insert(NAMESPACE.to_owned(), namespace.to_owned());
        }

        self.visit(&mut expr, Position { nesting: position.nesting + 1, ..position })?;
        Ok(ExpandedRule { expr, labels, namespace: namespace.map(str::to_owned) })
    }

    /// Restricts every selector to one namespace. Also validates the selectors: later, an invalid one would fail the
    /// whole query instead of this rule.
    fn confine(&mut self, expr: &mut Expr, namespace: &str) -> Result<(), QueryError> {
        match expr {
            Expr::Selector(selector) | Expr::Range(selector, _) => {
                let label = NAMESPACE.to_owned();
                let value = namespace.to_owned();
                selector.matchers.push(Matcher { label, operator: Operator::Is, value });
                self.budget.poll()?;
                Matchers::within(&selector.matchers, &mut self.regexes)?;
                Ok(())
            }
            other => other.children_mut().into_iter().try_for_each(|part| self.confine(part, namespace)),
        }
    }
}
