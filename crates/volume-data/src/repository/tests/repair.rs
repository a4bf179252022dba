//! Tests that damage to each kind of file is found and repaired.

use super::*;
use crate::store::DIRECTORIES;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    DataPack,
    TreePack,
    Index,
    Snapshot,
    Config,
    Key,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    FlipStart,
    FlipEnd,
    Halve,
    Empty,
    Remove,
}

fn inflict(fixture: &Fixture, victim: Victim, damage: Damage) {
    let files = |directory| fixture.store().list(directory).unwrap().into_iter();
    let largest = |directory| files(directory).max_by_key(|(_, size)| *size).unwrap().0;
    let path = fixture.store().0.join(match victim {
        Victim::DataPack => largest("data"),
        Victim::TreePack => files("data").min_by_key(|(_, size)| *size).unwrap().0,
        Victim::Index => largest("index"),
        Victim::Snapshot => largest("snapshots"),
        Victim::Config => CONFIG.to_owned(),
        Victim::Key => largest("keys"),
    });

    let mut content = fs::read(&path).unwrap();
    let length = content.len();
    match damage {
        Damage::FlipStart => content[20] ^= 1,
        Damage::FlipEnd => content[length - 10] ^= 1,
        Damage::Halve => content.truncate(length / 2),
        Damage::Empty => content.clear(),
        Damage::Remove => return fs::remove_file(path).unwrap(),
    }
    fs::write(path, content).unwrap();
}

fn settled_volume() -> Fixture {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("directory")).unwrap();
    for seed in 1..=3 {
        fixture.write(&format!("directory/{seed}"), noise(seed, 20_000));
    }

    wait_until_settled(fixture.dir.path());
    fixture
}

/// Replaces the repository with one that has a single backup.
fn first_backup(fixture: &Fixture) -> String {
    fixture.store().destroy().unwrap();
    fixture.back_up(&fixture.open()).unwrap().id
}

fn key(fixture: &Fixture) -> RepositoryKey {
    fixture.key.for_repository("volume").unwrap()
}

fn repair(fixture: &Fixture, store: impl Store) -> io::Result<()> {
    Repository::repair(Arc::new(store), &key(fixture), &Job::default())
}

fn verify(fixture: &Fixture) -> io::Result<()> {
    Repository::open(Arc::new(fixture.store()), &key(fixture), &Job::default())?.verify(Coverage::All)
}

fn prune_and_verify(fixture: &Fixture) {
    verify(fixture).unwrap();
    for _ in 0..2 {
        fixture.open().prune_after(Span::new(), true).unwrap();
    }
    verify(fixture).unwrap();
}

#[test]
fn next_backup_repairs_damage_to_each_kind_of_file() {
    let fixture = settled_volume();
    for victim in [Victim::DataPack, Victim::TreePack, Victim::Index, Victim::Snapshot, Victim::Config, Victim::Key] {
        for damage in [Damage::FlipStart, Damage::FlipEnd, Damage::Halve, Damage::Empty, Damage::Remove] {
            println!("{victim:?}, {damage:?}");
            let old = first_backup(&fixture);
            inflict(&fixture, victim, damage);

            // Only the volume's record shows that a snapshot file has vanished.
            let is_visible = victim != Victim::Snapshot || damage != Damage::Remove;
            assert_eq!(verify(&fixture).is_err_and(|error| is_damage(&error)), is_visible);

            repair(&fixture, fixture.store()).unwrap();
            let new = fixture.back_up(&fixture.open()).unwrap().id;
            assert!(fixture.open().unrestorable().unwrap().is_empty());

            if damage == Damage::Halve {
                let target = tempfile::tempdir().unwrap();
                fixture.restic(&["check", "--read-data"]);
                fixture.restic(&["restore", &new, "--target", target.path().to_str().unwrap()]);
                assert_eq!(describe(&target.path().join("data")), describe(&fixture.volume));
            }

            prune_and_verify(&fixture);
            fixture.assert_restores(&new);
            if victim != Victim::Snapshot {
                fixture.assert_restores(&old);
            }
        }
    }
}

