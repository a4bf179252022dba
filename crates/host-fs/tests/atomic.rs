//! Tests atomic writes and exchanges on a local disk and on bindfs, whose rename takes no flags, like that of NFS.
#![cfg(test)]

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use host_fs::atomic::{self, AtomicFile};
use testkit::bindfs::Bindfs;

/// Lists a directory as `name=content`.
fn contents(dir: &Path) -> Vec<String> {
    let describe = |entry: io::Result<fs::DirEntry>| {
        let entry = entry.unwrap();
        format!("{}={}", entry.file_name().display(), fs::read_to_string(entry.path()).unwrap_or_default())
    };

    let mut files: Vec<String> = fs::read_dir(dir).unwrap().map(describe).collect();
    files.sort();
    files
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = AtomicFile::create(path, 0o600)?;
    file.write_all(bytes)?;
    file.commit_new()
}

#[test]
fn writes_and_exchanges_locally_and_on_bindfs_as_root() {
    let [local, remote] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let share = Bindfs::mount_in(remote.path()).unwrap();

    for dir in [local.path(), share.path()] {
        write_new(&dir.join("a"), b"1").unwrap();
        assert_eq!(write_new(&dir.join("a"), b"2").unwrap_err().kind(), ErrorKind::AlreadyExists);

        atomic::write(&dir.join("b"), b"3", 0o600).unwrap();
        atomic::write(&dir.join("b"), b"4", 0o600).unwrap();
        host_fs::exchange(&dir.join("a"), &dir.join("b")).unwrap();
        host_fs::exchange(&dir.join("missing"), &dir.join("b")).unwrap_err();

        // FUSE removes a deleted file only some time after it was closed.
        let mut files = contents(dir);
        files.retain(|file| !file.starts_with(".fuse_hidden"));
        assert_eq!(files, ["a=4", "b=1"]);
    }
}

#[test]
fn stale_and_abandoned_temporary_files_have_no_effect() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    fs::write(dir.path().join("other"), "public").unwrap();
    symlink("other", dir.path().join("key.new")).unwrap();

    atomic::write(&key, b"secret", 0o600).unwrap();
    AtomicFile::create(&key, 0o600).unwrap().write_all(b"partial").unwrap();

    assert_eq!(contents(dir.path()), ["key=secret", "other=public"]);
    assert_eq!(key.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn interrupted_exchange_is_undone_or_completed() {
    for (new_at, expected) in [("staged", ["current=old", "staged=new"]), ("current", ["current=new", "staged=old"])] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("staged-displaced"), "old").unwrap();
        fs::write(dir.path().join(new_at), "new").unwrap();

        for _ in 0..2 {
            host_fs::repair_exchange(&dir.path().join("staged"), &dir.path().join("current")).unwrap();
            assert_eq!(contents(dir.path()), expected);
        }
    }
}
