//! Tracks which fields of a variable the rules read, so that only those need converting to CEL values.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::ast::{Expr, Kind};
use crate::{Rule, names};

/// The parts of a value that rules read: all of it, or some fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FieldUsage {
    whole: bool,
    fields: BTreeMap<String, FieldUsage>,
}

impl FieldUsage {
    /// Collects the fields that `rules` read from the named variables.
    #[must_use]
    pub fn of<'a>(rules: impl IntoIterator<Item = &'a Rule>, variables: &[&str]) -> Self {
        let mut usage = Self::default();
        rules.into_iter().flat_map(|rule| &rule.tree).for_each(|tree| usage.record(tree, variables));
        usage
    }

    /// Returns the usage below a field, or `None` if the field is not read.
    #[must_use]
    pub fn below(&self, field: &str) -> Option<&Self> {
        if self.whole { Some(self) } else { self.fields.get(&*key(field)) }
    }

    /// Marks each chain of selections that starts at one of `variables`, such as `self.a.b`, as read in whole.
    fn record(&mut self, tree: &Expr, variables: &[&str]) {
        let mut base = tree;
        let mut path = Vec::new();
        while let Kind::Select { operand, field, .. } = &*base.kind {
            path.push(key(field).into_owned());
            base = operand;
        }

        match &*base.kind {
            Kind::Ident(name) if variables.contains(&&**name) => {
                let selected = path.into_iter().rev().fold(self, |usage, field| usage.fields.entry(field).or_default());
                selected.whole = true;
            }
            other => other.for_each_child(&mut |child| self.record(child, variables)),
        }
    }
}

/// `namespace` and `__namespace__` name the same field.
fn key(field: &str) -> Cow<'_, str> {
    if names::is_reserved(field) { names::escaped(field).into() } else { field.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_only_referenced_fields() {
        let usage = |rules: &[&str]| {
            let rules: Vec<Rule> = rules.iter().map(|text| Rule::read(text).unwrap()).collect();
            FieldUsage::of(&rules, &["self", "oldSelf"])
        };

        let some = usage(&["self.a.b > 1 || has(self.c)", "oldSelf.d.all(one, one.e == self.f['g'])"]);
        for (field, expect) in [("a", true), ("b", false), ("c", true), ("d", true), ("e", false), ("f", true)] {
            assert_eq!(some.below(field).is_some(), expect, "{field}");
        }

        let a = some.below("a").unwrap();
        assert!(a.below("b").is_some() && a.below("c").is_none());
        assert!(some.below("f").unwrap().below("any").is_some());
        assert!(usage(&["self.?namespace.hasValue()"]).below("__namespace__").is_some());

        for whole in ["self == oldSelf", "self['a'] == 1", "size(self) > 1", "{'a': self}.a.b"] {
            assert!(usage(&[whole]).below("any").is_some(), "{whole}");
        }
    }
}
