//! Tests of whole rounds.

mod faults;
mod group;

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::fs::{FallocateFlags, XattrFlags, inotify};
use testkit::bindfs::Bindfs;

use self::group::{Faults, Group, NO_FAULTS, Pods, RUNNING, Stopped};
use super::hashing::BLOCK_BYTES;
use super::{Sent, receive, send};
use crate::entry::Stamp;
use crate::job::Job;
use crate::testing::{awkward_tree, describe, noise, wait_until_settled};

const BLOCK: u64 = BLOCK_BYTES as u64;
const IDENTITY: &str = "trusted.mesh.volume";

thread_local! {
    static STEPS_UNTIL_CRASH: Cell<u64> = const { Cell::new(u64::MAX) };
}

struct Crash;

/// Unwinds, so that no error handling runs.
pub(super) fn crash_if_due() {
    match STEPS_UNTIL_CRASH.get().checked_sub(1) {
        Some(steps) => STEPS_UNTIL_CRASH.set(steps),
        None => std::panic::resume_unwind(Box::new(Crash)),
    }
}

fn open(path: &Path) -> File {
    File::options().write(true).create(true).truncate(false).open(path).unwrap()
}

/// Returns volumes that each have a file `db` of 32 blocks, after round 1.
fn databases(volumes: usize) -> Group {
    let group = Group::new(volumes);
    for volume in 0..volumes {
        fs::write(group.root(volume).join("db"), noise(volume as u64, 32 * BLOCK_BYTES)).unwrap();
    }

    group.refresh(1);
    group
}

fn write_page(group: &Group, volume: usize, seed: u64) {
    open(&group.root(volume).join("db")).write_all_at(&noise(seed, 100), 3 * BLOCK).unwrap();
}

#[test]
fn replica_needs_no_unnamed_files_on_bindfs_as_root() {
    let dir = tempfile::tempdir().unwrap();
    let share = Bindfs::mount_in(dir.path()).unwrap();
    let group = Group::new_in(share.path(), 1);
    fs::write(group.root(0).join("file"), "content").unwrap();

    group.refresh(1);
    assert_eq!(fs::read(group.replica(0).tree().join("file")).unwrap(), b"content");
}

#[test]
fn promoted_tree_has_everything_except_the_identity_as_root() {
    let group = Group::new_in(&std::env::temp_dir(), 1);
    let tree = group.replica(0).tree();
    awkward_tree(&group.root(0));
    fs::create_dir_all(&tree).unwrap();
    rustix::fs::setxattr(group.root(0), IDENTITY, b"old", XattrFlags::empty()).unwrap();
    rustix::fs::setxattr(&tree, IDENTITY, b"new", XattrFlags::empty()).unwrap();
    group.refresh(1);

    let live = group.dir.path().join("live");
    fs::rename(tree, &live).unwrap();
    fs::remove_dir_all(group.replica(0).0).unwrap();
    assert_eq!(describe(&live), describe(&group.root(0)));
    assert!(fs::metadata(live.join("sparse")).unwrap().blocks() < 100);

    let mut identity = [0; 3];
    rustix::fs::getxattr(&live, IDENTITY, &mut identity[..]).unwrap();
    assert_eq!(&identity, b"new");
}

#[test]
fn renames_and_holes_cost_only_the_changed_blocks() {
    let group = databases(1);
    let renamed = group.root(0).join("renamed");
    write_page(&group, 0, 2);
    fs::rename(group.root(0).join("db"), &renamed).unwrap();
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(open(&renamed), punch, 4 * BLOCK, 28 * BLOCK).unwrap();

    assert_eq!(group.refresh(2).bytes, BLOCK);
    assert!(fs::metadata(group.replica(0).tree().join("renamed")).unwrap().blocks() * 512 <= 8 * BLOCK);
    assert!(!group.refresh(3).has_changed);
}

#[test]
fn hash_tables_grow_with_the_change_and_not_with_the_file() {
    const BLOCKS: u64 = 1024;
    const ROUNDS: u64 = 80;

    let group = Group::new(1);
    let path = group.root(0).join("db");
    fs::write(&path, noise(0, BLOCKS as usize * BLOCK_BYTES)).unwrap();
    group.refresh(1);

    let table_bytes = || fs::metadata(group.state(0).join("tables")).unwrap().len();
    let whole_table = table_bytes();

    // So many rounds use up the extents of the table more than once.
    let mut written = 0;
    for round in 2..ROUNDS + 2 {
        let before = table_bytes();
        open(&path).write_all_at(&noise(round, 100), round * 37 % BLOCKS * BLOCK).unwrap();
        assert_eq!(group.refresh(round).bytes, BLOCK);

        // A smaller file was compacted, which writes all of it.
        written += table_bytes().checked_sub(before).unwrap_or_else(table_bytes);
    }

    assert!(fs::read(group.replica(0).tree().join("db")).unwrap() == fs::read(&path).unwrap());
    assert!((whole_table..4 * whole_table).contains(&written), "{written} bytes, and a table has {whole_table}");
}

