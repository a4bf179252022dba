//! Limits on the memory of regular expressions: per object (`limit`), and per namespace and in total (`over_budget`).
//!
//! A rule whose expression is not compiled is never dropped, because it may protect its paths. It returns 503 for every path that
//! the expression could have matched (`block`).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::{COMPILED_BYTES, Regex, is_plain, literal_prefix, nginx_location, whole};
use crate::source::{PathMatch, Rule};

/// Memory for the expressions of one Ingress or route, in bytes.
pub const OBJECT_BYTES: usize = 2 << 20;

/// Memory for the expressions of one namespace, in bytes.
pub const NAMESPACE_BYTES: usize = 4 << 20;

/// Memory for all expressions in a data plane, in bytes.
pub const TOTAL_BYTES: usize = 32 << 20;

/// Stands in for a header or parameter expression that is not compiled.
const ANY_VALUE: &str = ".*";

/// Maximum number of characters of an expression that a message quotes.
const QUOTED: usize = 80;

/// The result of [`limit`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Memory of the expressions that remain.
    pub(crate) bytes: usize,
    /// Why some rules were blocked.
    pub(crate) error: Option<String>,
}

/// An expression as it is compiled.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Expression {
    text: String,
    ignore_case: bool,
}

/// Compiles each distinct expression of one object, and adds up the cost.
#[derive(Default)]
struct Meter {
    usage: Usage,
    /// The bytes that count towards [`OBJECT_BYTES`].
    charged: usize,
    is_valid: HashMap<Expression, bool>,
}

impl Meter {
    /// Returns whether the expression is valid.
    fn charge(&mut self, expression: Expression) -> bool {
        if let Some(is_valid) = self.is_valid.get(&expression) {
            return *is_valid;
        }

        let compiled = Regex::new(&expression.text, expression.ignore_case);
        match &compiled {
            Ok(regex) => {
                self.charged += regex.bytes();
                self.usage.bytes += regex.bytes();
            }
            Err(why) => {
                // A failure may have cost as much work as the largest success.
                self.charged += COMPILED_BYTES;
                let quoted: String = expression.text.chars().take(QUOTED).collect();
                self.usage.error.get_or_insert_with(|| format!("the regular expression {quoted:?} is rejected: {why}"));
            }
        }

        self.is_valid.insert(expression, compiled.is_ok());
        compiled.is_ok()
    }
}

/// Blocks the rules of one object whose expressions are invalid. Blocks every rule with an expression if together they exceed
/// [`OBJECT_BYTES`].
pub(crate) fn limit(mut rules: Vec<&mut Rule>) -> Usage {
    let mut meter = Meter::default();
    for index in 0..rules.len() {
        let mut is_valid = true;
        for expression in expressions(rules[index]) {
            is_valid &= meter.charge(expression);
            if meter.charged > OBJECT_BYTES {
                block_all(rules);
                let error = format!("the regular expressions of one object are limited to {} MiB", OBJECT_BYTES >> 20);
                return Usage { bytes: 0, error: Some(error) };
            }
        }

        if !is_valid {
            block(rules[index]);
        }
    }

    meter.usage.bytes += reserve_for_nginx(rules, OBJECT_BYTES - meter.charged);
    meter.usage
}

/// Reserves memory for the paths that become expressions if another Ingress of their host has `use-regex`. Marks those
/// that are invalid or do not fit. Returns the reserved bytes.
fn reserve_for_nginx(rules: Vec<&mut Rule>, mut available: usize) -> usize {
    let mut reserved = 0;
    for rule in rules.into_iter().filter(|rule| !is_plain(&rule.path)) {
        let expression = Expression { text: nginx_location(&rule.path), ignore_case: true };
        let is_charged = expressions(rule).contains(&expression);
        let Some(declared) = &mut rule.declared else { continue };
        if declared.uncompiled || (is_charged && declared.regex) {
            continue;
        }

        let compiled = if available > 0 { Regex::new(&expression.text, true).ok() } else { None };
        // A prefix becomes two expressions: with a trailing slash, and without.
        match compiled.map(|regex| 2 * regex.bytes()) {
            Some(bytes) if bytes <= available => {
                reserved += bytes;
                available -= bytes;
            }
            _ => {
                declared.uncompiled = true;
                available = available.saturating_sub(COMPILED_BYTES);
            }
        }
    }
    reserved
}

