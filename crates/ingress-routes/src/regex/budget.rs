//! Limits on the memory of regular expressions: per object (`limit`), and per namespace and in total (`over_budget`).
//!
//! A rule whose expression is not compiled is never dropped, because it may protect its paths. It returns 503 for every path that
//! the expression could have matched (`block`).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::{COMPILED_BYTES, Regex, literal_prefix, whole};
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

/// Blocks the rules of one object whose expressions are invalid. Blocks every rule with an expression if together they exceed
/// [`OBJECT_BYTES`].
pub(crate) fn limit(mut rules: Vec<&mut Rule>) -> Usage {
    let (mut usage, mut charged) = (Usage::default(), 0);
    let mut valid: HashMap<(String, bool), bool> = HashMap::new();
    for index in 0..rules.len() {
        let mut is_valid = true;
        for expression in expressions(rules[index]) {
            is_valid &= *valid.entry(expression).or_insert_with_key(|(text, ignore_case)| {
                let compiled = Regex::new(text, *ignore_case);
                let bytes = compiled.as_ref().map(Regex::bytes);
                // A failure may have cost as much work as the largest success.
                charged += bytes.unwrap_or(COMPILED_BYTES);
                usage.bytes += bytes.unwrap_or(0);
                if let (Err(why), None) = (&compiled, &usage.error) {
                    let quoted: String = text.chars().take(QUOTED).collect();
                    usage.error = Some(format!("the regular expression {quoted:?} is rejected: {why}"));
                }
                compiled.is_ok()
            });
            if charged > OBJECT_BYTES {
                block_all(rules);
                let error = format!("the regular expressions of one object are limited to {} MiB", OBJECT_BYTES >> 20);
                return Usage { bytes: 0, error: Some(error) };
            }
        }
        if !is_valid {
            block(rules[index]);
        }
    }
    usage
}

/// The expressions of a rule as they are compiled, each with whether it ignores case.
fn expressions(rule: &Rule) -> Vec<(String, bool)> {
    let mut all = Vec::new();
    for one in &rule.matches {
        if let PathMatch::Regex(text, ignore_case) = &one.path {
            all.push((text.clone(), *ignore_case));
        }
        let values = one.headers.iter().chain(&one.query).filter(|value| value.regex);
        all.extend(values.map(|value| (whole(&value.value), false)));
    }
    all
}

/// Blocks the rules that need a compiled expression.
pub(crate) fn block_all<'a>(rules: impl IntoIterator<Item = &'a mut Rule>) {
    let is_compiled = |rule: &&mut Rule| expressions(rule).iter().any(|(text, _)| !literal_prefix(text).1);
    rules.into_iter().filter(is_compiled).for_each(block);
}

/// Makes a rule return 503, and widens its expressions to ones that take no memory of their own.
pub(crate) fn block(rule: &mut Rule) {
    rule.block();
    for one in &mut rule.matches {
        if let PathMatch::Regex(text, _) = &mut one.path {
            *text = ::regex::escape(&literal_prefix(text).0);
        }
        let values = one.headers.iter_mut().chain(&mut one.query).filter(|value| value.regex);
        values.for_each(|value| value.value = ANY_VALUE.to_owned());
    }
}

/// The objects whose expressions do not fit. `objects` are `(id, namespace, bytes)`, oldest first.
///
/// If the namespaces together want more than [`TOTAL_BYTES`], the largest are cut to an equal share. A namespace that stays within
/// an equal share is never affected by the others.
pub(crate) fn over_budget<T: Ord + Copy>(objects: &[(T, &str, usize)]) -> BTreeSet<T> {
    let mut requested: BTreeMap<&str, usize> = BTreeMap::new();
    objects.iter().for_each(|(_, namespace, bytes)| *requested.entry(namespace).or_default() += bytes);
    let mut sizes: Vec<usize> = requested.values().map(|bytes| NAMESPACE_BYTES.min(*bytes)).collect();
    sizes.sort_unstable();
    let (mut share, mut left) = (NAMESPACE_BYTES, TOTAL_BYTES);
    for (index, size) in sizes.iter().enumerate() {
        let equal = left / (sizes.len() - index);
        if *size > equal {
            share = equal;
            break;
        }
        left -= size;
    }
    let (mut used, mut over) = (BTreeMap::<&str, usize>::new(), BTreeSet::new());
    for (id, namespace, bytes) in objects {
        let used = used.entry(namespace).or_default();
        match *used + bytes <= share {
            true => *used += bytes,
            false => _ = over.insert(*id),
        }
    }
    over
}

/// Compiled expressions, shared by all rules of a table and reused by the next table.
#[derive(Debug, Default)]
pub struct RegexCache {
    current: HashMap<(String, bool), Option<Arc<Regex>>>,
    previous: HashMap<(String, bool), Option<Arc<Regex>>>,
    bytes: usize,
}

impl RegexCache {
    /// Starts a table. Expressions that it does not use are dropped by [`Self::finish`].
    pub(crate) fn start(&mut self) {
        (self.previous, self.bytes) = (std::mem::take(&mut self.current), 0);
    }

    pub(crate) fn finish(&mut self) {
        self.previous = HashMap::new();
    }

    /// `None` if the expression is invalid or there is no memory left for it.
    pub(crate) fn get(&mut self, text: &str, ignore_case: bool) -> Option<Arc<Regex>> {
        let key = (text.to_owned(), ignore_case);
        if let Some(known) = self.current.get(&key) {
            return known.clone();
        }
        // Voters keep the total within the limit, but those of the previous release do not. Blocked rules must always compile.
        if self.bytes > TOTAL_BYTES + COMPILED_BYTES && !literal_prefix(text).1 && text != whole(ANY_VALUE) {
            return None;
        }
        let compiled = self.previous.remove(&key).unwrap_or_else(|| Regex::new(text, ignore_case).ok().map(Arc::new));
        self.bytes += compiled.as_ref().map_or(0, |regex| regex.bytes());
        self.current.insert(key, compiled.clone());
        compiled
    }

    /// The memory of the last table's expressions, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
