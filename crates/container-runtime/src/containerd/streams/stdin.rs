//! The writing end of a command's stdin FIFO.
//!
//! The shim opens the reading end in the background, so it may not have done so when the command has started. If the
//! writer closed the FIFO before then, the input would be lost and the command would never see its end.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nix::errno::Errno;
use tokio::net::unix::pipe;

/// How often to check for the reader. The kernel has no notification for it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A FIFO whose reader may not have opened it yet.
pub(crate) struct Stdin {
    path: PathBuf,
    /// Lets the reader open the FIFO without blocking, and keeps it from seeing the end of the input.
    _writer: File,
}

impl Stdin {
    /// Opens an existing FIFO without blocking.
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        // Opening only for writing blocks unless there is a reader.
        let _reader = OpenOptions::new().read(true).write(true).open(&path)?;
        Ok(Self { _writer: OpenOptions::new().write(true).open(&path)?, path })
    }

    /// Waits until the FIFO has a reader.
    pub(crate) async fn connect(self) -> io::Result<pipe::Sender> {
        loop {
            match pipe::OpenOptions::new().open_sender(&self.path) {
                Err(error) if error.raw_os_error() == Some(Errno::ENXIO as i32) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                opened => return opened,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use nix::sys::stat::Mode;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn a_late_reader_gets_the_input_and_its_end() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("stdin");
        nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
        let stdin = Stdin::open(path.clone()).unwrap();

        let mut writing = Box::pin(async { stdin.connect().await?.write_all(b"input").await });
        let is_waiting = std::future::poll_fn(|context| Poll::Ready(writing.as_mut().poll(context).is_pending()));
        assert!(is_waiting.await);

        let reader = File::open(&path).unwrap();
        writing.await.unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "input");
    }
}
