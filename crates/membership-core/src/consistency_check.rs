//! The consistency check, which verifies that all voters hold the same state.
//!
//! The leader periodically starts a round. Each voter writes the hash of the records as of that round's revision, and
//! any reader can compare the hashes. The same entries produce the same state, so a difference means faulty disk or
//! memory, or a bug.
//!
//! Claims, counters and flags are not covered, because they have no history.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use store::{Op, Revision, View};

use crate::id::NodeId;
use crate::keys;
use crate::member::{decode, put};

/// One voter's result in a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct VoterHash {
    /// The round's revision.
    revision: Revision,
    /// The hash of the records.
    hash: String,
}

/// The result of the latest round in which more than one voter reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The revision that was compared.
    pub revision: Revision,
    /// The voters with the most common hash.
    pub same: Vec<NodeId>,
    /// The voters with a different hash.
    pub others: Vec<NodeId>,
}

/// Returns the operation that starts a round. `number` must differ from the previous round's.
pub fn begin(number: u64) -> Op {
    put(keys::CONSISTENCY_CHECK.into(), &number)
}

/// Returns the revision whose hash this voter has not written yet.
pub fn due(view: &View, voter: NodeId) -> Option<Revision> {
    let round = view.get(keys::CONSISTENCY_CHECK)?.modified;
    voter_hash(view, voter).is_none_or(|reported| reported.revision < round).then_some(round)
}

fn voter_hash(view: &View, voter: NodeId) -> Option<VoterHash> {
    decode(view.get(&keys::state_hash(voter))?)
}

/// Returns the operation that records a voter's hash.
pub fn record_hash(voter: NodeId, revision: Revision, hash: String) -> Op {
    put(keys::state_hash(voter), &VoterHash { revision, hash })
}

/// Passes all compared data to a hash function, in order.
pub fn hash_state(view: &View, mut hash: impl FnMut(&[u8])) {
    // Each field has its length in front, so that bytes that move between fields change the hash.
    let mut add_field = |bytes: &[u8]| {
        hash(&(bytes.len() as u64).to_le_bytes());
        hash(bytes);
    };

    for record in view.range("", None) {
        add_field(record.key.as_bytes());
        add_field(&record.body.head);
        add_field(&record.body.tail);
        add_field(&[record.created.0.to_le_bytes(), record.modified.0.to_le_bytes()].concat());
        for (name, value) in [&record.labels, &record.fields, &record.indexes].into_iter().flatten() {
            add_field(name.as_bytes());
            add_field(value.as_bytes());
        }
    }
}

/// Compares the voters' hashes in the latest round in which at least two reported.
pub fn compare(view: &View, voters: &BTreeSet<NodeId>) -> Option<Comparison> {
    let mut rounds: BTreeMap<Revision, BTreeMap<String, Vec<NodeId>>> = BTreeMap::new();
    for voter in voters {
        if let Some(VoterHash { revision, hash }) = voter_hash(view, *voter) {
            rounds.entry(revision).or_default().entry(hash).or_default().push(*voter);
        }
    }

    let (revision, by_hash) =
        rounds.into_iter().rfind(|(_, by_hash)| by_hash.values().map(Vec::len).sum::<usize>() > 1)?;

    // The largest group comes first. A tie goes to the lowest ID, so that every reader names the same voters.
    let mut groups: Vec<Vec<NodeId>> = by_hash.into_values().collect();
    groups.sort_by_key(|group| (Reverse(group.len()), group[0]));

    let same = groups.remove(0);
    Some(Comparison { revision, same, others: groups.concat() })
}

#[cfg(test)]
mod tests {
    use store::{Command, Entry, RequestId, State};

    use super::*;

    fn apply(state: &mut State, op: Op) {
        let index = state.applied().index + 1;
        state.apply(
            Entry { index, term: 1 },
            &Command { request: RequestId(index.into()), guards: vec![], ops: vec![op] },
        );
    }

    /// Runs rounds with the given hashes of voters 1 to 3 (0 means none), and checks which voters differ.
    fn check(rounds: &[[u64; 3]], expect: Option<&[u64]>) {
        let mut state = State::default();
        for (number, hashes) in (1..).zip(rounds) {
            apply(&mut state, begin(number));
            for (voter, hash) in (1..).map(NodeId).zip(hashes).filter(|(_, hash)| **hash > 0) {
                let revision = due(&state.view(), voter).unwrap();
                apply(&mut state, record_hash(voter, revision, hash.to_string()));
                assert_eq!(due(&state.view(), voter), None);
            }
        }

        let voters = (1..=3).map(NodeId).collect();
        let found = compare(&state.view(), &voters).map(|found| found.others);
        let expect = expect.map(|ids| ids.iter().copied().map(NodeId).collect::<Vec<_>>());
        assert_eq!(found, expect, "{rounds:?}");
    }

    #[test]
    fn names_differing_voters() {
        check(&[], None);
        check(&[[7, 0, 0]], None);
        check(&[[7, 7, 7]], Some(&[]));
        check(&[[7, 8, 7]], Some(&[2]));
        check(&[[8, 7, 7]], Some(&[1]));
        check(&[[7, 8, 0]], Some(&[2]));
        // The latest round counts once it has enough results.
        check(&[[7, 8, 7], [9, 9, 9]], Some(&[]));
        check(&[[7, 8, 7], [9, 0, 9]], Some(&[]));
        check(&[[7, 7, 7], [9, 0, 0]], Some(&[]));
    }

    #[test]
    fn hash_input_differs_only_for_different_records() {
        let bytes = |ops: &[Op]| {
            let mut state = State::default();
            let mut all = Vec::new();
            ops.iter().for_each(|op| apply(&mut state, op.clone()));
            hash_state(&state.view(), |bytes| all.extend_from_slice(bytes));
            all
        };

        assert_eq!(bytes(&[begin(1)]), bytes(&[begin(1)]));
        assert_ne!(bytes(&[begin(1)]), bytes(&[begin(2)]));
        assert_ne!(bytes(&[begin(1)]), bytes(&[begin(2), begin(1)]), "the revision differs");
    }
}