/// Returns the regular expressions in a rule's conditions on the path, the headers and the query.
fn expressions(rule: &Rule) -> Vec<Expression> {
    let mut expressions = Vec::new();
    for conditions in &rule.matches {
        if let PathMatch::Regex(text, ignore_case) = &conditions.path {
            expressions.push(Expression { text: text.clone(), ignore_case: *ignore_case });
        }
        let values = conditions.headers.iter().chain(&conditions.query).filter(|value| value.regex);
        expressions.extend(values.map(|value| Expression { text: whole(&value.value), ignore_case: false }));
    }
    expressions
}

/// Blocks the rules that need a compiled expression.
pub(crate) fn block_all<'a>(rules: impl IntoIterator<Item = &'a mut Rule>) {
    for rule in rules {
        mark_uncompiled(rule);
        if expressions(rule).iter().any(|expression| !literal_prefix(&expression.text).is_whole) {
            block(rule);
        }
    }
}

fn mark_uncompiled(rule: &mut Rule) {
    if let Some(declared) = &mut rule.declared {
        declared.uncompiled = true;
    }
}

/// Makes a rule return 503, and widens its expressions to ones that take no memory of their own.
pub(crate) fn block(rule: &mut Rule) {
    rule.block();
    mark_uncompiled(rule);

    for conditions in &mut rule.matches {
        if let PathMatch::Regex(text, _) = &mut conditions.path {
            *text = ::regex::escape(&literal_prefix(text).text);
        }
        let values = conditions.headers.iter_mut().chain(&mut conditions.query).filter(|value| value.regex);
        values.for_each(|value| value.value = ANY_VALUE.to_owned());
    }
}

/// The objects whose expressions do not fit. `objects` are `(id, namespace, bytes)`, oldest first.
///
/// If the namespaces together want more than [`TOTAL_BYTES`], the largest are cut to an equal share. A namespace that stays within
/// an equal share is never affected by the others.
pub(crate) fn over_budget<T: Ord + Copy>(objects: &[(T, &str, usize)]) -> BTreeSet<T> {
    let mut requested: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, namespace, bytes) in objects {
        *requested.entry(namespace).or_default() += bytes;
    }
    let share = namespace_share(requested.into_values());

    let mut used: BTreeMap<&str, usize> = BTreeMap::new();
    let mut over = BTreeSet::new();
    for (id, namespace, bytes) in objects {
        let used = used.entry(namespace).or_default();
        if *used + bytes <= share {
            *used += bytes;
        } else {
            over.insert(*id);
        }
    }
    over
}

/// Returns the most bytes that a namespace gets, given how many each requests (max-min fairness).
fn namespace_share(requested: impl Iterator<Item = usize>) -> usize {
    let mut sizes: Vec<usize> = requested.map(|bytes| bytes.min(NAMESPACE_BYTES)).collect();
    sizes.sort_unstable();

    let mut remaining = TOTAL_BYTES;
    for (index, size) in sizes.iter().enumerate() {
        let equal_share = remaining / (sizes.len() - index);
        if *size > equal_share {
            return equal_share;
        }
        remaining -= size;
    }
    NAMESPACE_BYTES
}

/// Memory for the expressions of the table in use and of the next one, in bytes.
pub(crate) const CACHE_BYTES: usize = 2 * TOTAL_BYTES;

/// Compiled expressions, shared by all rules.
#[derive(Debug, Default)]
pub(crate) struct RegexCache {
    compiled: HashMap<Expression, Arc<Regex>>,
    bytes: usize,
}

impl RegexCache {
    /// `None` if the expression is invalid or there is no memory left for it.
    pub(crate) fn get(&mut self, text: &str, ignore_case: bool) -> Option<Arc<Regex>> {
        let key = Expression { text: text.to_owned(), ignore_case };
        if let Some(cached) = self.compiled.get(&key) {
            return Some(cached.clone());
        }

        if self.bytes > CACHE_BYTES {
            self.release_unused();
        }
        // Voters keep the total within the limit, but those of the first release do not. Blocked rules must always compile.
        if self.bytes > CACHE_BYTES && !literal_prefix(text).is_whole && text != whole(ANY_VALUE) {
            return None;
        }

        let regex = Arc::new(Regex::new(text, ignore_case).ok()?);
        self.bytes += regex.bytes();
        self.compiled.insert(key, regex.clone());
        Some(regex)
    }

    /// Drops the expressions that no rule refers to.
    pub(crate) fn release_unused(&mut self) {
        for (_, unused) in self.compiled.extract_if(|_, regex| Arc::strong_count(regex) == 1) {
            self.bytes -= unused.bytes();
        }
    }
}
