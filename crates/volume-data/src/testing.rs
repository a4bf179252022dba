//! Builds and compares directory trees in tests.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt, SeedableRng};
use ring::digest::{SHA256, digest};

use crate::entry::{Entry, Kind, Time};

pub(crate) fn entry(path: &str, kind: Kind) -> Entry {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    Entry { path: path.into(), kind, mode: 0o751, uid, gid, ..Entry::default() }
}

pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Describes every file below a directory, independently of the code under test.
pub(crate) fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![root.to_owned()];
    while let Some(path) = waiting.pop() {
        let meta = fs::symlink_metadata(&path).unwrap();
        let content = match meta.file_type() {
            kind if kind.is_file() => {
                format!("{} links, {:?}", meta.nlink(), digest(&SHA256, &fs::read(&path).unwrap()))
            }
            kind if kind.is_symlink() => format!("{:?}", fs::read_link(&path).unwrap()),
            _ => String::new(),
        };
        if meta.is_dir() {
            waiting.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let mut value = [0; 16];
        let attribute = rustix::fs::lgetxattr(&path, "user.test", &mut value[..]).ok().map(|length| &value[..length]);
        let text = format!(
            "{:o} {}:{} {:?} {attribute:?} {content}",
            meta.mode(),
            meta.uid(),
            meta.gid(),
            meta.modified().unwrap()
        );
        found.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    found
}

/// Creates a tree with every kind of file and metadata that is copied.
pub(crate) fn awkward_tree(root: &Path) {
    fs::create_dir_all(root.join("a/empty")).unwrap();
    fs::write(root.join("a/large"), noise(1, 5 << 20)).unwrap();
    fs::write(root.join("a.txt"), "sorts between a and its children").unwrap();
    fs::write(root.join(OsStr::from_bytes(b"odd \"\\\n\xff name")), "").unwrap();
    File::create(root.join("sparse")).unwrap().write_all_at(b"end", 6 << 20).unwrap();
    fs::hard_link(root.join("a.txt"), root.join("a/link")).unwrap();
    symlink("/nonexistent/target", root.join("out")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, root.join("pipe"), rustix::fs::Mode::RUSR).unwrap();
    rustix::fs::setxattr(root.join("a/large"), "user.test", b"\0value", rustix::fs::XattrFlags::empty()).unwrap();
    std::os::unix::fs::chown(root.join("a/large"), Some(1000), Some(2000)).expect("this test needs root");
    for (path, mode) in [("a/large", 0o4750), ("a", 0o2770), ("", 0o1777)] {
        fs::set_permissions(root.join(path), Permissions::from_mode(mode)).unwrap();
    }
}

/// Makes one random change to a tree. Changes that do not apply, such as removing a missing file, do nothing.
pub(crate) fn change(root: &Path, rng: &mut StdRng) {
    let mut pick = || root.join(["a", "b", "a/x", "a/y", "b/x", "a/x/z", "c"].choose(rng).unwrap());
    let one = pick();
    let other = pick();
    let open = || File::options().create(true).truncate(false).write(true).open(&one);
    let _ = match rng.random_range(0..11) {
        0 | 1 => fs::create_dir_all(&one),
        2 => crate::volume_dir::remove(&one),
        3 => fs::rename(&one, &other),
        4 => fs::hard_link(&one, &other),
        5 => symlink("missing/target", &one),
        6 => open().and_then(|file| file.set_len(rng.random_range(0..6 << 20))),
        7 => open().and_then(|file| file.write_all_at(&noise(rng.random(), 5000), rng.random_range(0..6 << 20))),
        8 => fs::set_permissions(&one, Permissions::from_mode(0o700 | rng.random_range(0..0o100))),
        _ => fs::write(&one, noise(rng.random(), 10)),
    };
}

/// Waits until everything that was written so far has settled.
pub(crate) fn wait_until_settled(work: &Path) {
    let start = crate::scan::settle(work).unwrap();
    let now = Time { seconds: start.seconds + crate::scan::SETTLE_SECONDS, ..start };
    let job = crate::job::Job::default();
    while crate::scan::settle(work).unwrap() <= now {
        job.wait_until(std::time::Instant::now() + std::time::Duration::from_millis(250)).unwrap();
    }
}
