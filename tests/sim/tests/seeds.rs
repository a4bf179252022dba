//! Checks that machines with one configuration form at most one cluster, and eventually one.

use sim::reconcilers::seeds::{Flaw, Violation, run};

/// Number of simulations. Each takes less than a millisecond.
const WORLDS: u64 = 10_000;

#[test]
fn machines_form_exactly_one_cluster() {
    let check = |seed| run(seed, None).unwrap_or_else(|violation| panic!("SIM_SEED={seed}: {violation:?}"));
    let outcomes: Vec<_> = sim::seeds(WORLDS).into_iter().map(check).collect();

    let runs = outcomes.len();
    let rejoined = outcomes.iter().filter(|outcome| outcome.has_reinstalled_first && !outcome.was_in_doubt).count();
    let in_doubt = outcomes.iter().filter(|outcome| outcome.was_in_doubt).count();
    println!("{runs} runs: the first seed rejoined in {rejoined}, and {in_doubt} ended in doubt");
    assert!(runs == 1 || (rejoined > 0 && in_doubt > 0), "the faults are too mild to be meaningful");
}

#[test]
fn each_broken_rule_splits_the_cluster() {
    for flaw in [Flaw::Majority, Flaw::AnyPledge, Flaw::VolatilePledge] {
        let found = (1..=WORLDS).find(|&seed| run(seed, Some(flaw)).err() == Some(Violation::SplitBrain));
        println!("{flaw:?}: two clusters with seed {found:?}");
        assert!(found.is_some(), "{flaw:?} went unnoticed");
    }
}
