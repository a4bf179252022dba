//! The protocol between the kubelet suite and `stand-in`, the only program in its images: lines of JSON over TCP.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Where the comparison listens on each node. `data/kubelet/node.sh` assigns the address.
pub const DIRECTOR_ADDRESS: &str = "10.250.0.1:7999";

/// The environment variable that identifies a container, as `CASE/CONTAINER`.
pub const ID_VARIABLE: &str = "STAND_IN";

/// The name under which the stand-in is a container's main process. It ignores its arguments.
pub const MAIN: &str = "/.stand-in/main";

/// The name under which the stand-in is a probe or hook. Its first argument is the field's name, such as `preStop`.
pub const CALL: &str = "/.stand-in/call";

/// The name under which the stand-in only holds a pod's namespaces.
pub const PAUSE: &str = "/.stand-in/pause";

/// Observed values by name, such as `env HOME` or `mount /dev/shm`.
pub type Facts = BTreeMap<String, String>;

/// The first message on a connection.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The value of [`ID_VARIABLE`].
    pub id: String,
    /// The probe or hook that is running, or `None` for a main process.
    pub call: Option<String>,
    /// When the process was created, in clock ticks since boot.
    pub created: u64,
    /// The process or HTTP request of a call.
    pub facts: Facts,
}

/// A later message from a main process.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    /// The response to [`Order::Describe`].
    View(Facts),
    /// The name of a signal that arrived.
    Signal(String),
}

/// A message to the stand-in.
#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// Serve HTTP probes and hooks on this port. Their path is `/CONTAINER/FIELD`.
    Listen(u16),
    /// Append a line to this file, if the container may.
    Append(String),
    /// Report everything that the container sees.
    Describe,
    /// Exit with this code, or return it as the result of a call.
    Exit(i32),
}

/// Sends a message with a single write, so that threads can share a socket.
///
/// # Errors
/// Fails if the peer is gone.
pub fn send(mut writer: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    writer.write_all(&line)
}

/// Waits for the next message.
///
/// # Errors
/// Fails if the peer is gone or the message is invalid.
pub fn receive<T: DeserializeOwned>(reader: &mut impl BufRead) -> io::Result<T> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// Describes the files below a directory. `enter` decides whether a path is included. Links are not followed.
pub fn list_files(dir: &Path, enter: &dyn Fn(&str) -> bool) -> Facts {
    let mut files = Facts::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = path.display().to_string();
        let Some(metadata) = entry.metadata().ok().filter(|_| enter(&name)) else { continue };

        let kind = if metadata.is_dir() {
            files.extend(list_files(&path, enter));
            "directory".to_owned()
        } else if metadata.is_file() {
            "file".to_owned()
        } else if let Ok(target) = path.read_link() {
            format!("link to {}", target.display())
        } else {
            format!("special type={:o} device={:#x}", metadata.mode() >> 12, metadata.rdev())
        };
        files.insert(name, format!("{kind} {:04o} {}:{}", metadata.mode() & 0o7777, metadata.uid(), metadata.gid()));
    }

    files
}
