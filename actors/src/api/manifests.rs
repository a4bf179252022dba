//! Applies the manifests in a directory of this node, when it starts and whenever a file changes.
//!
//! Only a voter does so, because it applies them with the permissions of an administrator. Nothing is ever deleted, so
//! a truncated or removed file cannot destroy data.

pub mod files;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use api::kinds::Kind;
use api::kinds::event::CORE_EVENT;
use api::meta;
use api_json::{Value, json};
use apiserver::{ApiServer, Client};
use auth::User;
use futures::future::BoxFuture;
use node_base::handles::{LocalApi, LocalNode};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::{debug, info, warn};

/// Interval between scans, as in k3s. A file that failed is also retried then.
const PERIOD: Duration = Duration::from_secs(15);

/// A newer file may still be being written.
const SETTLE: Duration = Duration::from_secs(1);

pub(crate) fn rules() -> Rules<()> {
    Rules { name: "manifests", deadline: Duration::from_secs(600), resync: Some((PERIOD, vec![()])) }
}

/// Changes when a file is written.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    modified: SystemTime,
    size: u64,
}

impl Version {
    fn of(path: &Path) -> io::Result<Self> {
        let file = fs::metadata(path)?;
        Ok(Self { modified: file.modified()?, size: file.len() })
    }
}

/// The last attempt to apply a file.
#[derive(PartialEq, Eq)]
struct Attempt {
    version: Version,
    errors: Vec<String>,
}

/// The actor that applies the directory.
pub(crate) struct Manifests {
    node: LocalNode,
    api: LocalApi,
    attempts: Mutex<BTreeMap<PathBuf, Attempt>>,
}

/// Returns a client with the permissions of an administrator.
#[must_use]
pub fn client(server: &ApiServer) -> Client {
    server.client().as_user(User::new("system:mesh:manifests", &["system:masters"]), "mesh-manifests")
}

/// Returns an object's kind and its namespace, which defaults to `default`. Returns `None` if the kind is not served.
#[must_use]
pub fn locate<'a>(server: &ApiServer, object: &'a Value) -> Option<(Kind, &'a str)> {
    let (group, version) = meta::api_version(object).split_once('/').unwrap_or(("", meta::api_version(object)));
    let kind = server.catalog().borrow().by_kind(group, version, meta::kind(object))?.clone();

    if !kind.namespaced() {
        return Some((kind, ""));
    }
    match meta::namespace(object) {
        "" => Some((kind, "default")),
        namespace => Some((kind, namespace)),
    }
}

fn scan(directory: &Path) -> io::Result<BTreeMap<PathBuf, Version>> {
    let paths = match files::list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };

    let mut versions = BTreeMap::new();
    for path in paths {
        // The file may have been removed since it was listed.
        if let Ok(version) = Version::of(&path) {
            versions.insert(path, version);
        }
    }
    Ok(versions)
}

impl Manifests {
    pub(crate) fn new(node: LocalNode, api: LocalApi) -> Self {
        Self { node, api, attempts: Mutex::default() }
    }

    /// Applies each file that is new, has changed or failed last time. Reports an outcome only if it differs from the
    /// last one.
    async fn sync(&self) -> Result<Next, Error> {
        let directory = self.node.config.manifests.clone();
        let versions = tokio::task::spawn_blocking(move || scan(&directory)).await?;
        let versions = versions.map_err(|error| format!("{}: {error}", self.node.config.manifests.display()))?;

        let mut attempts = self.attempts.lock().await;
        attempts.retain(|path, _| versions.contains_key(path));

        let mut next = Next::Done;
        for (path, version) in versions {
            if clock::machine().duration_since(version.modified).is_ok_and(|age| age < SETTLE) {
                next = Next::After(SETTLE);
                continue;
            }

            let previous = attempts.get(&path);
            if previous.is_some_and(|previous| previous.version == version && previous.errors.is_empty()) {
                continue;
            }

            let server = self.api.get().map(|serving| serving.server);
            let errors = match &server {
                Some(server) => apply(server, &path).await,
                // A voter's API server starts shortly after the node.
                None if self.node.started_at.elapsed() < PERIOD => return Ok(Next::After(SETTLE)),
                None => vec!["only a voter applies manifests, and this node is not one".to_owned()],
            };

            let attempt = Attempt { version, errors };
            if previous != Some(&attempt) {
                self.report(server.as_ref(), &path, &attempt.errors).await;
            }
            attempts.insert(path, attempt);
        }
        Ok(next)
    }

    async fn report(&self, server: Option<&ApiServer>, path: &Path, errors: &[String]) {
        let (severity, reason, message) = match errors.first() {
            None => ("Normal", "AppliedManifest", format!("applied {}", path.display())),
            Some(error) => ("Warning", "ApplyManifestFailed", format!("{}: {error:.800}; retrying", path.display())),
        };
        if errors.is_empty() {
            info!("{message}")
        } else {
            warn!(errors = errors.len(), "{message}")
        }

        let Some(server) = server else { return };
        let name = &self.node.name;
        let now = meta::time(clock::now());
        let event = json!({
            "metadata": { "generateName": format!("{name}-manifest-") },
            "involvedObject": { "kind": "Node", "name": name, "uid": name },
            "source": { "component": "manifests", "host": name },
            "type": severity,
            "reason": reason,
            "message": message,
            "count": 1,
            "firstTimestamp": now,
            "lastTimestamp": now,
        });

        if let Err(error) = client(server).create(&CORE_EVENT, "default", &event).await {
            debug!(%error, "failed to record an event");
        }
    }
}

/// Applies every object, even after an error, because a later one may define what an earlier one needs. Returns the
/// errors.
async fn apply(server: &ApiServer, path: &Path) -> Vec<String> {
    let owned = path.to_owned();
    let objects = match tokio::task::spawn_blocking(move || files::read(&owned)).await {
        Ok(Ok(objects)) => objects,
        Ok(Err(error)) => return vec![error.to_string()],
        Err(panic) => return vec![panic.to_string()],
    };

    let client = client(server);
    let mut errors = Vec::new();
    for object in &objects {
        let name = format!("{} {}", meta::kind(object), meta::name(object));
        let Some((kind, namespace)) = locate(server, object) else {
            errors.push(format!("{name}: the kind is not served in {}; install its CRD", meta::api_version(object)));
            continue;
        };

        match client.apply(&kind, namespace, object, false).await {
            Ok(warnings) => {
                for warning in warnings {
                    warn!(file = %path.display(), object = name, "{warning}");
                }
            }
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }
    errors
}

impl Work for Manifests {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
