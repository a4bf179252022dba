//! The stdio of containers. Each stream is a FIFO that the shim holds open, so it survives a restart of Mesh. The
//! logger process reads the output; see [`crate::log`].

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::containerd::sandbox::blocking;
use crate::containerd::{Containerd, Record};
use crate::log::{FIFOS, LogConfig};
use crate::{RuntimeError, labels};

/// The directory under the state directory that has a directory for each container.
pub(crate) const ROOT: &str = "io";

/// Files in a container's directory.
pub(crate) const STDIN: &str = "in";
pub(crate) const ATTACH_SOCKET: &str = "out";

/// The length of the ID prefix in socket paths, which must be short. It holds 64 bits of a hash.
const SHORT_ID: usize = 16;

/// How long the last lines of a container may delay the report of its exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// The stdio paths of a task. An unused stream has the empty path.
#[derive(Default)]
pub(crate) struct TaskStdio {
    pub(crate) stdin: String,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// An output FIFO without a logger, for a container that is never started.
pub(crate) struct IdlePipe {
    pub(crate) path: String,
    /// The shim blocks until the FIFO has a reader.
    _reader: fs::File,
}

impl IdlePipe {
    /// Creates a FIFO in `dir` and holds it open, so that a shim can open it for writing.
    pub(crate) fn create(dir: &Path) -> io::Result<Self> {
        let [stdout, _] = FIFOS;
        fs::create_dir_all(dir)?;
        let path = create_fifo(&dir.join(stdout))?;

        // A read-only open would wait for a writer.
        let reader = fs::File::options().read(true).write(true).open(&path)?;
        Ok(Self { path, _reader: reader })
    }
}

impl Containerd {
    /// Creates a container's FIFOs and starts logging them. Their directory also shows that a start was attempted.
    pub(crate) async fn create_stdio(&self, record: &Record) -> Result<TaskStdio, RuntimeError> {
        let dir = self.streams(&record.id);
        let Some(log) = record.labels.get(labels::LOG_PATH) else {
            let create = move || fs::create_dir_all(dir).map(|()| TaskStdio::default());
            return blocking("create a container's streams", create).await;
        };

        let mut config = LogConfig { attach_socket: Some(dir.join(ATTACH_SOCKET)), ..LogConfig::new(log.into()) };
        if let Some(limits) = record.labels.get(labels::LOG_LIMITS)
            && let Some((bytes, files)) = limits.split_once('/')
            && let Ok(bytes) = bytes.parse()
            && let Ok(files) = files.parse()
        {
            config.bytes_max = bytes;
            config.files_max = files;
        }

        let terminal = record.labels.contains_key(labels::TTY);
        let has_stdin = record.labels.contains_key(labels::STDIN);
        let logs = self.shared.logs.clone();
        blocking("create a container's streams", move || {
            fs::create_dir_all(&dir)?;
            let [stdout, stderr] = FIFOS.map(|name| dir.join(name));
            let stdio = TaskStdio {
                stdin: if has_stdin { create_fifo(&dir.join(STDIN))? } else { String::new() },
                stdout: create_fifo(&stdout)?,
                stderr: if terminal { String::new() } else { create_fifo(&stderr)? },
            };

            // A terminal merges both streams into stdout.
            config.input = Some([stdout, if terminal { "/dev/null".into() } else { stderr }]);
            logs.start(&dir, &config)?;
            Ok(stdio)
        })
        .await
    }

    /// Returns the directory of a container's streams.
    pub(crate) fn streams(&self, id: &str) -> PathBuf {
        self.shared.config.state.join(ROOT).join(id.get(..SHORT_ID).unwrap_or(id))
    }

    /// Takes over the logs of any logger that has died.
    pub(crate) async fn resume_logs(&self) {
        let logs = self.shared.logs.clone();
        // This fails only at shutdown.
        let _ = spawn_blocking(move || logs.resume()).await;
    }

    /// Completes the log of a container that has no task, and removes its streams. Anything left over disappears at the
    /// next boot.
    pub(crate) async fn remove_streams(&self, id: &str) {
        let dir = self.streams(id);
        let logs = self.shared.logs.clone();

        let removed = spawn_blocking(move || logs.finish(&dir).and_then(|()| fs::remove_dir_all(dir)));
        if timeout(FLUSH_TIMEOUT, removed).await.is_err() {
            tracing::warn!(container = id, "the log of an exited container is still being written");
        }
    }
}

/// Creates a FIFO, or reuses one from an earlier start, and returns its path.
fn create_fifo(path: &Path) -> io::Result<String> {
    match mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(Errno::EEXIST) => Ok(path.display().to_string()),
        Err(error) => Err(error.into()),
    }
}
