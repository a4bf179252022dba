//! Sets up a pod's volumes on disk, in `<dataDir>/pods/<uid>/volumes/<name>`. Files track their source objects, and
//! secret ones are memory-backed. `kubelet-core` computes the desired contents.
//!
//! Paths inside directories that containers can write to are never resolved naively; see [`beneath`].

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use container_runtime::PodRef;
use kubelet_core::observed::Token;
use kubelet_core::volume::{Content, File, HostCheck, Medium, Source, Volume, VolumeSet};
use mounts::blocking;

use super::checkpoint;
use super::context::KubeletContext;
use super::csi::Csi;

pub mod atomic_writer;
pub mod beneath;
pub mod mounts;
pub mod nfs;
pub mod persistent;
pub mod prepare;
pub mod sub_paths;
pub mod tokens;

/// Mode of an `emptyDir` and of the directory of a file volume.
const WORLD_WRITABLE: u32 = 0o777;

/// Mode of a memory-backed `emptyDir`. Upstream keeps the sticky bit that a new tmpfs has.
const TMPFS_MODE: u32 = 0o1777;

/// Reconciles a pod's volumes with a plan.
#[derive(Debug)]
pub struct VolumeWriter<'a> {
    /// The kubelet's shared state.
    pub kubelet: &'a Arc<KubeletContext>,
    /// The pod that owns the volumes.
    pub pod: &'a PodRef,
    /// The tokens in the volumes, by key. Valid ones are reused.
    pub tokens: BTreeMap<String, Token>,
}

/// A file and its contents.
#[derive(Clone, PartialEq)]
pub struct Payload {
    /// The relative path, without `..`.
    pub path: String,
    /// The file mode.
    pub mode: u32,
    /// The owner's UID. `None` means root.
    pub owner: Option<u32>,
    /// The contents.
    pub bytes: Vec<u8>,
}

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({} bytes)", self.path, self.bytes.len())
    }
}

impl VolumeWriter<'_> {
    /// Sets up all of a pod's volumes.
    ///
    /// # Errors
    /// Returns the first failure, as the message for upstream's `FailedMount` Event.
    pub async fn prepare(&mut self, set: &VolumeSet) -> Result<(), String> {
        for volume in &set.volumes {
            let failed = |why: String| format!("MountVolume.SetUp failed for volume {:?} : {why}", volume.name);
            match &volume.source {
                Source::Csi(csi_volume) => Csi::mount(self.kubelet, self.pod, volume, csi_volume, false).await?,
                _ => self.one(volume).await.map_err(failed)?,
            }
        }
        let (dir, tokens) = (self.kubelet.pod_dir(&self.pod.uid), self.tokens.clone());
        blocking(move || tokens::save(&dir, &tokens)).await
    }

    async fn one(&mut self, volume: &Volume) -> Result<(), String> {
        let volume = volume.clone();
        match &volume.source {
            Source::Empty { .. } => blocking(move || empty(&volume)).await,
            Source::Host { check } => {
                let check = *check;
                blocking(move || host(&volume.path, check)).await
            }
            Source::Persistent { create, size_limit, on_root_mismatch } => {
                let (create, size_limit, on_root_mismatch) = (*create, *size_limit, *on_root_mismatch);
                let marker = self.kubelet.pod_dir(&self.pod.uid).join("volumes").join(&volume.name);
                blocking(move || {
                    persistent::prepare(&volume.path, &marker, create, on_root_mismatch, volume.fs_group)?;
                    size_limit.map_or(Ok(()), |bytes| project_quota::limit(&volume.path, bytes).map(drop))
                })
                .await
            }
            Source::Nfs { from, options } => nfs::mount(from, options, &volume.path).await,
            // These are mounted earlier by the runtime, or by a driver.
            Source::Image { .. } | Source::Csi(_) => Ok(()),
            Source::Files { files, memory } => {
                let memory = *memory;
                let files = self.contents(&volume, files).await?;
                blocking(move || write_files(&volume, &files, memory)).await
            }
        }
    }

    async fn contents(&mut self, volume: &Volume, files: &[File]) -> Result<Vec<Payload>, String> {
        let mut payloads = Vec::with_capacity(files.len());
        for file in files {
            let bytes = match &file.content {
                Content::Bytes(bytes) => bytes.clone(),
                Content::Token(request) => {
                    let there = volume.path.join(atomic_writer::DATA).join(&file.path);
                    let known = self.tokens.get(&request.key).copied();
                    let (bytes, token) = tokens::get(&self.kubelet.api, self.pod, request, known, &there).await?;
                    self.tokens.insert(request.key.clone(), token);
                    bytes
                }
            };
            payloads.push(Payload { path: file.path.clone(), mode: file.mode, owner: file.owner, bytes });
        }
        Ok(payloads)
    }
}

fn empty(volume: &Volume) -> std::io::Result<()> {
    let Source::Empty { medium, size_bytes_max } = volume.source else { return Ok(()) };
    let mode = if medium == Medium::Memory { TMPFS_MODE } else { WORLD_WRITABLE };
    ensure_dir(&volume.path, mode)?;
    match medium {
        Medium::Disk => {}
        Medium::Memory => mounts::tmpfs(&volume.path, size_bytes_max, mode)?,
        Medium::HugePages(size) => mounts::huge_pages(&volume.path, size, mode)?,
    }
    match volume.fs_group {
        Some(group) => set_group(&volume.path, group, mode),
        None => Ok(()),
    }
}

/// Applies `fsGroup` to a directory that the kubelet created. It is setgid, so new files inherit the group.
fn set_group(path: &Path, group: u32, mode: u32) -> std::io::Result<()> {
    std::os::unix::fs::chown(path, None, Some(group))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode | 0o2770))
}

