//! Checks that the simulation detects each deliberate bug through the expected invariant.

use std::path::Path;

use sim::child;
use sim::flaw::Flaw;
use sim::plan::Scenario;

/// Runs within which a bug must be found.
const TRIES: u64 = 16;

/// The invariants that detect each bug.
const EXPECTED: [(Flaw, &[&str]); Flaw::ALL.len()] = [
    (Flaw::AcknowledgeBeforeSync, &["nothing_lost"]),
    (Flaw::StaleReads, &["linearizable"]),
    (Flaw::RetryUnderNewId, &["nothing_twice"]),
    (Flaw::AcknowledgeUnknown, &["nothing_lost"]),
    (Flaw::RejectUnknown, &["nothing_lost"]),
    (Flaw::WatchSkips, &["watchers_agree"]),
    (Flaw::WatchRepeats, &["watchers_agree"]),
    (Flaw::ShrinkVoters, &["voters_stay"]),
    (Flaw::ForgetPeers, &["quorum_reforms"]),
    (Flaw::ForgetVotes, &["one_leader_a_term"]),
];

/// Returns the first seed that finds the bug, and the violated invariant.
fn find(flaw: Flaw, expected: &[&str]) -> Option<(u64, String)> {
    (1..=TRIES).find_map(|seed| {
        let findings = child::run(Path::new(env!("CARGO_BIN_EXE_sim")), seed, Scenario::Flawed(flaw));
        let named = findings.violated.into_iter().find(|(name, _)| expected.contains(&&**name));
        named.map(|(name, _)| (seed, name))
    })
}

#[test]
fn finds_each_deliberate_bug() {
    for (flaw, expected) in EXPECTED {
        let found = find(flaw, expected);
        println!("{}: {found:?}", flaw.name());
        assert!(found.is_some(), "{}: {TRIES} runs found no violation", flaw.name());
    }
}
