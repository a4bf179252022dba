//! The logger process, which writes a container's output to its log file.
//!
//! containerd starts one for each container (`binary://`; see
//! <https://github.com/containerd/containerd/blob/main/docs/content-flow.md> and its logging package). The output
//! arrives on file descriptors 3 and 4, and writing to 5 signals readiness. The logger exits when both streams end,
//! independently of the process that started the container. A full disk loses lines but never blocks the container.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::thread;

use nix::sys::signal::{SigSet, Signal};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::assemble::Assembler;
use super::attach_server::AttachServer;
use super::line::{self, Stream};
use super::rotate::RotatingFile;

/// Bytes per read, the default capacity of a pipe.
const READ_BYTES: usize = 64 * 1024;

/// The file descriptors that containerd passes.
const STDOUT: &str = "/proc/self/fd/3";
const STDERR: &str = "/proc/self/fd/4";
const READY: &str = "/proc/self/fd/5";

/// The default rotation size, the kubelet's `containerLogMaxSize`.
const FILE_BYTES_MAX: u64 = 10 * 1024 * 1024;

/// The default number of files kept: the kubelet's `containerLogMaxFiles`.
const FILES_MAX: usize = 5;

/// The logger's subcommand name.
pub(crate) const SUBCOMMAND: &str = "logger";

/// The logger's configuration, passed as one JSON argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LoggerConfig {
    /// The file to write.
    pub path: PathBuf,
    /// The file size in bytes at which the log is rotated.
    pub bytes_max: u64,
    /// Files to keep, including the current one.
    pub files_max: usize,
    /// The socket for attach clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<PathBuf>,
    /// FIFOs for stdout and stderr, used instead of containerd's descriptors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<[PathBuf; 2]>,
    /// The host ID of root in the container's user namespace. The container can open `/dev/stdout` only if it owns the
    /// pipe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<u32>,
}

impl LoggerConfig {
    /// Creates a configuration with the default limits of 10 MiB and five files.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        Self { path, bytes_max: FILE_BYTES_MAX, files_max: FILES_MAX, audience: None, input: None, owner: None }
    }

    /// Returns the URI that makes containerd run `<program> logger <config>`.
    ///
    /// The query has a single pair, because containerd passes several in arbitrary order.
    #[must_use]
    pub(crate) fn uri(&self, program: &Path) -> String {
        let config = serde_json::to_string(self).expect("log paths are valid UTF-8");
        format!(
            "binary://{}?{SUBCOMMAND}={}",
            percent_encode(&program.to_string_lossy(), b"/"),
            percent_encode(&config, b"")
        )
    }
}

/// The reason why a logger failed.
#[derive(Debug, thiserror::Error)]
pub enum LoggerError {
    /// The argument is not a [`LoggerConfig`].
    #[error("invalid logger configuration; this command is internal and is started by containerd")]
    Config(#[source] serde_json::Error),
    /// A log file or one of containerd's descriptors cannot be used.
    #[error("cannot use {path}")]
    Open {
        /// The path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Runs a logger until the container's output ends. `config` is the argument after `logger`.
///
/// # Errors
/// Fails if the logger cannot start, in which case the container does not start either.
pub(crate) fn logger_main(config: &str) -> Result<(), LoggerError> {
    let config: LoggerConfig = serde_json::from_str(config).map_err(LoggerError::Config)?;
    block_signals();
    let open = |path: &Path, options: &OpenOptions| {
        options.open(path).map_err(|source| LoggerError::Open { path: path.into(), source })
    };
    let descriptors = || [STDOUT, STDERR].map(PathBuf::from);
    let [stdout, stderr] = config.input.clone().unwrap_or_else(descriptors);
    let audience = match &config.audience {
        Some(path) => AttachServer::open(path).map_err(|source| LoggerError::Open { path: path.clone(), source })?,
        None => AttachServer::none(),
    };
    let file = RotatingFile::open(config.path.clone(), config.bytes_max, config.files_max)
        .map_err(|source| LoggerError::Open { path: config.path, source })?;
    if let Some(owner) = config.owner {
        for path in [&stdout, &stderr] {
            // With a terminal there is only one stream.
            let _ = chown(path, Some(owner), Some(owner));
        }
    }
    if config.input.is_none() {
        let ready = open(Path::new(READY), OpenOptions::new().write(true))?.write_all(&[0]);
        ready.map_err(|source| LoggerError::Open { path: READY.into(), source })?;
    }
    let file = Mutex::new(file);
    // Opening a FIFO blocks until it has a writer.
    let log = |path: &Path, stream| {
        copy((open(path, OpenOptions::new().read(true))?, stream), &file, &audience);
        Ok(())
    };
    thread::scope(|scope| {
        let first = scope.spawn(|| log(&stdout, Stream::Stdout));
        let second = log(&stderr, Stream::Stderr);
        first.join().unwrap_or(Ok(())).and(second)
    })
}

/// Blocks termination signals. containerd sends SIGTERM after closing the pipes, but their remaining data must still be
/// written.
fn block_signals() {
    let signals: SigSet = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP].into_iter().collect();
    // This fails only for an invalid argument.
    let _ = signals.thread_block();
}

fn copy((mut from, stream): (File, Stream), file: &Mutex<RotatingFile>, audience: &AttachServer) {
    let (mut assembler, mut entries) = (Assembler::new(stream), Vec::new());
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let read = match from.read(&mut buffer) {
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(_) => 0,
        };
        let now = clock::now();
        let time = line::format_time(now);
        if read == 0 {
            assembler.finish(&time, &mut entries);
        } else {
            assembler.push(&buffer[..read], &time, &mut entries);
        }
        audience.broadcast(stream, &buffer[..read]);
        if !entries.is_empty() {
            // There is nowhere to report the error, because the log itself is what failed.
            let _ = file.lock().write(&entries, now);
            entries.clear();
        }
        if read == 0 {
            return;
        }
    }
}

/// Percent-encodes everything except letters, digits, `-_.` and `keep`.
fn percent_encode(text: &str, keep: &[u8]) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_.".contains(&byte) || keep.contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_has_a_single_query_pair() {
        let config = LoggerConfig { bytes_max: 5, files_max: 2, ..LoggerConfig::new("/var/log/a b/0.log".into()) };
        assert_eq!(
            config.uri(Path::new("/opt/my mesh")),
            "binary:///opt/my%20mesh?logger=%7B%22path%22%3A%22%2Fvar%2Flog%2Fa%20b%2F0.log%22%2C%22bytesMax%22%3A5%2C%22filesMax%22%3A2%7D"
        );
    }

    #[test]
    fn rejects_invalid_argument() {
        for wrong in ["", "{}", r#"{"path":"/x","bytesMax":1,"filesMax":1,"more":1}"#] {
            assert!(matches!(logger_main(wrong), Err(LoggerError::Config(_))), "{wrong}");
        }
    }
}