/// Creates a missing directory with exactly this mode, regardless of the umask.
fn ensure_dir(path: &Path, mode: u32) -> std::io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o755).create(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

fn write_files(volume: &Volume, files: &[Payload], memory: bool) -> std::io::Result<()> {
    ensure_dir(&volume.path, WORLD_WRITABLE)?;
    if memory {
        mounts::tmpfs(&volume.path, None, WORLD_WRITABLE)?;
    }
    if let Some(group) = volume.fs_group {
        set_group(&volume.path, group, WORLD_WRITABLE)?;
    }
    atomic_writer::write(&volume.path, files, volume.fs_group)
}

/// Checks a `hostPath`, and creates it if its type requires that.
fn host(path: &Path, check: HostCheck) -> std::io::Result<()> {
    let known = match fs::metadata(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        known => Some(known?.file_type()),
    };
    let type_error = |what: &str| {
        let path = path.display();
        Err(std::io::Error::other(format!("hostPath type check failed: {path} is not a {what}")))
    };
    match (check, known) {
        (HostCheck::Unset, Some(_)) => Ok(()),
        // The runtime cannot mount a missing path. Upstream's runtime creates a directory.
        (HostCheck::Unset | HostCheck::DirectoryOrCreate, None) => ensure_dir(path, 0o755),
        (HostCheck::Directory | HostCheck::DirectoryOrCreate, Some(kind)) if kind.is_dir() => Ok(()),
        (HostCheck::Directory | HostCheck::DirectoryOrCreate, _) => type_error("directory"),
        (HostCheck::FileOrCreate, None) => {
            fs::OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o644))
        }
        (HostCheck::File | HostCheck::FileOrCreate, Some(kind)) if kind.is_file() => Ok(()),
        (HostCheck::File | HostCheck::FileOrCreate, _) => type_error("file"),
        (HostCheck::Socket, Some(kind)) if kind.is_socket() => Ok(()),
        (HostCheck::Socket, _) => type_error("socket file"),
        (HostCheck::CharDevice, Some(kind)) if kind.is_char_device() => Ok(()),
        (HostCheck::CharDevice, _) => type_error("character device"),
        (HostCheck::BlockDevice, Some(kind)) if kind.is_block_device() => Ok(()),
        (HostCheck::BlockDevice, _) => type_error("block device"),
    }
}

/// Unmounts and removes everything in a pod's directory except its history. Blocking.
///
/// # Errors
/// Fails if something stays mounted or cannot be removed. Nothing under a mount is ever deleted.
pub fn remove(pod_dir: &Path) -> std::io::Result<()> {
    sub_paths::remove(pod_dir)?;
    mounts::unmount_below(pod_dir)?;
    let entries = match fs::read_dir(pod_dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_name() == checkpoint::NAME {
            continue;
        }
        // Neither call follows symlinks, even if a container swaps one in meanwhile.
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(path: &Path, source: Source) -> Volume {
        Volume { name: "v".into(), path: path.to_owned(), source, fs_group: None }
    }

    #[test]
    fn empty_dir_is_world_writable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let spec = volume(&path, Source::Empty { medium: Medium::Disk, size_bytes_max: None });
        empty(&spec).unwrap();
        fs::write(path.join("kept"), "").unwrap();
        empty(&spec).unwrap();
        assert!(path.join("kept").exists());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o777);
    }

    #[test]
    fn sub_path_inherits_mode_and_group_of_memory_volume_as_root() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to mount file systems");
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("v");
        let source = Source::Empty { medium: Medium::Memory, size_bytes_max: None };
        empty(&Volume { fs_group: Some(123), ..volume(&path, source) }).unwrap();
        let created = fs::File::from(beneath::open_or_create(&path, Path::new("sub")).unwrap()).metadata().unwrap();
        remove(dir.path()).unwrap();
        let group = std::os::unix::fs::MetadataExt::gid(&created);
        assert_eq!((created.permissions().mode() & 0o7777, group), (0o3777, 123));
    }

    #[test]
    fn checks_host_path_type() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("file"), "").unwrap();
        let check = |name: &str, check: HostCheck, expect: Option<&str>| {
            let result = host(&at(name), check).err().map(|error| error.to_string());
            let expect =
                expect.map(|what| format!("hostPath type check failed: {} is not a {what}", at(name).display()));
            assert_eq!(result, expect, "{name} {check:?}");
        };
        check("file", HostCheck::Unset, None);
        check("file", HostCheck::File, None);
        check("file", HostCheck::Directory, Some("directory"));
        check("none", HostCheck::Directory, Some("directory"));
        check("none", HostCheck::File, Some("file"));
        check("file", HostCheck::Socket, Some("socket file"));
        check("made", HostCheck::DirectoryOrCreate, None);
        check("touched", HostCheck::FileOrCreate, None);
        assert!(at("made").is_dir() && at("touched").is_file());
    }

    #[test]
    fn removal_keeps_history_and_symlink_targets() {
        let dir = tempfile::tempdir().unwrap();
        let (pod, outside) = (dir.path().join("pod"), dir.path().join("outside"));
        fs::create_dir_all(pod.join("volumes/v")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("precious"), "").unwrap();
        fs::write(pod.join(checkpoint::NAME), "{}").unwrap();
        std::os::unix::fs::symlink(&outside, pod.join("volumes/v/out")).unwrap();
        remove(&pod).unwrap();
        assert!(
            outside.join("precious").exists() && pod.join(checkpoint::NAME).exists() && !pod.join("volumes").exists()
        );
    }
}
