//! Watches the objects that a kubectl command has read, so that the command is repeated only after one has changed.

use std::collections::BTreeSet;
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::{Access, Connection};

/// Makes kubectl log the URL and status of each request.
pub(crate) const LOG_REQUESTS: &str = "-v=6";

/// How long a server may take to start a watch.
const OPEN_LIMIT: Duration = Duration::from_secs(5);

/// Lists of objects, each as a URL path and a query to which parameters can be appended.
pub(crate) type Collections = BTreeSet<String>;

/// Returns the collections that a command read, given its request log.
///
/// Returns `None` if the command's result can change without a watch event: after a failed request, a write, or a read
/// of a subresource such as a log.
pub(crate) fn collections_read(log: &str) -> Option<Collections> {
    let mut collections = Collections::new();

    for line in log.lines().filter(|line| line.contains("round_trippers.go")) {
        let has_result = line.contains("200 OK") || line.contains("404 Not Found");
        if !line.contains("GET") || !has_result {
            return None;
        }

        let url = line.split_once("https://")?.1.split([' ', '"']).next()?;
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        let resource = match segments.as_slice() {
            ["api", _, rest @ ..] | ["apis", _, _, rest @ ..] => rest,
            ["api" | "apis" | "version"] => continue,
            _ => return None,
        };

        match resource {
            // Discovery.
            [] => {}
            [_] | ["namespaces", _, _] => {
                let selectors: Vec<&str> = query.split('&').filter(|part| part.contains("Selector=")).collect();
                collections.insert(format!("/{}?{}", segments.join("/"), selectors.join("&")));
            }
            [_, name] | ["namespaces", _, _, name] => {
                let parent = segments[..segments.len() - 1].join("/");
                collections.insert(format!("/{parent}?fieldSelector=metadata.name%3D{name}"));
            }
            _ => return None,
        }
    }

    (!collections.is_empty()).then_some(collections)
}

/// Open watches, which are closed on drop.
pub(crate) struct Watches {
    sockets: Vec<TcpStream>,
    changes: Receiver<()>,
}

impl Watches {
    /// Starts watching for changes from now on.
    ///
    /// # Errors
    /// Fails if the server is down or a collection cannot be watched.
    pub(crate) fn open(access: &Access, collections: &Collections) -> Result<Self> {
        let (changed, changes) = sync_channel(1);
        let mut watches = Self { sockets: Vec::new(), changes };

        for collection in collections {
            watches.sockets.push(watch(access, collection, changed.clone())?);
        }

        Ok(watches)
    }

    /// Returns whether an object changes, or a watch ends, within `limit`.
    pub(crate) fn wait(self, limit: Duration) -> bool {
        self.changes.recv_timeout(limit).is_ok()
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        for socket in &self.sockets {
            // The server may have closed it already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

fn watch(access: &Access, collection: &str, changed: SyncSender<()>) -> Result<TcpStream> {
    let mut connection = Connection::open(access, access.server, OPEN_LIMIT)?;
    let list = connection.request("GET", &format!("{collection}&limit=1"), "application/json", b"")?.json();
    let revision = list["metadata"]["resourceVersion"].as_str().context("the list has no resource version")?;

    let response = connection.follow(&format!("{collection}&watch=1&resourceVersion={revision}"))?;
    ensure!(response.code == 200, "cannot watch {collection}: {}", response.code);

    let socket = connection.socket()?;
    socket.set_read_timeout(None)?;
    std::thread::spawn(move || {
        // An event and a broken watch both call for another check. If the channel is full, one is already due.
        let _ = connection.line();
        let _ = changed.try_send(());
    });

    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_of_objects_are_watched() {
        let cases = [
            ("GET", "/api/v1/nodes?limit=500", "200 OK", Some("/api/v1/nodes?")),
            ("GET", "/api/v1/pods?labelSelector=a&limit=500", "200 OK", Some("/api/v1/pods?labelSelector=a")),
            ("GET", "/api/v1/namespaces/a", "200 OK", Some("/api/v1/namespaces?fieldSelector=metadata.name%3Da")),
            (
                "GET",
                "/apis/batch/v1/namespaces/a/jobs/b",
                "404 Not Found",
                Some("/apis/batch/v1/namespaces/a/jobs?fieldSelector=metadata.name%3Db"),
            ),
            ("GET", "/api/v1/namespaces/a/pods/b/log", "200 OK", None),
            ("GET", "/api/v1/nodes", "503 Service Unavailable", None),
            ("GET", "/apis/apps/v1?timeout=32s", "200 OK", None),
            ("GET", "/mesh/v1/logs", "200 OK", None),
            ("DELETE", "/api/v1/nodes/a", "200 OK", None),
        ];

        for (verb, path, status, expected) in cases {
            let url = format!("https://127.0.0.1:6443{path}");
            let plain = format!("I0101 1 round_trippers.go:553] {verb} {url} {status} in 1 milliseconds");
            let structured = format!(r#"I0101 1 round_trippers.go:632] verb="{verb}" url="{url}" status="{status}""#);

            for log in [plain, structured] {
                assert_eq!(collections_read(&log), expected.map(|path| [path.to_owned()].into()), "{log}");
            }
        }
    }
}
