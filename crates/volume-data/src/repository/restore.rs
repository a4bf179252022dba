//! Reads a backup back into a directory or a stream.

use std::collections::HashMap;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustic_core::repofile::Node;

use super::backend::damaged;
use super::blobs::{Blob, Blobs};
use super::node::{ROOT, to_entry};
use super::{Repository, Snapshot};
use crate::entry::{Entry, FileId, Kind, join};
use crate::writer::{OpenFile, TreeWriter};

impl Repository {
    /// Makes an existing directory equal to a backup, and syncs it to disk. `id` is a prefix of the backup's ID, and an
    /// empty one selects the latest one whose snapshot file is intact.
    ///
    /// # Errors
    /// Fails if there is no such backup, if it is damaged, or if the directory cannot be written.
    pub fn restore(&self, id: &str, into: &Path) -> io::Result<Snapshot> {
        let OpenBackup { snapshot, blobs, root } = self.open_backup(id)?;
        let entry = to_entry(&root, Vec::new()).ok_or_else(|| damaged("the backup's root is a socket"))?;
        let writer = TreeWriter::new(into, entry)?;

        let mut restore = Restore { repository: self, blobs, writer, links: HashMap::new() };
        restore.children(&root, &[])?;
        restore.writer.finish()?;
        Ok(snapshot)
    }

    /// Writes out the file that [`Repository::back_up_stream`] stored. `id` is as for [`Repository::restore`].
    ///
    /// # Errors
    /// Fails if there is no such backup, or if it is damaged.
    pub fn read_stream(&self, id: &str, name: &str, to: &mut impl Write) -> io::Result<Snapshot> {
        let OpenBackup { snapshot, blobs, root } = self.open_backup(id)?;
        let file = read_directory(&blobs, &root)?.into_iter().find(|node| node.name == name);
        let file = file.ok_or_else(|| io::Error::other(format!("the backup has no file {name}")))?;

        self.read_file(&blobs, &file, to)?;
        Ok(snapshot)
    }

    fn open_backup(&self, id: &str) -> io::Result<OpenBackup<'_>> {
        let file = self.find_snapshot(id)?;
        let blobs = Blobs::load(self)?;

        let root = blobs.read_tree(file.tree)?.nodes.into_iter().find(|node| node.name == ROOT);
        let root = root.ok_or_else(|| damaged(format_args!("the backup has no directory /{ROOT}")))?;
        Ok(OpenBackup { snapshot: Snapshot::of(&file), blobs, root })
    }

    fn read_file(&self, blobs: &Blobs<'_>, file: &Node, to: &mut impl Write) -> io::Result<()> {
        let content = || file.content.iter().flatten().copied().map(Blob::data);
        if content().all(|blob| blobs.contains(blob)) {
            return self.run(blobs.indexed.dump(file, to));
        }

        // Release 0.2.0 may have stored only a blob's twin, which rustic does not look for.
        for blob in content() {
            to.write_all(&blobs.read(blob)?).map_err(|error| self.backend.take_failure().unwrap_or(error))?;
        }

        Ok(())
    }
}

fn read_directory(blobs: &Blobs<'_>, directory: &Node) -> io::Result<Vec<Node>> {
    let tree = directory.subtree.ok_or_else(|| damaged("a directory has no content"))?;
    Ok(blobs.read_tree(tree)?.nodes)
}

struct OpenBackup<'a> {
    snapshot: Snapshot,
    blobs: Blobs<'a>,
    root: Node,
}

struct Restore<'a> {
    repository: &'a Repository,
    blobs: Blobs<'a>,
    writer: TreeWriter,
    /// The first path of each file with several hard links.
    links: HashMap<FileId, Vec<u8>>,
}

impl Restore<'_> {
    /// Restores a directory's children. The writer limits the depth of the recursion.
    fn children(&mut self, directory: &Node, path: &[u8]) -> io::Result<()> {
        for node in read_directory(&self.blobs, directory)? {
            self.repository.backend.job.check()?;

            let Some(entry) = to_entry(&node, join(path, node.name().as_bytes())) else { continue };
            match entry.kind {
                Kind::File => self.file(&node, entry)?,
                Kind::Directory => {
                    let path = entry.path.clone();
                    self.writer.create(entry)?;
                    self.children(&node, &path)?;
                }
                _ => self.writer.create(entry)?,
            }
        }
        Ok(())
    }

    fn file(&mut self, node: &Node, entry: Entry) -> io::Result<()> {
        if let Some(group) = entry.link_group() {
            if let Some(first) = self.links.get(&group) {
                return self.writer.link(&entry.path, first);
            }
            self.links.insert(group, entry.path.clone());
        }

        let mut content = Content { file: self.writer.file(entry, false)?, written: 0, repository: self.repository };
        self.repository.read_file(&self.blobs, node, &mut content)?;
        if content.written != node.meta.size {
            return Err(damaged(format_args!("{:?} is incomplete", node.name)));
        }

        content.file.close()
    }
}

struct Content<'a> {
    file: OpenFile,
    written: u64,
    repository: &'a Repository,
}

impl Write for Content<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The failure is recorded, so that a full disk is not reported as a damaged repository.
        self.file
            .write_at(self.written, bytes)
            .map_err(|error| io::Error::other(self.repository.backend.fail(error)))?;
        self.written += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
