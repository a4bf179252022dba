//! The regular files of a replica, by slot. The tree consists of hard links to them.
//!
//! A journal can therefore name a file however far the renames of its round have been applied. A file with only one
//! link is in no capture, so it is written without the journal.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Seek, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FallocateFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::entry::{read_frame, write_frame};
use crate::replica::hashing::Blocks;
use crate::replica::protocol::{Content, Reply, Slot};
use crate::scan::{link_count, proc_path};

pub(super) struct Pool {
    pub(super) dir: PathBuf,
    /// Frames of a slot and its path. They are hints: a file without the right one is sent again after an inventory.
    names: PathBuf,
}

impl Pool {
    pub(super) fn new(state: &Path) -> Self {
        Self { dir: state.join("files"), names: state.join("names") }
    }

    pub(super) fn path(&self, slot: Slot) -> PathBuf {
        self.dir.join(slot.name())
    }

    pub(super) fn open(&self, slot: Slot) -> io::Result<File> {
        File::options().read(true).write(true).open(self.path(slot))
    }

    /// Opens the file of a slot. If there is none, it creates an empty one and notes `path` as its hint.
    pub(super) fn open_or_create(&self, slot: Slot, path: &[u8], tree: &Path) -> io::Result<File> {
        match self.open(slot) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }

        write_name(&mut self.open_names()?, slot, path)?;

        // Only a file that was created in the tree has its project ID and can be linked into it. A file without a name
        // leaves the tree unchanged.
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = match rustix::fs::open(tree, flags, Mode::RUSR | Mode::WUSR) {
            // NFS and FUSE have no unnamed files, but no project IDs either.
            Err(Errno::NOTSUP) => {
                return File::options().read(true).write(true).create_new(true).mode(0o600).open(self.path(slot));
            }
            opened => File::from(opened?),
        };

        rustix::fs::linkat(CWD, proc_path(&file), CWD, self.path(slot), AtFlags::SYMLINK_FOLLOW)?;
        Ok(file)
    }

    /// Removes all files that are not in the tree.
    pub(super) fn remove_unused(&self) -> io::Result<()> {
        fs::read_dir(&self.dir)?.try_for_each(|file| remove_if_unused(&file?.path()))
    }

    /// Starts a new list for [`write_name`].
    pub(super) fn replace_names(&self) -> io::Result<BufWriter<File>> {
        File::create(&self.names).map(BufWriter::new)
    }

    fn open_names(&self) -> io::Result<File> {
        File::options().read(true).append(true).create(true).open(&self.names)
    }

    /// Sends the hashes and the path of each file.
    pub(super) fn send_inventory(&self, seed: u64, to: &mut impl Write) -> io::Result<()> {
        let mut names = BufReader::new(self.open_names()?);
        let mut valid_bytes = 0;
        let mut seen = HashSet::new();

        while let Ok((slot, path)) = read_frame(&mut names) {
            valid_bytes = names.stream_position()?;
            let Ok(file) = self.open(slot) else { continue };
            if !seen.insert(slot) {
                continue;
            }

            let blocks = Blocks { file: &file, size: file.metadata()?.len(), seed };
            for batch in blocks.hashes() {
                write_frame(to, &Reply::Hashes(batch?))?;
            }
            write_frame(to, &Reply::File { slot, path })?;
        }

        // A frame that a crash has cut short would hide all that are appended later.
        names.get_ref().set_len(valid_bytes)
    }
}

pub(super) fn write_name(names: &mut impl Write, slot: Slot, path: &[u8]) -> io::Result<()> {
    write_frame(names, &(slot, path))
}

pub(super) fn remove_if_unused(path: &Path) -> io::Result<()> {
    if link_count(path)? == 1 { fs::remove_file(path) } else { Ok(()) }
}

pub(super) fn write_content(file: &File, offset: u64, content: &Content) -> io::Result<()> {
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;

    match content {
        Content::Data(bytes) => file.write_all_at(bytes, offset),
        Content::Hole(length) => match rustix::fs::fallocate(file, punch, offset, *length as u64) {
            Err(Errno::NOTSUP) => file.write_all_at(&vec![0; *length], offset),
            result => Ok(result?),
        },
    }
}
