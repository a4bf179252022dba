//! Copies one container's output to its log file and to attached clients. A full disk loses lines but never blocks the
//! container.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use progress::WatchedThread;
use serde::{Deserialize, Serialize};

use super::assemble::Assembler;
use super::attach_server::AttachServer;
use super::line::{self, Stream};
use super::rotate::RotatingFile;

/// Bytes per read, the default capacity of a pipe.
const READ_BYTES: usize = 64 * 1024;

/// The stdout and stderr that containerd passes to a logger that it starts.
const INHERITED: [&str; 2] = ["/proc/self/fd/3", "/proc/self/fd/4"];

/// The default rotation size, the kubelet's `containerLogMaxSize`.
const FILE_BYTES_MAX: u64 = 10 * 1024 * 1024;

/// The default number of files kept: the kubelet's `containerLogMaxFiles`.
const FILES_MAX: usize = 5;

/// The source and destination of a container's output. Other releases read and write its JSON form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct LogConfig {
    /// The file to write.
    pub(crate) path: PathBuf,
    /// The file size in bytes at which the log is rotated.
    pub(crate) bytes_max: u64,
    /// Files to keep, including the current one.
    pub(crate) files_max: usize,
    /// The socket for attach clients.
    #[serde(rename = "audience", default, skip_serializing_if = "Option::is_none")]
    pub(crate) attach_socket: Option<PathBuf>,
    /// FIFOs for stdout and stderr, used instead of containerd's descriptors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) input: Option<[PathBuf; 2]>,
    /// The host ID of root in the container's user namespace. A container that writes directly to containerd's
    /// descriptors can open `/dev/stdout` only if it owns them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<u32>,
}

impl LogConfig {
    /// Creates a configuration with the default limits of 10 MiB and five files.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, bytes_max: FILE_BYTES_MAX, files_max: FILES_MAX, attach_socket: None, input: None, owner: None }
    }
}

/// A stream that has not ended.
struct Source {
    pipe: File,
    stream: Stream,
    assembler: Assembler,
}

/// The open streams and log of one container.
pub(super) struct Pump {
    sources: Vec<Source>,
    attach: Option<AttachServer>,
    log: RotatingFile,
    watched: WatchedThread,
}

impl Pump {
    /// Opens the log file, the attach socket and the container's two output pipes, without waiting for a writer.
    pub(super) fn open(config: &LogConfig) -> io::Result<Self> {
        let log = RotatingFile::open(config.path.clone(), config.bytes_max, config.files_max);
        let log = log.map_err(with_path(&config.path))?;
        let attach = match &config.attach_socket {
            Some(path) => Some(AttachServer::open(path).map_err(with_path(path))?),
            None => None,
        };

        let paths = config.input.clone().unwrap_or_else(|| INHERITED.map(PathBuf::from));
        let mut sources = Vec::new();
        for (path, stream) in paths.iter().zip([Stream::Stdout, Stream::Stderr]) {
            let pipe = OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path);
            let pipe = pipe.map_err(with_path(path))?;
            if config.input.is_none() && config.owner.is_some() {
                // If this fails, the container can still write to the descriptors that it inherits.
                let _ = fchown(&pipe, config.owner, config.owner);
            }
            sources.push(Source { pipe, stream, assembler: Assembler::new(stream) });
        }

        Ok(Self { sources, attach, log, watched: WatchedThread::new("log") })
    }

    /// Copies until both streams have ended.
    pub(super) fn run(mut self) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        while !self.sources.is_empty() {
            // `ready` has a flag for each source, in order, and then one for the attach socket.
            let mut ready = self.wait()?.into_iter();

            // `copy` needs all of `self`, so the sources are moved out meanwhile.
            let mut sources = std::mem::take(&mut self.sources);
            sources.retain_mut(|source| {
                let is_ready = ready.next() == Some(true);
                if is_ready { self.copy(source, &mut buffer) } else { true }
            });
            self.sources = sources;

            if let Some(attach) = &mut self.attach
                && ready.next() == Some(true)
            {
                attach.accept();
            }
        }

        Ok(())
    }

    /// Waits, and returns whether each source and then the attach socket is ready. Reading a FIFO that has not had a
    /// writer yet would look like its end, but Linux does not report such a FIFO as ready.
    fn wait(&self) -> io::Result<Vec<bool>> {
        let pipes = self.sources.iter().map(|source| source.pipe.as_fd());
        let fds = pipes.chain(self.attach.as_ref().map(AsFd::as_fd));
        let mut fds: Vec<PollFd<'_>> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();

        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => Ok(fds.iter().map(|fd| fd.any().unwrap_or(true)).collect()),
            Err(error) => Err(error.into()),
        }
    }

    /// Copies one chunk, and returns whether the stream continues.
    fn copy(&mut self, source: &mut Source, buffer: &mut [u8]) -> bool {
        let chunk = match source.pipe.read(buffer) {
            Ok(read) => &buffer[..read],
            Err(error) if matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => return true,
            Err(_) => &[],
        };

        let now = clock::now();
        let time = line::format_time(now);
        let mut entries = Vec::new();
        if chunk.is_empty() {
            source.assembler.finish(&time, &mut entries);
        } else {
            source.assembler.push(chunk, &time, &mut entries);
        }

        if let Some(attach) = &mut self.attach {
            attach.broadcast(source.stream, chunk);
        }
        if !entries.is_empty() {
            // Only this part is watched, so that a slow attach client cannot get the logger killed.
            let _busy = self.watched.busy();

            // There is nowhere to report the error, because the log itself is what failed.
            let _ = self.log.write(&entries, now);
        }

        !chunk.is_empty()
    }
}

fn with_path(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot use {}: {error}", path.display()))
}
