//! Tests the audit log on real files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use api_json::{Value, json};

use super::rotating::CURRENT;
use super::*;
use crate::{Line, LogQuery, Matcher, Operator};

fn event(time: Timestamp, user: &str, id: i64) -> Vec<u8> {
    let event = json!({ "id": id, "stageTimestamp": time.to_string(), "user": { "username": user }, "verb": "ann" });
    format!("{event}\n").into_bytes()
}

fn ids(directory: &Path, query: &LogQuery) -> (Vec<i64>, bool) {
    let found = search(directory, "n", query, &|| false);
    let id = |line: &Line| serde_json::from_str::<Value>(&line.text).unwrap()["id"].as_i64().unwrap();
    (found.lines.iter().map(id).collect(), found.more)
}

#[test]
fn searches_across_rotated_files_and_deletes_old_ones() {
    let root = tempfile::tempdir().unwrap();
    let start = Timestamp::from_second(1_000_000).unwrap();
    let directory = root.path().join("audit");
    let at = |id: i64| start + jiff::SignedDuration::from_secs(id);
    let size = event(start, "ann", 0).len() as u64;
    let mut files =
        AuditFiles::new(&directory, Rotation { file_bytes: 2 * size, files: 2, age: Duration::from_secs(86_400) });
    (0..8).for_each(|id| files.append(&event(at(id), ["ann", "bob"][id as usize % 2], id), at(id)).unwrap());
    let all = LogQuery { limit: 100, ..LogQuery::default() };
    assert_eq!(ids(&directory, &all), (vec![2, 3, 4, 5, 6, 7], false));
    assert_eq!(ids(&directory, &LogQuery { limit: 3, ..all.clone() }), (vec![5, 6, 7], true));
    assert_eq!(ids(&directory, &LogQuery { since: Some(at(3)), until: Some(at(6)), ..all.clone() }).0, [3, 4, 5]);
    let matchers = vec![Matcher { label: "user".into(), operator: Operator::Is, value: "ann".into() }];
    assert_eq!(ids(&directory, &LogQuery { matchers, ..all.clone() }).0, [2, 4, 6]);
    assert_eq!(fs::metadata(directory.join(CURRENT)).unwrap().mode() & 0o777, 0o600);
    files.append(&event(at(200_000), "ann", 8), at(200_000)).unwrap();
    assert_eq!(ids(&directory, &all).0, [6, 7, 8]);
}

#[test]
fn torn_line_does_not_damage_the_next_event() {
    let root = tempfile::tempdir().unwrap();
    let now = Timestamp::UNIX_EPOCH;
    let whole = event(now, "ann", 1);
    fs::write(root.path().join(CURRENT), &whole[..whole.len() - 5]).unwrap();
    let rotation = Rotation { file_bytes: 1 << 20, files: 1, age: Duration::from_secs(1) };
    AuditFiles::new(root.path(), rotation).append(&event(now, "ann", 2), now).unwrap();
    assert_eq!(ids(root.path(), &LogQuery { limit: 9, ..LogQuery::default() }).0, [2]);
}

#[test]
fn anonymous_events_never_rotate_other_events_away() {
    let root = tempfile::tempdir().unwrap();
    let at = |id| Timestamp::from_second(id).unwrap();
    let rotation = Rotation { file_bytes: 5000, files: 0, age: Duration::from_secs(86_400) };
    AuditFiles::new(root.path(), rotation).append(&event(at(0), "ann", 0), at(0)).unwrap();

    // Each restart renews the allowance.
    for restart in 0..20 {
        let mut files = AuditFiles::new(root.path(), rotation);
        for id in (1..=10).map(|id| restart * 10 + id) {
            files.append_anonymous(&event(at(id), "system:anonymous", id), at(id)).unwrap();
        }
    }

    let (found, _) = ids(root.path(), &LogQuery { limit: 1000, ..LogQuery::default() });
    assert_eq!(found[..2], [0, 1]);
    assert!(!found.contains(&10), "it exceeded the allowance, and its own file was rotated");
    assert_eq!(found.last(), Some(&200));
}

#[test]
fn huge_events_of_an_older_release_do_not_hide_others() {
    let root = tempfile::tempdir().unwrap();
    let now = Timestamp::UNIX_EPOCH;
    let huge = json!({ "id": 1, "stageTimestamp": now.to_string(), "user": {}, "verb": "a".repeat(1 << 20) });
    let lines = [event(now, "ann", 0), format!("{huge}\n").repeat(17).into_bytes()].concat();
    fs::write(root.path().join(CURRENT), lines).unwrap();

    let found = search(root.path(), "n", &LogQuery { limit: 100, ..LogQuery::default() }, &|| false);
    assert_eq!(found.lines.len(), 18);
    assert!(found.text_bytes() < 32 << 10);
}
