//! Applies the manifests in a directory of this node, when it starts and whenever a file changes.
//!
//! Only a voter does so, because it applies them with the permissions of an administrator. Nothing is ever deleted, so
//! a truncated or removed file cannot destroy data.

pub mod files;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use api::kinds::Kind;
use api::kinds::event::CORE_EVENT;
use api::meta;
use api_json::{Value, json};
use apiserver::{ApiServer, Client};
use auth::User;
use futures::future::BoxFuture;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::{debug, info, warn};

use crate::context::Context;

/// Interval between scans, as in k3s. A file that failed is also retried then.
const PERIOD: Duration = Duration::from_secs(15);

/// A newer file may still be being written.
const SETTLE: Duration = Duration::from_secs(1);

pub(crate) fn rules() -> Rules<()> {
    Rules { name: "manifests", deadline: Duration::from_secs(600), resync: Some((PERIOD, vec![()])) }
}

/// A file's modification time and size.
type Version = (SystemTime, u64);

/// The version of a file when it was last applied, and the errors.
type Attempt = (Option<Version>, Vec<String>);

/// The actor that applies the directory.
pub(crate) struct Manifests {
    context: Arc<Context>,
    attempts: Mutex<BTreeMap<PathBuf, Attempt>>,
}

/// Returns a client with the permissions of an administrator.
#[must_use]
pub fn client(server: &ApiServer) -> Client {
    server.client().as_user(User::new("system:mesh:manifests", &["system:masters"]), "mesh-manifests")
}

/// Returns an object's kind and its namespace, which defaults to `default`. Returns `None` if the kind is not served.
#[must_use]
pub fn locate<'a>(server: &ApiServer, object: &'a Value) -> Option<(&'static Kind, &'a str)> {
    let (group, version) = meta::api_version(object).split_once('/').unwrap_or(("", meta::api_version(object)));
    let kind = server.catalog().borrow().by_kind(group, version, meta::kind(object))?;
    let namespace = Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty()).unwrap_or("default");
    Some((kind, if kind.namespaced { namespace } else { "" }))
}

fn scan(directory: &Path) -> io::Result<Vec<(PathBuf, Version)>> {
    let versioned = |path: PathBuf| {
        fs::metadata(&path).and_then(|file| Ok((file.modified()?, file.len()))).ok().map(|version| (path, version))
    };
    match files::list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => Ok(listed?.into_iter().filter_map(versioned).collect()),
    }
}

impl Manifests {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, attempts: Mutex::default() }
    }

    async fn sync(&self) -> Result<Next, Error> {
        let directory = self.context.config.manifests.clone();
        let found = tokio::task::spawn_blocking(move || scan(&directory)).await?;
        let found = found.map_err(|error| format!("{}: {error}", self.context.config.manifests.display()))?;
        let (mut attempts, mut next) = (self.attempts.lock().await, Next::Done);
        attempts.retain(|known, _| found.binary_search_by(|(path, _)| path.cmp(known)).is_ok());
        for (path, version) in found {
            let (known, before) = attempts.entry(path.clone()).or_default();
            let is_changed = *known != Some(version);
            if clock::machine().duration_since(version.0).is_ok_and(|age| age < SETTLE) {
                next = Next::After(SETTLE);
            } else if is_changed || !before.is_empty() {
                let server = self.context.api.borrow().as_ref().map(|serving| serving.server.clone());
                let errors = match &server {
                    Some(server) => apply(server, &path).await,
                    // A voter's API server starts shortly after the node.
                    None if self.context.started_at.elapsed() < PERIOD => {
                        return Ok(Next::After(SETTLE));
                    }
                    None => vec!["only a voter applies manifests, and this node is not one".to_owned()],
                };
                if is_changed || errors != *before {
                    self.report(server.as_ref(), &path, &errors).await;
                }
                (*known, *before) = (Some(version), errors);
            }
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
        let (name, now) = (&self.context.name, meta::time(clock::now()));
        let event = json!({
            "metadata": { "generateName": format!("{name}-manifest-") },
            "involvedObject": { "kind": "Node", "name": name, "uid": name }, "source": { "component": "manifests", "host": name },
            "type": severity, "reason": reason, "message": message, "count": 1, "firstTimestamp": now, "lastTimestamp": now,
        });
        let Some(server) = server else { return };
        if let Err(error) = client(server).create(&CORE_EVENT, "default", &event).await {
            debug!(%error, "failed to record an event");
        }
    }
}

/// Applies every object, even after an error, because a later one may define what an earlier one needs. Returns the
/// errors.
async fn apply(server: &ApiServer, path: &Path) -> Vec<String> {
    let owned = path.to_owned();
    let objects = match tokio::task::spawn_blocking(move || files::read(&owned))
        .await
        .map_err(|error| error.to_string())
        .flatten()
    {
        Ok(objects) => objects,
        Err(error) => return vec![error],
    };
    let (client, mut errors) = (client(server), Vec::new());
    for object in &objects {
        let name = format!("{} {}", meta::kind(object), meta::name(object));
        let Some((kind, namespace)) = locate(server, object) else {
            errors.push(format!("{name}: the kind is not served in {}; install its CRD", meta::api_version(object)));
            continue;
        };
        match client.apply(kind, namespace, object, false).await {
            Ok(warnings) => {
                warnings.iter().for_each(|warning| warn!(file = %path.display(), object = name, "{warning}"))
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
