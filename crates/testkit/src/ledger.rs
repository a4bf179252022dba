//! A client's record of the writes that a database has acknowledged.
//!
//! The client is `write-ledger` in [`crate::databases::image`]. The ledger is a file of the host, which all `mesh dev`
//! nodes share, so it survives a node's power cut and still receives the writes of a partitioned node.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::{Value, json};

/// The query whose output [`missing`] takes.
pub const SELECT_IDS: &str = "SELECT id FROM writes";

/// Makes a PostgreSQL client leave a dead server within seconds, but wait for a paused one.
pub const TIMEOUTS: &str = "connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1";

/// An acknowledged write.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    /// When the client received the acknowledgement, as an [`uptime`].
    pub time: f64,
    /// The row's key.
    pub id: String,
    /// The client's node.
    pub node: String,
}

impl Write {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        Some(Self { time: words.next()?.parse().ok()?, id: words.next()?.into(), node: words.next()?.into() })
    }
}

/// The file that a client mounts at `/ledger`.
#[derive(Debug)]
pub struct Ledger(PathBuf);

impl Ledger {
    /// Creates an empty ledger that any user can write.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create(path: &Path) -> io::Result<Self> {
        fs::File::create(path)?.set_permissions(fs::Permissions::from_mode(0o666))?;
        Ok(Self(path.into()))
    }

    /// Returns a pod `client` that writes to the PostgreSQL server with this connection string.
    pub fn client_pod(&self, image: &str, node: &str, connection: &str) -> Value {
        let container = json!({
            "name": "client",
            "image": image,
            "command": ["write-ledger", "psql", "-qAt", "-vON_ERROR_STOP=1", format!("{connection} {TIMEOUTS}")],
            "env": [{ "name": "NODE", "value": node }],
            "volumeMounts": [{ "name": "ledger", "mountPath": "/ledger" }],
        });
        let volume = json!({ "name": "ledger", "hostPath": { "path": self.0, "type": "File" } });

        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": "client", "labels": { "app": "client" } },
            "spec": { "nodeName": node, "containers": [container], "volumes": [volume] },
        })
    }

    /// Returns the writes since an [`uptime`], in the order of their acknowledgements.
    ///
    /// # Errors
    /// Fails if there are none yet, so that callers can wait for one and no check passes on an empty list.
    pub fn writes_since(&self, time: f64) -> io::Result<Vec<Write>> {
        let text = fs::read_to_string(&self.0)?;

        // The client may be in the middle of the last line.
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let parse = |line| Write::parse(line).ok_or_else(|| io::Error::other(format!("invalid ledger line {line:?}")));
        let mut writes = lines.map(parse).collect::<io::Result<Vec<_>>>()?;

        writes.retain(|write| write.time >= time);
        if writes.is_empty() {
            return Err(io::Error::other(format!("{} has no write since {time:.2}", self.0.display())));
        }

        Ok(writes)
    }
}

/// Returns the writes that the output of [`SELECT_IDS`] lacks. Read the ledger before running the query.
pub fn missing<'a>(writes: &'a [Write], ids: &str) -> Vec<&'a Write> {
    let ids: BTreeSet<&str> = ids.lines().collect();
    writes.iter().filter(|write| !ids.contains(write.id.as_str())).collect()
}

/// Returns the longest time between two writes, in seconds.
pub fn longest_gap(writes: &[Write]) -> f64 {
    writes.windows(2).map(|pair| pair[1].time - pair[0].time).fold(0.0, f64::max)
}

/// Returns the seconds since the host booted, which are the same in every pod.
///
/// # Errors
/// Fails if `/proc/uptime` cannot be read.
pub fn uptime() -> io::Result<f64> {
    let text = fs::read_to_string("/proc/uptime")?;
    text.split(' ').next().unwrap_or_default().parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_lost_writes_and_gaps() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let ledger = Ledger::create(file.path()).unwrap();
        fs::write(&file, "1.00 a node-1\n2.00 b node-1\n9.00 c node-2\n10.00 d no").unwrap();

        let writes = ledger.writes_since(0.0).unwrap();
        assert_eq!(missing(&writes, "a\nc\n"), [&writes[1]]);
        assert_eq!(longest_gap(&writes), 7.0);
        assert!(ledger.writes_since(9.5).is_err());
    }
}
