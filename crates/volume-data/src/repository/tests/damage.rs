//! Tests twins, and backups into repositories that have lost files.

use rustic_core::repofile::{BlobType, IndexFile, Tree};
use rustic_core::{FileType, WriteBackend};

use super::super::blobs::{Blob, Blobs};
use super::*;

const EMPTY_TREE: &str = "{\"nodes\":[]}\n";

pub(super) fn add_twins(fixture: &Fixture) {
    fixture.write("graph.json", EMPTY_TREE);
    fs::create_dir(fixture.volume.join("tmp")).unwrap();
}

fn twin(kind: BlobType) -> Blob {
    Blob { kind, id: Tree::default().serialize().unwrap().1.into() }
}

/// Rewrites a repository without one blob, as release 0.2.0 left it.
fn remove_blob(fixture: &Fixture, unwanted: Blob) {
    let repository = fixture.open();
    let old_packs = fixture.store().list("data").unwrap();
    let indexes: Vec<_> = repository.inner.stream_files::<IndexFile>().unwrap().map(Result::unwrap).collect();
    let blobs = indexes.iter().flat_map(|(_, index)| &index.packs).flat_map(|pack| &pack.blobs);
    let kept = blobs.map(|blob| Blob { kind: blob.tpe, id: blob.id }).filter(|blob| *blob != unwanted).collect();
    Blobs::load(&repository).unwrap().store_again(&kept).unwrap();

    for (id, _) in indexes {
        repository.backend.remove(FileType::Index, &id, false).unwrap();
    }
    for (path, _) in old_packs {
        fixture.store().remove(&path).unwrap();
    }
}

#[track_caller]
fn assert_intact(fixture: &Fixture) {
    fixture.open().verify(Coverage::All).unwrap();
    fixture.restic(&["check", "--read-data"]);
    fixture.assert_restores("");
}

#[test]
fn twin_that_comes_several_packs_later_is_stored() {
    let fixture = Fixture::new();
    add_twins(&fixture);
    fixture.write("media", noise(0, 80 << 20));
    wait_until_settled(fixture.dir.path());

    fixture.back_up(&fixture.open()).unwrap();
    fixture.restic(&["check"]);
}

#[test]
fn backup_that_lacks_either_twin_restores_and_the_next_one_repairs_it() {
    for kind in [BlobType::Tree, BlobType::Data] {
        let fixture = Fixture::new();
        add_twins(&fixture);
        wait_until_settled(fixture.dir.path());
        fixture.back_up(&fixture.open()).unwrap();

        remove_blob(&fixture, twin(kind));
        fixture.open().verify(Coverage::All).unwrap_err();
        fixture.assert_restores("");

        fixture.back_up(&fixture.open()).unwrap();
        assert_intact(&fixture);
    }
}

#[test]
fn check_of_a_draft_stores_either_twin() {
    for kind in [BlobType::Tree, BlobType::Data] {
        let fixture = Fixture::new();
        add_twins(&fixture);
        fixture.back_up(&fixture.open()).unwrap();
        remove_blob(&fixture, twin(kind));

        let repository = fixture.open();
        let snapshot = repository.find_snapshot("").unwrap();
        repository.check_draft(&snapshot, 3).unwrap();
        repository.check_draft(&snapshot, 4).unwrap_err();
        assert_intact(&fixture);
    }
}

#[test]
fn prune_keeps_whichever_twins_are_in_use() {
    for removed in ["other", "graph.json", "tmp"] {
        let fixture = Fixture::new();
        add_twins(&fixture);
        fixture.write("other", noise(0, 50_000));
        let old = fixture.back_up(&fixture.open()).unwrap();
        crate::volume_dir::remove(&fixture.volume.join(removed)).unwrap();
        fixture.back_up(&fixture.open()).unwrap();
        fixture.open().forget(&[old.id]).unwrap();

        for round in 0..8 {
            fixture.open().prune_after(Span::new(), round % 2 == 0).unwrap();
            fixture.open().verify(Coverage::All).unwrap();
        }

        assert_intact(&fixture);
        assert!(fixture.store().list("data").unwrap().len() <= 10, "the copies of the twins accumulate");
    }
}

#[test]
fn next_backup_stores_lost_data_again() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("directory")).unwrap();
    fixture.write("directory/file", noise(0, 50_000));
    wait_until_settled(fixture.dir.path());

    for (directory, victim) in [("data", 0), ("data", 1), ("index", 0)] {
        for truncates in [false, directory == "data"] {
            fs::remove_dir_all(fixture.store().0).unwrap_or_default();
            fixture.back_up(&fixture.open()).unwrap();

            let mut files = fixture.store().list(directory).unwrap();
            files.sort_by_key(|(_, size)| *size);
            let path = fixture.store().0.join(&files[victim].0);
            if truncates { fs::write(path, "") } else { fs::remove_file(path) }.unwrap();

            fixture.back_up(&fixture.open()).unwrap();
            assert_intact(&fixture);
        }
    }
}

#[test]
fn store_that_drops_packs_gets_no_snapshot() {
    let fixture = Fixture::new();
    fixture.write("file", noise(0, 50_000));
    let store = fixture.store();
    let drop_file_content = move |_| {
        let packs = store.list("data")?;
        packs.iter().filter(|(_, size)| *size > 50_000).try_for_each(|(path, _)| store.remove(path))
    };
    let repository = fixture.open_in(Hooked(fixture.store(), drop_file_content)).unwrap();

    let error = fixture.back_up(&repository).unwrap_err();
    assert!(error.to_string().contains("is missing"), "{error}");
    assert_eq!(fixture.open().snapshots().unwrap(), []);
}

#[test]
fn damaged_snapshot_file_affects_only_its_own_backup() {
    for length in [0, 20, 300] {
        let fixture = Fixture::new();
        fixture.write("file", "content");
        let intact = fixture.back_up(&fixture.open()).unwrap();
        let broken = fixture.back_up(&fixture.open()).unwrap();
        fs::write(fixture.store().0.join("snapshots").join(&broken.id), noise(0, length)).unwrap();

        fixture.assert_restores(&intact.id);
        assert_eq!(fixture.open().snapshots().unwrap(), [intact]);
        for error in [fixture.open().verify(Coverage::Sample).unwrap_err(), fixture.restore(&broken.id).unwrap_err()] {
            assert!(error.to_string().contains(&broken.id), "{error}");
        }

        fixture.open().prune(true).unwrap_err();
        fixture.assert_restores(&fixture.back_up(&fixture.open()).unwrap().id);
    }
}
