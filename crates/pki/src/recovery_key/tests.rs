//! Tests the generations through rotations, losses and imports, and the key files.

use std::sync::Arc;

use membership_core::{KeyFingerprint, Member, NodeId, Role};
use net_cluster::seal::SealKey;
use node_base::data_dir::DataDir;
use volume::erase::Disposal;
use volume_data::key::RecoveryKey;

use super::files::{self, FILE, KeyFiles};
use super::plan::{KeyError, Keyring, Order, Voter, plan};
use super::record::KeyRecord;

const CLUSTER: &str = "c";

fn member(id: u64, role: Role) -> Member {
    Member {
        id: NodeId(id),
        name: format!("n{id}"),
        key: KeyFingerprint([0; 32]),
        addresses: Vec::new(),
        api_addresses: Vec::new(),
        pod_addresses: Vec::new(),
        role,
        voter: Default::default(),
        zone: String::new(),
        pod_ranges: Vec::new(),
        leaving: false,
        labels: Default::default(),
        reachability: Default::default(),
    }
}

/// Returns the only voter of a cluster. It has no files, and a cluster key that no earlier record was encrypted with.
fn new_voter() -> Voter {
    Voter {
        id: NodeId(1),
        cluster: CLUSTER.into(),
        cluster_key: SealKey::random(&mut rand::rng()),
        members: vec![Arc::new(member(1, Role::Voter))],
        files: KeyFiles::default(),
    }
}

/// Carries out an order, and checks that the next pass has nothing left to write.
fn run(stored: &[KeyRecord], voter: &Voter, order: Order) -> Keyring {
    let keyring = plan(stored, voter, &order).unwrap();
    assert_eq!(plan(&keyring.records(), voter, &Order::Load).unwrap().records(), keyring.records());
    keyring
}

fn three_generations() -> Keyring {
    let voter = new_voter();
    let first = run(&[], &voter, Order::Export);
    let second = run(&first.records(), &voter, Order::StartGeneration);
    run(&second.records(), &voter, Order::StartGeneration)
}

#[test]
fn a_key_in_a_file_recovers_what_it_encrypts() {
    let before = three_generations();
    let cases: [(Option<u32>, &[u32], u32); 3] = [(Some(2), &[], 2), (Some(0), &[1, 2], 3), (None, &[0, 1, 2], 3)];

    for (in_file, lost, current) in cases {
        let mut voter = new_voter();
        voter.files.main.extend(in_file.map(|generation| before.key(generation).unwrap()));

        let after = run(&before.records(), &voter, Order::Load);
        assert_eq!(after.current(), current);
        assert!(!after.records()[current as usize].is_exported);
        for generation in 0..3 {
            let is_lost = lost.contains(&generation);
            let expected = if is_lost { Err(KeyError::Lost(generation)) } else { before.key(generation) };
            assert_eq!(after.key(generation), expected, "{in_file:?}");
        }
    }
}

#[test]
fn a_key_is_lost_only_when_every_voter_misses_it() {
    let before = three_generations();
    let mut voter = new_voter();
    voter.members.push(Arc::new(member(2, Role::Voter)));

    let waiting = run(&before.records(), &voter, Order::Load);
    assert_eq!(waiting.key(waiting.current()), Err(KeyError::Missing(2)));
    assert_eq!(plan(&waiting.records(), &voter, &Order::Export).unwrap_err(), KeyError::Missing(2));
    assert_eq!(run(&waiting.records(), &voter, Order::StartGeneration).current(), 3);

    voter.id = NodeId(2);
    assert_eq!(run(&waiting.records(), &voter, Order::Load).replaced, Some(2));

    voter.files.archived = before.keys();
    assert_eq!(run(&waiting.records(), &voter, Order::Load).keys(), before.keys());
}

#[test]
fn import_accepts_only_a_key_of_this_cluster() {
    let before = three_generations();
    let voter = new_voter();
    let lost = run(&before.records(), &voter, Order::Load);

    let rejection = |cluster| plan(&lost.records(), &voter, &Order::Import(RecoveryKey::random(cluster))).unwrap_err();
    assert_eq!(rejection(CLUSTER), KeyError::UnknownKey);
    assert!(matches!(rejection("other"), KeyError::OtherCluster { .. }));

    let imported = run(&lost.records(), &voter, Order::Import(before.key(2).unwrap()));
    assert_eq!(imported.keys(), [before.keys(), lost.keys()].concat());
    assert!(imported.records().iter().all(|record| !record.is_lost));
}

#[test]
fn voters_and_former_voters_count_as_copies() {
    // The record as release 0.2.0 wrote it.
    let plain: KeyRecord = serde_json::from_str(r#"{"fingerprint":"f","sealed":"s","isExported":false}"#).unwrap();
    let held = KeyRecord { holders: [NodeId(2), NodeId(9)].into(), ..plain.clone() };
    let undecryptable = KeyRecord { missing_on: [NodeId(1)].into(), ..plain.clone() };

    let cases = [
        (&plain, member(2, Role::Standby), 1),
        (&plain, member(2, Role::Voter), 2),
        (&plain, Member { leaving: true, ..member(2, Role::Voter) }, 1),
        (&held, member(2, Role::Standby), 2),
        (&undecryptable, member(2, Role::Voter), 0),
    ];
    for (record, second, copies) in cases {
        assert_eq!(record.count_copies(&[member(1, Role::Voter), second]), copies, "{record:?}");
    }
}

#[test]
fn replacing_the_key_file_keeps_its_previous_key() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    let foreign = RecoveryKey::random("other");
    data_dir.write(FILE, format!("# my only copy\r\n{}", foreign.expose()).as_bytes()).unwrap();

    let keys = [RecoveryKey::random(CLUSTER)];
    files::save(&data_dir, &keys, keys.first()).unwrap();

    let saved = files::read(&data_dir).unwrap();
    assert_eq!(saved.main, keys);
    assert!(saved.archived.contains(&foreign) && saved.archived.contains(&keys[0]));
}

#[test]
fn leaving_keeps_the_keys_that_the_cluster_lacks() {
    let keys = three_generations().keys();

    for (stored, kept_paths) in [(0, 2), (2, 2), (3, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        files::save(&data_dir, &keys, keys.last()).unwrap();

        let redundant: Vec<String> = keys[..stored].iter().map(RecoveryKey::fingerprint).collect();
        files::remove_files(&data_dir, &redundant).unwrap();
        assert_eq!(data_dir.clear(&Disposal::default(), |_| Ok(())).unwrap().len(), kept_paths);

        let archived = files::read(&data_dir).unwrap().archived;
        for (generation, key) in keys.iter().enumerate() {
            assert_eq!(archived.contains(key), generation >= stored, "generation {generation} of {stored}");
        }

        data_dir.clear(&Disposal::Everything, |_| Ok(())).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
