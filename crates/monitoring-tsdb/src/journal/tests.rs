//! Journal tests: continuing and ending series, and crash recovery.

use api::matcher::{Matcher, Operator};
use proptest::prelude::*;

use super::*;
use crate::SampleQuery;

fn labels(name: &str, of: &str) -> Labels {
    vec![("__name__".into(), name.into()), ("of".into(), of.into())]
}

/// Returns an update with the metric `a`, and optionally `b`.
fn subject_update(subject: &str, a: f64, b: Option<f64>) -> SubjectUpdate {
    let b = b.map(|b| (labels("b", subject), b));
    SubjectUpdate { subject: subject.into(), samples: [(labels("a", subject), a)].into_iter().chain(b).collect() }
}

fn deletion(subject: &str) -> SubjectUpdate {
    SubjectUpdate { subject: subject.into(), samples: Vec::new() }
}

/// Updates of `x` and `y` at 10, 30 and 40, and a full snapshot at 50.
fn sample() -> Vec<u8> {
    [
        frame(10, true, &[subject_update("x", 1.0, None)]),
        frame(10, false, &[subject_update("y", 2.0, Some(0.5))]),
        frame(30, false, &[subject_update("y", 3.0, None)]),
        frame(40, false, &[deletion("x")]),
        frame(50, true, &[subject_update("y", 3.0, None)]),
    ]
    .concat()
}

fn selector_for(name: &str) -> SeriesSelector {
    let matcher = Matcher { label: "__name__".into(), operator: Operator::Matches, value: name.into() };
    SeriesSelector::new(&SampleQuery { any_of: vec![vec![matcher]], ..SampleQuery::default() }).expect("a valid query")
}

fn found(bytes: &[u8], ticks: &[i64], name: &str) -> Vec<String> {
    let runs = runs(bytes, ticks, &selector_for(name));
    runs.iter().map(|run| format!("{}{} {} {:?}", run.labels[0].1, run.labels[1].1, run.first, run.values)).collect()
}

#[test]
fn series_continue_until_updated() {
    let check = |ticks: &[i64], name: &str, expect: &[&str]| assert_eq!(found(&sample(), ticks, name), expect);
    let all = [10, 20, 30, 40, 50, 60];
    check(&all, "a", &["ax 0 [1.0, 1.0, 1.0]", "ay 0 [2.0, 2.0, 3.0, 3.0]", "ay 4 [3.0, 3.0]"]);
    check(&all, "b", &["by 0 [0.5, 0.5]"]);
    // Ticks that differ from the change times, including one before the first update.
    check(&[5, 35, 41], "a", &["ax 1 [1.0]", "ay 1 [3.0, 3.0]"]);
    check(&all, "c", &[]);
    check(&[], "a", &[]);
}

#[test]
fn partial_frame_is_overwritten() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("0.journal");
    std::fs::write(&path, [&sample()[..], &frame(60, true, &[])[..9]].concat()).expect("writes");
    let mut journal = Journal::new(dir.path().to_owned());
    assert!(journal.needs_snapshot(60));
    journal.append(60, false, &[deletion("y")]).expect("appends");
    assert!(!journal.needs_snapshot(70) && journal.needs_snapshot(HOUR));
    let bytes = std::fs::read(&path).expect("a journal");
    assert_eq!(found(&bytes, &[50, 60], "a"), ["ay 0 [3.0]"]);
}

#[test]
fn reads_stored_sample() {
    const SAMPLE: &str = include_str!("../../tests/journal.hex");
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).expect("text"), 16).expect("hex");
    let bytes: Vec<u8> = SAMPLE.trim().as_bytes().chunks(2).map(byte).collect();
    let now: String = sample().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        found(&bytes, &[10, 20, 30], ".*"),
        found(&sample(), &[10, 20, 30], ".*"),
        "a freshly encoded sample: {now}"
    );
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
        let selector_for = selector_for(".*");
        let mut fold = Fold { ticks: &[1, 2], selector: &selector_for, at: 0, count: 0, runs: Vec::new(), is_visible: Vec::new(), open: HashMap::new() };
        let _ = fold.apply(&bytes);
        prop_assert!(runs(&bytes, &[1, 2], &selector_for).is_empty());
    }
}
