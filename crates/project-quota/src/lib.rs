//! Limits the size of a directory tree with project quotas, on XFS or ext4 mounted with `prjquota`.
//!
//! It needs Linux 5.14 or later. See quotactl(2) and ioctl_xfs_fsgetxattr(2).

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// The project IDs that this crate allocates. Administrators and the kubelet use much lower ones.
const IDS: Range<u32> = 0x4d00_0000..0x4e00_0000;

const PRJQUOTA: u32 = 2;
const Q_XGETQSTAT: u32 = 0x5805;
const Q_GETQUOTA: u32 = 0x80_0007;
const Q_SETQUOTA: u32 = 0x80_0008;
const QIF_BLIMITS: u32 = 1;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
const FS_IOC_FSGETXATTR: u32 = 0x801c_581f;
const FS_IOC_FSSETXATTR: u32 = 0x401c_5820;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// The unit of block limits, in bytes.
const BLOCK: u64 = 1024;

/// Held between finding a free ID and using it.
static ALLOCATING: Mutex<()> = Mutex::new(());

/// The kernel's `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

/// The kernel's `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
struct Quota {
    block_hard_limit: u64,
    block_soft_limit: u64,
    bytes: u64,
    inode_limits: [u64; 2],
    inodes: u64,
    grace_times: [u64; 2],
    valid: u32,
}

/// The start of the kernel's `struct fs_quota_stat`, padded to more than its size.
#[repr(C)]
#[derive(Default)]
struct State {
    version: u16,
    flags: u16,
    rest: [u64; 16],
}

enum Command<'a> {
    State(&'a mut State),
    Get(u32, &'a mut Quota),
    Set(u32, &'a mut Quota),
}

/// Limits a directory to `bytes`, where 0 means no limit, and returns its usage in bytes.
///
/// Returns `None` if the limit cannot be enforced: the file system has no project quotas, the directory belongs to an
/// administrator's project, or it already had files when this was first called.
///
/// # Errors
/// Fails if the directory cannot be opened, or if the kernel rejects a change.
pub fn limit(path: &Path, bytes: u64) -> io::Result<Option<u64>> {
    let dir = File::open(path)?;
    let mut state = State::default();
    if quotactl(&dir, Command::State(&mut state)).is_err() || state.flags & FS_QUOTA_PDQ_ENFD == 0 {
        return Ok(None);
    }
    let mut attributes = Attributes::default();
    ioctl(&dir, FS_IOC_FSGETXATTR, &mut attributes)?;
    if attributes.project == 0 && fs::read_dir(path)?.next().is_none() {
        let _guard = ALLOCATING.lock().unwrap_or_else(PoisonError::into_inner);
        attributes.project = free_id(&dir)?;
        attributes.flags |= FS_XFLAG_PROJINHERIT;
        ioctl(&dir, FS_IOC_FSSETXATTR, &mut attributes)?;
    }
    if !IDS.contains(&attributes.project) {
        return Ok(None);
    }
    let current = quota(&dir, attributes.project)?;
    let blocks = bytes.div_ceil(BLOCK);
    if current.block_hard_limit != blocks {
        let mut new = Quota { block_hard_limit: blocks, valid: QIF_BLIMITS, ..Quota::default() };
        quotactl(&dir, Command::Set(attributes.project, &mut new))?;
    }
    Ok(Some(current.bytes))
}

/// Returns an ID that no inode has. The search starts at the directory's inode number, so it is usually short.
fn free_id(dir: &File) -> io::Result<u32> {
    let first = IDS.start + (dir.metadata()?.ino() % u64::from(IDS.end - IDS.start)) as u32;
    for id in (first..IDS.end).chain(IDS.start..first) {
        if quota(dir, id)?.inodes == 0 {
            return Ok(id);
        }
    }
    Err(io::Error::other("no project ID is free"))
}

fn quota(dir: &File, id: u32) -> io::Result<Quota> {
    let mut quota = Quota::default();
    match quotactl(dir, Command::Get(id, &mut quota)) {
        // XFS has no record of a project without limits or files.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(quota),
    }
}

#[allow(unsafe_code)]
fn quotactl(dir: &File, command: Command<'_>) -> io::Result<()> {
    let (number, id, data): (u32, u32, *mut libc::c_void) = match command {
        Command::State(state) => (Q_XGETQSTAT, 0, std::ptr::from_mut(state).cast()),
        Command::Get(id, quota) => (Q_GETQUOTA, id, std::ptr::from_mut(quota).cast()),
        Command::Set(id, quota) => (Q_SETQUOTA, id, std::ptr::from_mut(quota).cast()),
    };
    // SAFETY: `data` is borrowed exclusively, has the layout that its command requires, and holds only integers.
    let result = unsafe { libc::syscall(libc::SYS_quotactl_fd, dir.as_raw_fd(), number << 8 | PRJQUOTA, id, data) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[allow(unsafe_code)]
fn ioctl(dir: &File, request: u32, attributes: &mut Attributes) -> io::Result<()> {
    // SAFETY: both requests that this module makes access exactly one `struct fsxattr`, which holds only integers.
    let result = unsafe { libc::ioctl(dir.as_raw_fd(), request as _, std::ptr::from_mut(attributes)) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_have_the_kernels_sizes() {
        assert_eq!(size_of::<Attributes>(), (FS_IOC_FSGETXATTR >> 16 & 0x3fff) as usize);
        assert_eq!(size_of::<Quota>(), size_of::<libc::dqblk>());
    }
}
