//! Copies a directory tree to another node in passes, each of which sends only what changed since the previous one.
//!
//! The sender remembers a complete pass in a manifest. Of a large file, it sends only the blocks whose hashes differ
//! from the receiver's, so an interrupted copy also resumes cheaply. The copy is exact after a pass without writers.
//!
//! **Stable wire format**, version 1: a version byte, then the frames of `Change` one way and of `Reply` the other.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::iter::Peekable;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::entry::{Entry, FileId, Kind, Time, read_frame, write_frame};
use crate::job::Job;
use crate::manifest::{self, ManifestWriter};
use crate::scan::{open_file, scan, settle_tree};
use crate::writer::{OpenFile, TreeWriter, is_zero};

const VERSION: u8 = 1;

/// The unit in which files are compared and sent, in bytes.
const BLOCK: u64 = 1 << 20;

/// Comparing costs a round trip, so smaller files are always sent whole.
const COMPARE_BYTES_MIN: u64 = 4 * BLOCK;

const BUFFER_BYTES: usize = 64 << 10;

/// A message from the sender.
#[derive(Debug, Serialize, Deserialize)]
enum Change {
    /// A file that the previous pass sent and that is unchanged.
    Keep(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Anything except a regular file.
    Create(Entry),
    Link {
        path: Vec<u8>,
        to: Vec<u8>,
    },
    /// A regular file, followed by its blocks and [`Change::End`]. With `compare`, the receiver first sends its hashes.
    File {
        entry: Entry,
        compare: bool,
    },
    Block {
        offset: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// The end of a file or of the tree.
    End,
}

/// A message from the receiver.
#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    /// The number of hashes that follow.
    Blocks(u64),
    Hash(Vec<u8>),
    /// The tree is complete and on disk.
    Done,
    Failed(String),
}

/// One pass over a tree.
#[derive(Clone, Copy, Debug)]
pub struct Pass<'a> {
    /// The tree to send.
    pub root: &'a Path,
    /// Where the manifest is kept between passes.
    pub manifest: &'a Path,
    /// Whether the writers have stopped. A change during the last pass is an error.
    pub is_last: bool,
}

/// Sends a tree to [`receive`], and returns the bytes of file content that it sent.
///
/// # Errors
/// Fails if either side fails. The pass can be repeated.
pub fn send(pass: Pass<'_>, from: impl Read, to: impl Write, job: &Job) -> io::Result<u64> {
    // A missing or damaged manifest only causes more files to be sent.
    let previous = File::open(pass.manifest).ok().into_iter().flat_map(manifest::read).map_while(Result::ok);

    // After an interrupted pass, the receiver's tree no longer matches the manifest.
    crate::volume_dir::remove(pass.manifest)?;

    let work = pass.manifest.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let root = File::open(pass.root)?;
    let settled = if pass.is_last { Time::NEVER } else { settle_tree(&root, work)? };
    let (file, temporary) = tempfile::NamedTempFile::new_in(work)?.into_parts();

    let mut sender = Sender {
        from: BufReader::new(from),
        to: BufWriter::with_capacity(BUFFER_BYTES, to),
        previous: previous.peekable(),
        next: ManifestWriter::new(file),
        links: HashMap::new(),
        job,
        is_last: pass.is_last,
        sent: 0,
    };
    sender.send_tree(&root, settled)?;
    sender.next.finish()?;

    // The last pass does not know which files are recent, so its manifest cannot be trusted later.
    if !pass.is_last {
        fs::rename(temporary.keep()?, pass.manifest)?;
    }
    Ok(sender.sent)
}

/// Runs a pass into an existing directory on this machine.
pub(crate) fn copy(pass: Pass<'_>, into: &Path, job: &Job) -> io::Result<()> {
    let (changes_in, changes_out) = io::pipe()?;
    let (replies_in, replies_out) = io::pipe()?;

    std::thread::scope(|scope| {
        // The receiver replies with its error, which the sender returns.
        scope.spawn(|| receive(Ok(into.to_owned()), changes_in, replies_out, || Ok(())));
        send(pass, replies_in, changes_out, job).map(drop)
    })
}