#[test]
fn only_backups_whose_data_exists_nowhere_else_are_unrestorable() {
    for (victim, damage, is_lost) in [
        (Victim::DataPack, Damage::FlipStart, true),
        (Victim::DataPack, Damage::FlipEnd, false),
        (Victim::TreePack, Damage::FlipStart, true),
        (Victim::TreePack, Damage::FlipEnd, false),
        (Victim::Index, Damage::Remove, false),
    ] {
        let fixture = Fixture::new();
        let save = |seed| {
            let content = io::Cursor::new(noise(seed, 20_000));
            let label = Label { time: seed as i64, ..Label::default() };
            fixture.open().back_up_stream("state", 20_000, content, &label).unwrap().id
        };

        let old = save(1);
        inflict(&fixture, victim, damage);
        repair(&fixture, fixture.store()).unwrap();
        save(2);
        assert_eq!(fixture.restore(&old).err().map(|error| is_damage(&error)), is_lost.then_some(true));

        let unrestorable = fixture.open().unrestorable().unwrap();
        assert_eq!(unrestorable, Vec::from_iter(is_lost.then_some(old)), "{victim:?}, {damage:?}");
        fixture.open().forget(&unrestorable).unwrap();
        prune_and_verify(&fixture);
    }
}

#[test]
fn repair_that_is_interrupted_at_any_request_loses_nothing() {
    let fixture = settled_volume();
    for requests in 0.. {
        let id = first_backup(&fixture);
        inflict(&fixture, Victim::DataPack, Damage::FlipEnd);

        let left = AtomicI64::new(requests);
        let hook =
            move |_| if left.fetch_sub(1, Ordering::Relaxed) > 0 { Ok(()) } else { Err(io::Error::other("unplugged")) };
        let result = repair(&fixture, Hooked(fixture.store(), hook));
        fixture.assert_restores(&id);

        repair(&fixture, fixture.store()).unwrap();
        prune_and_verify(&fixture);
        fixture.assert_restores(&id);

        let Err(error) = result else { return };
        assert!(!is_damage(&error), "{error}");
    }
}

#[test]
fn files_that_are_briefly_missing_are_kept() {
    let fixture = settled_volume();
    let id = first_backup(&fixture);

    // A repair of this repository takes fewer than 20 requests.
    for start in 0..20 {
        for length in 1..=2 {
            let requests = AtomicI64::new(0);
            let hook = move |_| {
                let is_missing = (start..start + length).contains(&requests.fetch_add(1, Ordering::Relaxed));
                if is_missing { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
            };

            let _ = repair(&fixture, Hooked(fixture.store(), hook));
            verify(&fixture).unwrap();
            fixture.assert_restores(&id);
        }
    }
}

#[test]
fn wrong_key_is_not_damage_and_changes_nothing() {
    let fixture = Fixture::new();
    first_backup(&fixture);
    let files = || DIRECTORIES.map(|directory| fixture.store().list(directory).unwrap());
    let before = files();

    let key = fixture.key.for_repository("another").unwrap();
    assert!(!is_damage(&Repository::open(Arc::new(fixture.store()), &key, &Job::default()).err().unwrap()));
    Repository::repair(Arc::new(fixture.store()), &key, &Job::default()).unwrap_err();

    assert_eq!(files(), before);
    verify(&fixture).unwrap();
}

#[test]
fn exactly_one_slice_reads_a_pack_even_if_no_backup_uses_it() {
    let fixture = Fixture::new();
    fixture.write("file", noise(0, 20_000));
    let id = first_backup(&fixture);
    let repository = fixture.open();
    repository.forget(&[id]).unwrap();
    inflict(&fixture, Victim::DataPack, Damage::FlipStart);

    let fails = |slices| repository.verify(Coverage::Slices(slices)).is_err();
    assert_eq!((100..100 + SLICES).filter(|slice| fails(*slice..slice + 1)).count(), 1);
    assert!(fails(5..u32::MAX));
    assert!(!fails(5..5));
}
