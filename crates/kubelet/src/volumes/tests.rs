//! Tests of volume directories, exports and teardown, with real mounts.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use kubelet_core::observed::NodeInfo;
use kubelet_core::root_dir::Root;
use kubelet_core::step::Prepare;
use kubelet_core::volume::{Export, HostCheck, Medium};
use tempfile::TempDir;

use super::atomic_writer::Payload;
use super::*;

const MEMORY: Medium = Medium::Memory { size_bytes_max: Some(1 << 20) };

/// A node's directories. Dropping it unmounts what a test has left.
struct Node {
    dir: TempDir,
    info: NodeInfo,
}

impl Node {
    fn new() -> Self {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to mount file systems");
        let dir = tempfile::tempdir().unwrap();
        let root = Root::new(&dir.path().join("kubelet"));
        let info = NodeInfo { pods_dir: dir.path().join("data/pods"), root, ..NodeInfo::default() };

        Self { dir, info }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn touch(&self, path: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), "").unwrap();
    }

    fn has(&self, path: &str) -> bool {
        self.path(path).exists()
    }

    fn export(&self, source: &str, export: &Export) {
        export::add_volume(&self.info, "u", &self.path(source), export).unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        mounts::unmount_below(self.dir.path()).unwrap();
    }
}

fn mode_and_group(path: &Path) -> (u32, u32) {
    let metadata = fs::metadata(path).unwrap();
    (metadata.mode() & 0o7777, metadata.gid())
}

fn local_volume() -> Export {
    Export::LocalCsi { name: "pv".into(), handle: "h".into() }
}

fn payload(path: &str) -> Payload {
    Payload { path: path.into(), mode: 0o400, owner: None, bytes: path.into() }
}

#[test]
fn empty_dir_gets_its_mode_only_once_as_root() {
    for (medium, fs_group, expected) in [
        (Medium::Disk, None, (0o777, 0)),
        (Medium::Disk, Some(0), (0o2777, 0)),
        (Medium::Disk, Some(7), (0o2777, 7)),
        (MEMORY, None, (0o1777, 0)),
        (MEMORY, Some(7), (0o3777, 7)),
    ] {
        let node = Node::new();
        let volume = node.path("a/v");
        empty_dir::create(&volume, medium, fs_group).unwrap();
        beneath::open_or_create(&volume, Path::new("sub/path")).unwrap();
        assert_eq!(mode_and_group(&volume), expected);
        assert_eq!(mode_and_group(&volume.join("sub/path")), expected);

        fs::set_permissions(&volume, Permissions::from_mode(0o700)).unwrap();
        empty_dir::create(&volume, medium, fs_group).unwrap();
        assert_eq!(mode_and_group(&volume).0, 0o700);
        assert!(node.has("a/v/sub/path"));
    }
}

#[test]
fn mount_points_get_the_type_of_their_source_and_survive_updates_as_root() {
    let node = Node::new();
    let root = node.path("v");
    node.touch("source/file");
    empty_dir::create(&root, MEMORY, Some(7)).unwrap();
    atomic_writer::reserve(&root, &["a/tls", "key", "extra"].map(PathBuf::from).into()).unwrap();
    atomic_writer::write(&root, &[payload("key")], Some(7)).unwrap();

    let mounts = [("a/tls", "source"), ("key", "source/file"), ("extra", "source/file"), ("b/log", "source/file")];
    let points = mounts.map(|(path, source)| Prepare::MountPoint {
        root: root.clone(),
        path: path.into(),
        source: node.path(source),
    });
    for _ in 0..2 {
        prepare::create_all(&node.info, "u", &points).unwrap();
        atomic_writer::write(&root, &[payload("key"), payload("dir/new")], Some(7)).unwrap();
    }

    assert!(root.join("extra").is_file() && root.join("b/log").is_file());
    assert_eq!(fs::read_to_string(root.join("key")).unwrap(), "key");
    for (path, mode) in [("a/tls", 0o2755), ("..data", 0o2755), ("dir", 0o2755), ("dir/new", 0o440)] {
        assert_eq!(mode_and_group(&root.join(path)), (mode, 7), "{path}");
    }
}

