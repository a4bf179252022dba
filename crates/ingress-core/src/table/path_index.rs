//! Narrows the rules of a host to those that can match a path, so that a request's cost does not grow with their number.

use std::ops::Deref;

use super::matcher::PathTest;

/// Up to this many rules are faster to test one by one.
const UNINDEXED_MAX: usize = 8;

/// Rules in order of precedence.
#[derive(Debug)]
pub(super) struct PathIndex<T> {
    rules: Vec<T>,
    /// Sorted by prefix. Empty if there are few rules.
    groups: Vec<Group>,
}

/// The rules that match only paths with one prefix.
#[derive(Debug)]
struct Group {
    /// In lower case, because some rules ignore case.
    prefix: Vec<u8>,
    positions: Vec<usize>,
    /// The group with the longest prefix of this prefix.
    parent: Option<usize>,
}

impl<T> Default for PathIndex<T> {
    fn default() -> Self {
        Self { rules: Vec::new(), groups: Vec::new() }
    }
}

impl<T> Deref for PathIndex<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.rules
    }
}

impl<T> PathIndex<T> {
    pub(super) fn new(rules: Vec<T>, test: fn(&T) -> &PathTest) -> Self {
        if rules.len() <= UNINDEXED_MAX {
            return Self { rules, groups: Vec::new() };
        }

        let prefixes = rules.iter().map(|rule| required_prefix(test(rule)).to_ascii_lowercase());
        Self { groups: group(prefixes.zip(0..).collect()), rules }
    }

    /// Iterates in order over all rules that match the path in any case, and possibly over others.
    pub(super) fn candidates<'a>(&'a self, path: &[u8]) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let unindexed = if self.groups.is_empty() { &self.rules[..] } else { &[] };
        unindexed.iter().chain(positions(&self.groups, path).into_iter().map(|position| &self.rules[position]))
    }
}

fn required_prefix(test: &PathTest) -> &[u8] {
    match test {
        // A dot stands for any byte.
        PathTest::LooseStart(start) => start.split(|byte| *byte == b'.').next().unwrap_or_default(),
        other => other.literal(),
    }
}

/// Groups the positions of rules by their prefixes.
fn group(mut rules: Vec<(Vec<u8>, usize)>) -> Vec<Group> {
    rules.sort();

    let mut groups: Vec<Group> = Vec::new();
    for (prefix, position) in rules {
        match groups.last_mut() {
            Some(last) if last.prefix == prefix => last.positions.push(position),
            _ => {
                let parent = prefixes_of(&groups, &prefix).next();
                groups.push(Group { prefix, positions: vec![position], parent });
            }
        }
    }
    groups
}

/// Returns the sorted positions of the rules with whose prefix the path starts.
fn positions(groups: &[Group], path: &[u8]) -> Vec<usize> {
    let mut positions = Vec::new();
    if groups.is_empty() {
        return positions;
    }

    let path = path.to_ascii_lowercase();
    let preceding = &groups[..groups.partition_point(|group| group.prefix <= path)];
    for index in prefixes_of(preceding, &path) {
        positions.extend(&groups[index].positions);
    }

    positions.sort_unstable();
    positions
}

/// Iterates over the groups with whose prefix `text` starts, longest first. `preceding` are all groups that do not sort
/// after `text`. Whatever sorts between a prefix and `text` has that prefix too, so the last group leads to all of them.
fn prefixes_of(preceding: &[Group], text: &[u8]) -> impl Iterator<Item = usize> {
    let ancestors = std::iter::successors(preceding.len().checked_sub(1), |index| preceding[*index].parent);
    ancestors.skip_while(|index| !text.starts_with(&preceding[*index].prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::regex::Steps;

    /// Returns every text of up to four bytes from a small alphabet.
    fn texts() -> Vec<Vec<u8>> {
        let text =
            |length: usize, number: usize| (0..length).map(|digit| b"/aA."[(number >> (2 * digit)) & 3]).collect();
        (0..=4).flat_map(|length| (0..1 << (2 * length)).map(move |number| text(length, number))).collect()
    }

    #[test]
    fn finds_the_same_rules_in_the_same_order_as_a_scan() {
        let kinds = [PathTest::Exact, PathTest::Segments, PathTest::Start, PathTest::LooseStart];
        for step in [1, 3, 7, 23, 100] {
            let tests =
                texts().into_iter().rev().step_by(step).zip(kinds.iter().cycle()).map(|(text, kind)| kind(text));
            let index = PathIndex::new(tests.chain([PathTest::Any]).enumerate().collect(), |(_, test)| test);

            for path in texts() {
                let matching = |(position, test): &(usize, PathTest)| {
                    test.matches(&path, &mut Steps::default()).unwrap().then_some(*position)
                };
                assert!(index.candidates(&path).filter_map(matching).eq(index.iter().filter_map(matching)), "{path:?}");
            }
        }
    }

    #[test]
    fn skips_the_rules_of_other_paths() {
        let tests = (0..5000).map(|number| PathTest::Segments(format!("/{number:04}").into()));
        let index = PathIndex::new(tests.collect(), |test| test);
        assert_eq!(index.candidates(b"/1234/a").count(), 1);
    }
}