struct Sender<'a, R, W: Write, P: Iterator> {
    from: BufReader<R>,
    to: BufWriter<W>,
    previous: Peekable<P>,
    next: ManifestWriter,
    /// The first path of each file with several hard links.
    links: HashMap<FileId, Vec<u8>>,
    job: &'a Job,
    is_last: bool,
    sent: u64,
}

impl<R: Read, W: Write, P: Iterator<Item = Entry>> Sender<'_, R, W, P> {
    fn send_tree(&mut self, root: &File, settled: Time) -> io::Result<()> {
        self.to.write_all(&[VERSION])?;
        let is_quiet = scan(root, settled, self.job, &mut |entry, dir, _| self.send_entry(entry, dir))?;
        if self.is_last && !is_quiet {
            return Err(still_written());
        }

        self.send(&Change::End)?;
        match self.reply()? {
            Reply::Done => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends an entry as a hard link, as unchanged or in full, and adds it to the next manifest. A file that has
    /// vanished is left out.
    fn send_entry(&mut self, entry: &Entry, dir: &File) -> io::Result<()> {
        let is_unchanged = self.is_unchanged(entry);
        let first_link = entry.link_group().and_then(|group| self.links.get(&group)).cloned();

        if let Some(to) = first_link {
            self.send(&Change::Link { path: entry.path.clone(), to })?;
        } else if is_unchanged && entry.kind != Kind::Directory {
            self.send(&Change::Keep(entry.path.clone()))?;
        } else if entry.kind == Kind::File {
            let name = Path::new(entry.path().file_name().unwrap_or_default());
            match open_file(dir, name)? {
                Some(file) => self.send_file(entry, &file)?,
                None if self.is_last => return Err(still_written()),
                None => return Ok(()),
            }
        } else {
            self.send(&Change::Create(entry.clone()))?;
        }

        if let Some(group) = entry.link_group() {
            self.links.entry(group).or_insert_with(|| entry.path.clone());
        }
        self.next.push(entry)
    }

    /// Returns whether the previous pass sent this entry as it is now. It must be called in the order of a scan.
    fn is_unchanged(&mut self, entry: &Entry) -> bool {
        while self.previous.next_if(|old| old.path() < entry.path()).is_some() {}
        self.previous.peek().is_some_and(|old| old == entry && !old.is_recent)
    }

    fn send_file(&mut self, entry: &Entry, file: &File) -> io::Result<()> {
        let size = entry.stamp.size;
        let compare = size >= COMPARE_BYTES_MIN;
        self.send(&Change::File { entry: entry.clone(), compare })?;

        // All hashes are read before any block is sent. Otherwise both sides could wait for the other to read.
        let differs = if compare { self.compare(file, size)? } else { Vec::new() };
        for (index, offset) in (0..size).step_by(BLOCK as usize).enumerate() {
            let receiver_has_block = index < differs.len();
            if receiver_has_block && !differs[index] {
                continue;
            }

            self.job.check()?;
            let bytes = read_block(file, offset, size)?;

            // A block that the receiver lacks is a hole, which already reads as zeros.
            if receiver_has_block || !is_zero(&bytes) {
                self.job.throttle(bytes.len())?;
                self.sent += bytes.len() as u64;
                self.send(&Change::Block { offset, bytes })?;
            }
        }

        self.send(&Change::End)
    }

    /// Returns whether each block that the receiver already has differs.
    fn compare(&mut self, file: &File, size: u64) -> io::Result<Vec<bool>> {
        let count = match self.reply()? {
            Reply::Blocks(count) if count <= size.div_ceil(BLOCK) => count,
            other => return Err(unexpected(&other)),
        };

        let mut differs = Vec::new();
        for index in 0..count {
            self.job.check()?;
            let local_hash = digest(&SHA256, &read_block(file, index * BLOCK, size)?);
            match self.reply()? {
                Reply::Hash(hash) => differs.push(hash != local_hash.as_ref()),
                other => return Err(unexpected(&other)),
            }
        }
        Ok(differs)
    }

    fn send(&mut self, change: &Change) -> io::Result<()> {
        write_frame(&mut self.to, change).map_err(|error| self.explain(error))
    }

    fn reply(&mut self) -> io::Result<Reply> {
        self.to.flush().map_err(|error| self.explain(error))?;
        read_frame(&mut self.from).map_err(|error| crate::context(error, "the receiving node did not reply"))
    }

    /// A receiver that fails reports why and then stops reading. Returns its reason instead of the write error.
    fn explain(&mut self, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::Other {
            return error;
        }

        match read_frame(&mut self.from) {
            Ok(reply @ Reply::Failed(_)) => unexpected(&reply),
            _ => crate::context(error, "sending to the receiving node"),
        }
    }
}

fn still_written() -> io::Error {
    io::Error::other("the volume changed after its pods stopped; stop the process on the host that writes to it")
}

fn unexpected(reply: &Reply) -> io::Error {
    match reply {
        Reply::Failed(reason) => io::Error::other(format!("the receiving node failed: {reason}")),
        _ => io::Error::other("the receiving node sent an unexpected reply"),
    }
}

/// Reads the block at `offset` of a file of `size` bytes. It is shorter if the file has shrunk.
fn read_block(file: &File, offset: u64, size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; BLOCK.min(size - offset) as usize];
    let mut length = 0;
    while length < bytes.len() {
        match file.read_at(&mut bytes[length..], offset + length as u64)? {
            0 => bytes.truncate(length),
            more => length += more,
        }
    }
    Ok(bytes)
}