#[test]
fn checks_host_path_type() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "").unwrap();

    for (name, check, is_valid) in [
        ("none", HostCheck::Unset, true),
        ("none", HostCheck::Directory, false),
        ("none", HostCheck::File, false),
        ("none/file", HostCheck::FileOrCreate, false),
        ("file", HostCheck::File, true),
        ("file", HostCheck::DirectoryOrCreate, false),
        ("file", HostCheck::Socket, false),
        ("new/dir", HostCheck::DirectoryOrCreate, true),
        ("new/dir", HostCheck::FileOrCreate, false),
        ("new/file", HostCheck::FileOrCreate, true),
    ] {
        assert_eq!(host_path::check(&dir.path().join(name), check).is_ok(), is_valid, "{name} {check:?}");
    }
}

#[test]
fn teardown_removes_exports_and_keeps_persistent_data_as_root() {
    let node = Node::new();
    let volume = node.path("data/volumes/h");
    node.touch("data/volumes/h/sub/precious");
    node.touch("data/pods/u/volumes/v/scratch");
    node.touch("data/pods/u/history.json");
    symlink(&volume, node.path("data/pods/u/volumes/v/link")).unwrap();
    sub_paths::pin(&volume, Path::new("sub"), &node.path("data/pods/u/volume-subpaths/d/c/0")).unwrap();

    for _ in 0..2 {
        node.export("data/volumes/h", &local_volume());
        node.export("data/pods/u/volumes/v", &Export::Directory("volumes/kubernetes.io~empty-dir/v".into()));
        node.export("data/volumes/h/sub/precious", &Export::Device("volumeDevices/kubernetes.io~csi/b".into()));
    }
    assert!(node.has("kubelet/pods/u/volumes/kubernetes.io~csi/pv/mount/sub/precious"));
    assert!(node.has("kubelet/pods/u/volumes/kubernetes.io~empty-dir/v/scratch"));
    assert!(node.has("kubelet/pods/u/volumeDevices/kubernetes.io~csi/b"));

    cleanup::remove_volumes(&node.info.pods_dir, "u").unwrap();
    assert!(node.has("data/volumes/h/sub/precious"));
    assert!(!node.has("kubelet/pods/u"));
    assert_eq!(dirs::list(&node.path("data/pods/u")).unwrap(), [node.path("data/pods/u/history.json")]);

    mounts::unshare(&node.path("kubelet")).unwrap();
    assert!(!mounts::is_mounted(&node.path("kubelet")).unwrap());
}

#[test]
fn export_follows_a_restored_directory_as_root() {
    let node = Node::new();
    node.touch("volume/old");
    node.export("volume", &local_volume());

    fs::rename(node.path("volume"), node.path("displaced")).unwrap();
    node.touch("volume/new");
    node.export("volume", &local_volume());

    assert!(node.has("kubelet/pods/u/volumes/kubernetes.io~csi/pv/mount/new"));
    assert!(node.has("displaced/old"));
}

/// After a rollback, the earlier release deletes a pod's directory but not its export.
#[test]
fn leftover_export_is_removed_but_not_what_others_own_as_root() {
    let node = Node::new();
    let kept = [
        "volume/precious",
        "kubelet/pods/foreign/volumes/kubernetes.io~empty-dir/v/file",
        "kubelet/pods/u/volumes/kubernetes.io~csi/external/mount/file",
    ];
    kept.iter().for_each(|path| node.touch(path));
    node.export("volume", &local_volume());

    cleanup::remove_all_pods(&node.path("data")).unwrap();

    assert!(!node.has("kubelet/pods/u/volumes/kubernetes.io~csi/pv"));
    assert!(kept.iter().all(|path| node.has(path)));
    assert_eq!(export::pods(&node.info.pods_dir).count(), 0);
}

#[test]
fn removal_stops_at_a_bind_mount_of_the_same_file_system_as_root() {
    let node = Node::new();
    node.touch("volume/precious");
    sub_paths::pin(&node.path("volume"), Path::new("."), &node.path("pod/a/late")).unwrap();

    for path in ["pod", "pod/a/late"] {
        let error = dirs::remove_tree(&node.path(path)).unwrap_err();
        assert!(error.to_string().ends_with("is still a mount point"), "{error}");
    }
    assert!(node.has("volume/precious"));
}

#[test]
fn removes_a_tree_that_is_deeper_than_the_longest_path() {
    let dir = tempfile::tempdir().unwrap();
    let mut current = fs::File::open(dir.path()).unwrap();
    for _ in 0..1_500 {
        let child = dirs::descriptor_path(&current).join("deep");
        fs::create_dir(&child).unwrap();
        current = fs::File::open(child).unwrap();
    }

    dirs::remove_tree(&dir.path().join("deep")).unwrap();
    assert!(dirs::list(dir.path()).unwrap().is_empty());
}
