//! Tests the checkpoint's files: encryption, partial writes, corruption and migration.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use api_json::json;

use super::files::{DIR, SINGLE_FILE, concurrently};
use super::*;

fn open(dir: &Path) -> PodStore {
    PodStore::open(dir, SealKey::from_bytes([1; 32]))
}

fn pod(uid: &str, name: &str) -> Arc<Value> {
    Arc::new(json!({ "metadata": { "uid": uid, "name": name } }))
}

fn secret() -> Arc<Value> {
    Arc::new(json!({ "kind": "Secret", "metadata": { "namespace": "d", "name": "s" }, "data": { "a": "psst" } }))
}

/// Returns each file with its inode, which a write changes.
fn files(dir: &Path) -> BTreeSet<(PathBuf, u64)> {
    let entries = fs::read_dir(dir.join(DIR)).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.path(), entry.metadata().unwrap().ino())).collect()
}

#[test]
fn checkpoint_opens_only_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(!open(dir).is_loaded());
    open(dir).save(vec![pod("u", "p")], vec![secret()]).unwrap();
    for (path, _) in files(dir) {
        assert!(!fs::read(path).unwrap().windows(4).any(|window| window == b"psst"));
    }
    let store = open(dir);
    assert_eq!((store.get("u"), store.object("Secret", "d", "s")), (Some(pod("u", "p")), Some(secret())));
    assert_eq!((store.objects("Secret").len(), store.objects("Service").len()), (1, 0));
    assert!(!PodStore::open(dir, SealKey::from_bytes([2; 32])).is_loaded());
}

#[test]
fn writes_only_what_changed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    open(dir).save(vec![pod("a", "1"), pod("b", "1"), pod("c", "1")], vec![secret()]).unwrap();
    let before = files(dir);
    let store = open(dir);
    store.save(vec![pod("a", "1"), pod("b", "2")], vec![secret()]).unwrap();
    assert_eq!((files(dir).len(), files(dir).intersection(&before).count()), (3, 2));
    assert_eq!((open(dir).uids(), open(dir).get("b")), (vec!["a".to_owned(), "b".to_owned()], Some(pod("b", "2"))));
    store.save(Vec::new(), Vec::new()).unwrap();
    assert!(files(dir).is_empty() && open(dir).is_loaded(), "a node without pods is known to have none");
}

#[test]
fn corrupt_file_loses_only_its_own_pod() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    open(dir).save(vec![pod("a", "1"), pod("b", "1")], Vec::new()).unwrap();
    fs::write(dir.join(DIR).join("interrupted.new"), "").unwrap();
    assert_eq!((open(dir).uids().len(), files(dir).len()), (2, 2));
    fs::write(&files(dir).first().unwrap().0, "").unwrap();
    let store = open(dir);
    assert_eq!(store.uids().len(), 1);
    store.save(vec![pod("c", "1")], Vec::new()).unwrap();
    assert_eq!(open(dir).uids(), ["c"]);
}

#[test]
fn opens_version_1_and_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    open(dir).save(vec![pod("from-before-a-rollback", "p")], Vec::new()).unwrap();
    let json = format!(r#"{{"version":1,"pods":[{}],"objects":[{}]}}"#, pod("u", "p"), secret());
    let sealed = SealKey::from_bytes([1; 32]).seal("node/pods/1", json.as_bytes(), &mut rand::rng());
    fs::write(dir.join(SINGLE_FILE), sealed).unwrap();
    for _ in 0..2 {
        let store = open(dir);
        assert_eq!((store.uids(), store.objects("Secret")), (vec!["u".to_owned()], vec![secret()]));
        store.save(vec![pod("u", "p")], vec![secret()]).unwrap();
        assert!(!dir.join(SINGLE_FILE).exists());
    }
}

#[test]
fn many_writes_each_run_once_and_report_a_failure() {
    for (count, expected_threads) in [(1, 1), (16, 1), (17, 2), (2000, 4)] {
        let written = Mutex::new(Vec::new());
        let result = concurrently(1..=count, |number: u32| {
            written.lock().push((number, std::thread::current().id()));
            if number == count { Err(io::Error::other("full")) } else { Ok(()) }
        });
        let (mut numbers, threads): (Vec<u32>, HashSet<_>) = written.into_inner().into_iter().unzip();
        numbers.sort_unstable();
        assert_eq!((numbers, threads.len()), ((1..=count).collect(), expected_threads));
        assert_eq!(result.unwrap_err().to_string(), "full");
    }
}

#[test]
fn a_volumes_generation_alone_is_not_written_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let open = || PodStore::open(dir.path(), SealKey::from_bytes([1; 32]));
    let volume = |generation: &str, node: &str| {
        let annotations = api_json::json!({ LOCAL_GENERATION: generation, "node": node });
        let metadata = api_json::json!({ "name": "pv", "resourceVersion": generation, "annotations": annotations });
        Arc::new(api_json::json!({ "kind": "PersistentVolume", "metadata": metadata }))
    };
    let held_by = |store: &PodStore| store.object("PersistentVolume", "", "pv");

    let store = open();
    store.save(Vec::new(), vec![volume("1", "a")]).unwrap();
    store.save(Vec::new(), vec![volume("2", "a")]).unwrap();
    assert_eq!(held_by(&store), Some(volume("2", "a")));
    assert_eq!(held_by(&open()), Some(volume("1", "a")));

    store.save(Vec::new(), vec![volume("3", "b")]).unwrap();
    assert_eq!(held_by(&open()), Some(volume("3", "b")));
}