#[test]
fn idle_round_only_reads_metadata_as_root() {
    let group = databases(2);
    let never_paused = Pods(&|_| panic!("the pods were paused"));
    let set_identity = |value| rustix::fs::setxattr(group.root(0), IDENTITY, value, XattrFlags::empty()).unwrap();
    wait_until_settled(group.dir.path());
    set_identity(b"1");
    let sent = group.round(2, &never_paused, NO_FAULTS).unwrap();
    assert_eq!(sent, Sent { captured_after: sent.captured_after, ..Sent::default() });
    set_identity(b"2");

    let paths: Vec<_> = describe(group.dir.path()).keys().map(|path| group.dir.path().join(path)).collect();
    let stamps = || paths.iter().map(|path| Stamp::of(&path.metadata().unwrap())).collect::<Vec<_>>();
    let before = stamps();
    let opens = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    for tree in [group.root(0), group.replica(0).tree()] {
        inotify::add_watch(&opens, tree.join("db"), inotify::WatchFlags::OPEN).unwrap();
    }

    let few_bytes = Faults { requests: 12, replies: 50, steps: 0 };
    assert_eq!(group.round(3, &never_paused, few_bytes).unwrap(), Sent::default());
    assert_eq!(stamps(), before);
    assert!(inotify::Reader::new(&opens, &mut [MaybeUninit::uninit(); 512]).next().is_err());
    assert_eq!(group.recover().unwrap(), 1);

    // Settled files must hide neither damage to the replica nor a new write.
    fs::remove_file(group.replica(1).tree().join("db")).unwrap();
    assert!(group.refresh(4).has_changed);
    write_page(&group, 0, 5);
    assert_eq!(group.refresh(5).bytes, BLOCK);
}

#[test]
fn write_through_mmap_that_keeps_the_stamp_is_captured() {
    let script = "import mmap, os, sys\n\
                  memory = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)\n\
                  while byte := os.read(0, 1): memory[:1] = byte; os.write(1, byte)";
    let group = databases(1);

    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(group.root(0).join("db")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut writer = command.spawn().expect("Python is installed");
    let write = |byte: u8, writer: &mut Child| {
        writer.stdin.as_mut().unwrap().write_all(&[byte]).unwrap();
        writer.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    };

    // The page stays dirty, so the second write leaves the timestamps as they are.
    write(1, &mut writer);
    open(&group.root(0).join("db")).set_modified(std::time::UNIX_EPOCH).unwrap();
    group.refresh(2);
    write(2, &mut writer);
    assert_eq!(group.refresh(3).bytes, BLOCK);
    writer.wait().unwrap();
}

#[test]
fn modified_replica_is_rejected_and_repaired() {
    let modifications: [fn(&Path) -> io::Result<()>; 5] = [
        |tree| fs::remove_file(tree.join("db")),
        |tree| open(&tree.join("db")).write_all_at(b"other", 0),
        |tree| fs::write(tree.join("extra"), ""),
        |tree| fs::remove_dir_all(tree),
        |tree| fs::remove_dir_all(tree.with_file_name("state")),
    ];

    for modify in modifications {
        let group = databases(1);
        // A coarse clock could otherwise give the modification the same mtime.
        open(&group.root(0).join("db")).set_modified(std::time::UNIX_EPOCH).unwrap();
        group.refresh(2);

        modify(&group.replica(0).tree()).unwrap();
        group.recover().unwrap_err();
        assert!(group.refresh(3).has_changed);
    }
}

#[test]
fn interrupted_promotion_never_exposes_the_live_volume() {
    let group = databases(1);
    let live = group.dir.path().join("live");
    let promoted = describe(&group.root(0));
    fs::rename(group.replica(0).tree(), &live).unwrap();
    group.recover().unwrap_err();
    fs::create_dir(group.replica(0).tree()).unwrap();
    group.recover().unwrap_err();

    write_page(&group, 0, 2);
    group.refresh(2);
    assert_eq!(describe(&live), promoted);
}

#[test]
fn group_can_lose_gain_and_reorder_volumes() {
    let mut group = databases(2);
    group.members = vec![1];
    assert!(!group.refresh(2).has_changed);
    write_page(&group, 1, 3);
    group.refresh(3);

    group.members = vec![1, 0];
    assert!(group.recover().unwrap_err().to_string().contains("not of one instant"));
    assert_eq!(group.refresh(4).bytes, 0);
    assert_eq!(group.recover().unwrap(), 4);
}

#[test]
fn new_owner_sends_only_the_differences() {
    let group = databases(1);
    let old = group.dir.path().join("old");
    fs::rename(group.root(0), &old).unwrap();
    fs::create_dir(group.root(0)).unwrap();
    fs::copy(old.join("db"), group.root(0).join("db")).unwrap();

    write_page(&group, 0, 2);
    assert_eq!(group.refresh(2).bytes, BLOCK);
}

#[test]
fn first_copy_resumes() {
    let group = Group::new(1);
    fs::write(group.root(0).join("db"), noise(0, 2 << 20)).unwrap();

    group.round(1, &RUNNING, Faults { requests: (1 << 20) + 1000, ..NO_FAULTS }).unwrap_err();
    assert!(group.recover().unwrap_err().to_string().contains("not a complete copy"));
    assert_eq!(group.refresh(2).bytes, 1 << 20);
}

#[test]
fn sender_gets_the_error_of_the_receiver() {
    let mut reply = Vec::new();
    receive(Err(io::Error::other("not the holder")), 1, io::empty(), &mut reply).unwrap_err();

    let error = send(&[], &Stopped, &reply[..], io::sink(), &Job::default()).unwrap_err();
    assert_eq!(error.to_string(), "the receiving node failed: not the holder");
}

#[test]
fn stored_rounds_of_version_1_are_accepted_as_root() {
    let group = Group::new(1);
    receive(Ok(group.replicas()), 1, &include_bytes!("tests/samples/v1-first.bin")[..], io::sink()).unwrap();
    receive(Ok(group.replicas()), 2, &include_bytes!("tests/samples/v1-second.bin")[..], io::sink()).unwrap();

    assert_eq!(group.recover().unwrap(), 2);
    assert_eq!(fs::read(group.replica(0).tree().join("l")).unwrap(), b"\0irst!");
}