/// Receives one pass into a directory. `complete` runs once the tree is on disk, before the sender is told so.
///
/// # Errors
/// Fails if the stream is invalid or the tree cannot be written. The sender gets the message.
pub fn receive(
    root: io::Result<PathBuf>,
    from: impl Read,
    mut to: impl Write,
    complete: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    let result = root.and_then(|root| receive_tree(&root, &mut from, &mut to)).and_then(|()| complete());

    let reply = match &result {
        Ok(()) => Reply::Done,
        Err(error) => Reply::Failed(error.to_string()),
    };
    let replied = reply_with(&mut to, &reply);
    result.and(replied)
}

fn reply_with(to: &mut impl Write, reply: &Reply) -> io::Result<()> {
    let mut frame = Vec::new();
    write_frame(&mut frame, reply)?;
    to.write_all(&frame)?;
    to.flush()
}

fn receive_tree(root: &Path, from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    let mut version = [0];
    from.read_exact(&mut version)?;
    if version != [VERSION] {
        return Err(io::Error::other(format!("transfer version {} is not supported; upgrade this node", version[0])));
    }

    let Change::Create(entry) = read_frame(from)? else { return Err(out_of_order()) };
    let mut writer = TreeWriter::new(root, entry)?;
    loop {
        match read_frame(from)? {
            Change::Keep(path) => writer.keep(&path)?,
            Change::Create(entry) => writer.create(entry)?,
            Change::Link { path, to } => writer.link(&path, &to)?,
            Change::File { entry, compare } => receive_file(writer.file(entry, compare)?, compare, from, to)?,
            Change::Block { .. } => return Err(out_of_order()),
            Change::End => return writer.finish(),
        }
    }
}

fn receive_file(file: OpenFile, compare: bool, from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    if compare {
        reply_with(to, &Reply::Blocks(file.kept.div_ceil(BLOCK)))?;
        for offset in (0..file.kept).step_by(BLOCK as usize) {
            let hash = digest(&SHA256, &read_block(&file.file, offset, file.kept)?);
            reply_with(to, &Reply::Hash(hash.as_ref().to_vec()))?;
        }
    }

    loop {
        match read_frame(from)? {
            Change::Block { offset, bytes } => file.write_at(offset, &bytes)?,
            Change::End => return file.close(),
            _ => return Err(out_of_order()),
        }
    }
}

fn out_of_order() -> io::Error {
    io::Error::other("the sending node sent an unexpected message")
}

#[cfg(test)]
mod tests;
