//! Tests that snapshots are atomic and fully verified, and that only the newest is kept.

mod common;

use std::sync::Arc;

use common::{keys, salts};
use wal::snapshot::{CHUNK, MAX_META};
use wal::{Disk, Faults, FileDisk, Key, KeyRing, MemoryDisk, OpenError, SnapshotError, Snapshots};

fn open(disk: &MemoryDisk) -> Snapshots {
    Snapshots::open(Arc::new(disk.clone()), keys(), salts(disk.changes())).expect("the disk works")
}

fn write(disk: &MemoryDisk, meta: &[u8], content: &[u8]) -> Result<u64, SnapshotError> {
    let mut snapshots = Snapshots::open(Arc::new(disk.clone()), keys(), salts(disk.changes()))?;
    let mut writer = snapshots.begin(meta)?;
    for piece in content.chunks(100_000) {
        writer.write(piece)?;
    }
    writer.finish()
}

/// Metadata and content.
type Found = (Vec<u8>, Vec<u8>);

/// Reads the newest snapshot.
fn read(disk: &MemoryDisk) -> Result<Option<Found>, OpenError> {
    let Some(mut reader) = open(disk).newest()? else { return Ok(None) };
    let mut content = Vec::new();
    while let Some(chunk) = reader.next_chunk()? {
        assert!(chunk.len() <= CHUNK);
        content.extend_from_slice(&chunk);
    }
    Ok(Some((reader.meta().to_vec(), content)))
}

#[test]
fn round_trips_at_any_size() {
    for size in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK + 5] {
        let disk = MemoryDisk::new(1);
        let content: Vec<u8> = (0..size).map(|i| (i % 251) as u8).collect();
        assert_eq!(write(&disk, b"meta", &content).expect("room"), size as u64);
        assert!(read(&disk).expect("sound") == Some((b"meta".to_vec(), content)), "{size} bytes");
    }
}

#[test]
fn reports_the_size_of_its_file() {
    let disk = MemoryDisk::new(1);
    write(&disk, b"meta", b"content").expect("room");

    let reader = open(&disk).newest().expect("sound").expect("written");
    assert_eq!(reader.file_bytes(), disk.used());
}

#[test]
fn keeps_only_newest() {
    let disk = MemoryDisk::new(1);
    assert!(read(&disk).expect("none").is_none());

    write(&disk, b"1", b"one").expect("room");
    write(&disk, b"2", b"two").expect("room");
    assert_eq!(read(&disk).expect("sound"), Some((b"2".to_vec(), b"two".to_vec())));
    assert_eq!(disk.list().expect("live").len(), 1);

    drop(open(&disk).begin(b"3").expect("room"));
    assert_eq!(disk.list().expect("live").len(), 1, "an unfinished snapshot leaves no file");
    assert_eq!(read(&disk).expect("sound"), Some((b"2".to_vec(), b"two".to_vec())));
}

#[test]
fn power_cut_at_any_step_leaves_old_or_new() {
    let old = Some((b"1".to_vec(), b"one".to_vec()));
    let new = Some((b"2".to_vec(), b"two".to_vec()));
    let mut seen = [0, 0];
    for cut in 0..12 {
        for seed in 0..20 {
            let disk = MemoryDisk::new(seed);
            write(&disk, b"1", b"one").expect("room");

            disk.set_faults(Faults { power_cut_after: Some(cut), ..Faults::default() });
            let acknowledged = write(&disk, b"2", b"two").is_ok();
            disk.power_cut();

            let found = read(&disk.restart()).expect("sound");
            assert!(found == new || (found == old && !acknowledged), "cut {cut} seed {seed}: {found:?}");
            seen[usize::from(found == new)] += 1;
        }
    }
    assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
}

#[test]
fn rejects_corruption_at_any_byte() {
    let disk = MemoryDisk::new(1);
    write(&disk, b"meta", b"some content").expect("room");
    let file = disk.list().expect("live").remove(0);
    let content = disk.content(&file).expect("there");

    for at in 0..content.len() {
        let flipped = disk.fork();
        flipped.flip(&file, at, (at % 8) as u8);
        assert!(matches!(read(&flipped), Err(OpenError::Damaged(_))), "flipped at {at}");

        let cut = disk.fork();
        cut.overwrite(&file, content[..at].to_vec());
        assert!(matches!(read(&cut), Err(OpenError::Damaged(_))), "cut at {at}");
    }

    let longer = disk.fork();
    longer.overwrite(&file, [content.as_slice(), b"x"].concat());
    assert!(matches!(read(&longer), Err(OpenError::Damaged(_))), "bytes past the end");
}

