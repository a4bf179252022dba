//! Tests the deletion of volumes on real directories and mounts.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use volume_data::Store;

use super::*;
use crate::disk::Disk;
use crate::erase::{Disposal, vacate};

const DAY: Duration = Duration::from_secs(86_400);
const MIB: usize = 1 << 20;

struct Mount(PathBuf);

impl Mount {
    fn tmpfs(path: &Path) -> Self {
        fs::create_dir_all(path).unwrap();
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some("size=20m")).unwrap();
        Self(path.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

fn volume(disk: &Disk, handle: &str, bytes: usize) -> VolumeDir {
    let dir = disk.volume(handle).unwrap();
    fs::create_dir_all(dir.live()).unwrap();
    fs::write(dir.live().join("rows"), vec![1; bytes]).unwrap();
    dir
}

fn deleted(disk: &Disk) -> Vec<String> {
    disk.survey().unwrap().items.into_iter().filter(|item| item.is_deleted).map(|item| item.name).collect()
}

#[test]
fn each_volume_is_kept_for_its_own_time() {
    let root = tempfile::tempdir().unwrap();
    let disk = Disk(root.path().to_owned());
    disk.trash().put(&volume(&disk, "off", 1), Duration::ZERO).unwrap();
    disk.trash().put(&volume(&disk, "a", 1), 2 * TICK).unwrap();
    disk.trash().tick().unwrap();
    disk.trash().put(&volume(&disk, "b", 1), 2 * TICK).unwrap();

    for expected in [&["a", "b"][..], &["b"], &[], &[]] {
        disk.trash().tick().unwrap();
        assert_eq!(deleted(&disk), expected);
    }
    assert!(is_empty(&root.path().join("volumes")).unwrap());
}

#[test]
fn volume_deleted_during_a_move_can_be_adopted() {
    let root = tempfile::tempdir().unwrap();
    let disk = Disk(root.path().to_owned());
    let old = volume(&disk, "old", 1);
    old.note_claim("shop/db").unwrap();
    old.detach(1).unwrap();
    for _ in 0..2 {
        disk.trash().put(&old, DAY).unwrap();
    }

    let items = disk.survey().unwrap().items;
    assert_eq!(items.len(), 1);
    assert_eq!(items[0].claim.as_deref(), Some("shop/db"));

    let new = disk.volume("new").unwrap();
    new.adopt(2, 1, Some(&disk.0.join(&items[0].path))).unwrap();
    disk.trash().tick().unwrap();
    assert!(new.live().join("rows").exists() && !disk.trash().0.exists());
}

#[test]
fn oldest_volumes_give_way_when_that_helps_as_root() {
    let root = tempfile::tempdir().unwrap();
    let _mount = Mount::tmpfs(root.path());
    let disk = Disk(root.path().to_owned());
    disk.trash().offer_space();
    for handle in ["z", "y", "x"] {
        disk.trash().put(&volume(&disk, handle, 5 * MIB), DAY).unwrap();
    }

    let store = |bytes: usize| {
        let content = vec![0; bytes];
        let id = volume_data::store::file_name(&content);
        let path = format!("data/{id:.2}/{id}");
        disk.repository("r").unwrap().write(&path, content.into())
    };

    assert!(!reclaim::request(File::open("/").unwrap(), 0), "another disk is full");
    assert_eq!(store(19 * MIB).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(deleted(&disk), ["z", "y", "x"]);

    store(5 * MIB).unwrap();
    assert_eq!(deleted(&disk), ["y", "x"]);

    volume(&disk, "growing", 4 * MIB);
    disk.trash().tick().unwrap();
    assert_eq!(deleted(&disk), ["x"]);
}

#[test]
fn no_deletion_crosses_a_mount_as_root() {
    for point in ["volumes/v", "volumes/v/media", "volumes/.work/v/outgoing-1/media", "volumes", "backups"] {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk(root.path().to_owned());
        let mount = Mount::tmpfs(&root.path().join(point));
        fs::write(mount.0.join("film"), "film").unwrap();
        let dir = volume(&disk, "v", 1);

        if point.starts_with("volumes/") {
            for keep in [Duration::ZERO, DAY] {
                let error = disk.trash().put(&dir, keep).unwrap_err();
                assert!(error.to_string().contains(point), "{error}");
                assert!(dir.live().join("rows").exists(), "{point}");
            }
        }

        vacate(&disk, &Disposal::Discarded(vec!["v".into()])).unwrap();
        vacate(&disk, &Disposal::Everything).unwrap();
        assert!(mount.0.join("film").exists(), "{point}");
    }
}