#[test]
fn full_disk_keeps_old_snapshot() {
    let disk = MemoryDisk::new(1);
    write(&disk, b"1", b"one").expect("room");

    disk.set_faults(Faults { capacity: Some(400), ..Faults::default() });
    write(&disk, b"2", &[0; 1000]).expect_err("full");
    assert_eq!(disk.list().expect("live").len(), 1);
    assert_eq!(read(&disk).expect("sound"), Some((b"1".to_vec(), b"one".to_vec())));
}

/// Runs on both disks: a real directory keeps an unlinked open file readable, and the simulated one must too.
#[test]
fn open_snapshot_stays_readable_after_replacement() {
    let directory = tempfile::tempdir().expect("a directory");
    let disks: [Arc<dyn Disk>; 2] =
        [Arc::new(MemoryDisk::new(1)), Arc::new(FileDisk::open(directory.path()).expect("free"))];
    for disk in disks {
        let mut snapshots = Snapshots::open(disk.clone(), keys(), salts(1)).expect("the disk works");
        let mut write = |fill: u8| {
            let mut writer = snapshots.begin(&[fill]).expect("room");
            writer.write(&vec![fill; 3 * CHUNK]).expect("room");
            writer.finish().expect("room");
            snapshots.newest().expect("sound").expect("there")
        };

        let mut old = write(1);
        assert_eq!(old.next_chunk().expect("sound").map(|chunk| chunk[0]), Some(1));

        let _second = write(2);
        let mut newest = write(3);
        assert_eq!(disk.list().expect("live").iter().filter(|name| name.ends_with(".snap")).count(), 1);

        let rest: Vec<u8> = std::iter::from_fn(|| old.next_chunk().expect("sound")).map(|chunk| chunk[0]).collect();
        assert_eq!((rest, newest.next_chunk().expect("sound").map(|chunk| chunk[0])), (vec![1, 1], Some(3)));
    }
}

#[test]
fn damaged_snapshot_is_not_replaced_by_an_older_one() {
    let disk = MemoryDisk::new(1);
    write(&disk, b"1", b"one").expect("room");
    let old_file = disk.list().expect("live").remove(0);
    let old_content = disk.content(&old_file).expect("there");
    write(&disk, b"2", b"two").expect("room");
    let new_file = disk.list().expect("live").remove(0);

    // A crash can bring back a removed snapshot.
    disk.overwrite(&old_file, old_content.clone());
    assert_eq!(read(&disk).expect("sound"), Some((b"2".to_vec(), b"two".to_vec())));

    // The old content is intact, but not under this name.
    disk.overwrite(&new_file, old_content);
    assert!(matches!(read(&disk), Err(OpenError::Damaged(_))));
}

#[test]
fn slow_writer_does_not_remove_a_newer_snapshot() {
    let disk = MemoryDisk::new(1);
    let mut snapshots = open(&disk);
    let slow = snapshots.begin(b"1").expect("room");

    snapshots.begin(b"2").expect("room").finish().expect("room");
    slow.finish().expect("room");

    assert_eq!(read(&disk).expect("sound"), Some((b"2".to_vec(), Vec::new())));
}

#[test]
fn opening_removes_only_unfinished_snapshots() {
    let disk = MemoryDisk::new(1);
    let leftovers = ["snapshot-0000000000000001.snap.tmp", "log-0000000000000001.seg.tmp", "reserve.tmp"];
    for name in leftovers {
        disk.overwrite(name, vec![0; 10]);
    }

    open(&disk);

    assert_eq!(leftovers.map(|name| disk.content(name).is_some()), [false, true, true]);
}

#[test]
fn metadata_is_readable_up_to_its_limit() {
    let disk = MemoryDisk::new(1);
    let largest = vec![1; MAX_META];
    write(&disk, &largest, b"").expect("room");

    let rejected = write(&disk, &vec![2; MAX_META + 1], b"");

    assert!(matches!(rejected, Err(SnapshotError::TooLarge { .. })));
    assert!(read(&disk).expect("sound") == Some((largest, Vec::new())));
}

#[test]
fn wrong_key_is_not_reported_as_damage() {
    let disk = MemoryDisk::new(1);
    write(&disk, b"1", b"one").expect("room");

    let (key_id, _) = keys().active();
    let wrong = KeyRing::new(key_id, Key::new([0; 32]));
    let snapshots = Snapshots::open(Arc::new(disk), wrong, salts(1)).expect("the disk works");

    assert!(matches!(snapshots.newest(), Err(OpenError::WrongKey { .. })));
}
