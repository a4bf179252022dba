//! Runs StorageVersionMigrations on the leader. `controllers::storage_version_migration` decides their steps.
//!
//! An object is rewritten by an empty patch: the API server reads it, converts it and stores it again. Each run takes one
//! step of one migration, and the resources take turns.

use std::collections::BTreeMap;
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::storage_version_migration::{STORAGE_VERSION_MIGRATION, resource};
use api::meta;
use api_json::json;
use api_views::{CustomResourceDefinition, StorageVersionMigration};
use apiserver::client::PatchType;
use apiserver::{ApiError, Client, object};
use auth::User;
use controllers::storage_version_migration::{
    self as migrations, MigrationInput, Outcome, Progress, Scan, Step, StoredObject,
};
use controllers::{Patch, Preconditions};
use futures::future::{BoxFuture, join_all};
use http::StatusCode;
use node_base::handles::{LocalApi, Store};
use parking_lot::Mutex;
use store::{Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// The service account and field manager of the upstream controller.
const ACCOUNT: &str = "storage-version-migrator-controller";

/// Pause between the steps of a migration. It keeps the writes from pushing all other changes out of the watch window.
const PAUSE: Duration = Duration::from_millis(50);

/// Pause before a step that failed is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long a migration may be blocked before it fails. This is enough for a webhook to restart, or for a CRD that is
/// applied together with the migration to be established.
const BLOCKED_LIMIT: Duration = Duration::from_secs(60);

/// Timeout for rewriting one object. It is longer than that of a webhook, so that the webhook's error is reported.
const WRITE_TIMEOUT: Duration = Duration::from_secs(45);

/// Shortest time between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the supervision settings for [`StorageMigrator`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "storage-version-migrator", deadline: Duration::from_secs(120), resync: None }
}

/// Returns the watch scope of StorageVersionMigrations.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::prefix(&STORAGE_VERSION_MIGRATION, ""), index: None }
}

/// The actor that runs StorageVersionMigrations.
pub(crate) struct StorageMigrator {
    store: Store,
    api: LocalApi,
    state: Mutex<TermState>,
}

/// State that is kept for one Raft term.
#[derive(Default)]
struct TermState {
    term: u64,
    /// By the migration's UID.
    tasks: BTreeMap<String, Task>,
}

/// The leader's state of one migration.
#[derive(Clone)]
struct Task {
    due: Instant,
    scan: Scan,
    outcome: Option<Outcome>,
    blocked_since: Option<Instant>,
    reported_at: Option<Instant>,
}

/// The inputs of one step.
struct Run<'a> {
    client: Client,
    catalog: &'a Catalog,
    view: &'a View,
    migration: &'a StorageVersionMigration,
}

/// An object that could not be rewritten.
#[derive(Debug, thiserror::Error)]
#[error("failed to rewrite {object}: {source}")]
struct RewriteError {
    object: String,
    source: ApiError,
}

impl StorageMigrator {
    pub(crate) fn new(store: Store, api: LocalApi) -> Self {
        Self { store, api, state: Mutex::default() }
    }

    /// On the leader, takes a step of the migration that is due first, and returns when to run again.
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.store.leading() else {
            *self.state.lock() = TermState::default();
            return Ok(Next::Done);
        };

        let view = self.store.view().await?;
        let Some((migration, mut task)) = self.first_due(term, &view) else { return Ok(Next::Done) };
        let wait = task.due.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            return Ok(Next::After(wait));
        }

        let serving = self.api.get().ok_or("the API server is not running yet")?;
        let user = User::service_account("kube-system", ACCOUNT, "");
        let client = serving.server.client().as_user(user, ACCOUNT).fenced(term).without_replies();
        let catalog = serving.server.catalog().borrow().clone();

        let run = Run { client, catalog: &catalog, view: &view, migration: &migration };
        let delay = match run.step(&mut task).await {
            Ok(()) if task.blocked_since.is_some() => RETRY_DELAY,
            Ok(()) => PAUSE,
            Err(error) if error.code() == StatusCode::CONFLICT || error.code() == StatusCode::NOT_FOUND => PAUSE,
            Err(error) => {
                warn!(%error, migration = migration.metadata().name(), "failed to record the state of a migration");
                RETRY_DELAY
            }
        };

        task.due = Instant::now() + delay;
        self.state.lock().tasks.insert(migration.metadata().uid().to_owned(), task);
        Ok(Next::After(Duration::ZERO))
    }

    /// Tracks exactly the current migrations in `view`, and returns the one whose step is due first.
    fn first_due(&self, term: u64, view: &View) -> Option<(StorageVersionMigration, Task)> {
        let prefix = scope().prefix;
        let stored = view.range(&prefix, None).map(|record| StorageVersionMigration::from(object::decode(record)));
        let current = migrations::current_by_resource(stored);

        let mut state = self.state.lock();
        let mut previous = std::mem::take(&mut state.tasks);
        if state.term != term {
            state.term = term;
            previous.clear();
        }

        for migration in current.values() {
            let uid = migration.metadata().uid();
            state.tasks.insert(uid.to_owned(), previous.remove(uid).unwrap_or_else(Task::new));
        }

        let (uid, task) = state.tasks.iter().min_by_key(|(_, task)| task.due)?;
        let migration = current.into_values().find(|migration| migration.metadata().uid() == uid)?;
        Some((migration, task.clone()))
    }
}

impl Task {
    fn new() -> Self {
        Self { due: Instant::now(), scan: Scan::default(), outcome: None, blocked_since: None, reported_at: None }
    }

    /// Records a step that made no progress. Returns whether the migration has been blocked for too long.
    fn block(&mut self) -> bool {
        self.blocked_since.get_or_insert_with(Instant::now).elapsed() >= BLOCKED_LIMIT
    }
}

impl Run<'_> {
    /// Plans and executes one step.
    ///
    /// # Errors
    /// Fails if the status of the migration or its CRD could not be written.
    async fn step(&self, task: &mut Task) -> Result<(), ApiError> {
        let resource = resource(self.migration);
        let definition = self.view.get(&object::key(&CUSTOM_RESOURCE_DEFINITION, "", &resource));
        let definition = definition.map(|record| CustomResourceDefinition::from(object::decode(record)));
        let input = MigrationInput {
            migration: self.migration,
            definition: definition.as_ref(),
            catalog: self.catalog,
            revision: self.view.revision().0,
            now: clock::now(),
        };

        match migrations::plan(&input, task.outcome.as_ref()) {
            Step::UpdateStatus(changed) => self.update_status(&changed).await,
            Step::MarkDefinition(changed) => {
                *task = Task::new();
                self.update_definition(&changed).await
            }
            Step::ReleaseDefinition(changed) => self.update_definition(&changed).await,
            Step::Rewrite { kind, checkpoint } => self.rewrite_batch(task, &kind, checkpoint).await,
            Step::AwaitResource => {
                let why = format!("resource {resource:?} does not exist in discovery, or is not stored in the cluster");
                if task.block() {
                    self.end(task, Outcome::Failed(why));
                    return Ok(());
                }
                self.report(task, &why).await
            }
        }
    }

    /// Rewrites the next objects. The scan advances only if all of them were written.
    async fn rewrite_batch(&self, task: &mut Task, kind: &Kind, checkpoint: u64) -> Result<(), ApiError> {
        let prefix = object::prefix(kind, "");
        let storage_version = kind.stored().api_version();
        let objects = self.view.range(&prefix, task.scan.last_key()).map(|record| StoredObject {
            key: &record.key,
            revision: record.modified.0,
            // A built-in resource has only ever been stored in one version.
            is_outdated: kind.custom().is_some() && meta::api_version(&object::decode(record)) != storage_version,
        });
        let batch = task.scan.next_batch(objects, checkpoint);

        let results = join_all(batch.keys.iter().map(|key| self.rewrite(kind, key))).await;
        let error = results.into_iter().filter_map(Result::err).min_by_key(RewriteError::is_temporary);

        // Counting visits every key, so it is done only for a report.
        let describe = |scan: &Scan, error: Option<&str>| {
            let remaining =
                if scan.is_first_pass() { self.view.count(&prefix, scan.last_key()) } else { batch.keys.len() };
            Progress { remaining, total: self.view.count(&prefix, None) }.describe(error)
        };

        if let Some(error) = error {
            let progress = describe(&task.scan, Some(&error.to_string()));
            if !error.is_temporary() || task.block() {
                self.end(task, Outcome::Failed(progress));
                return Ok(());
            }
            return self.report(task, &progress).await;
        }

        task.blocked_since = None;
        task.scan = batch.next.clone();
        if let Some(outcome) = batch.outcome.clone() {
            self.end(task, outcome);
        } else if task.reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            let progress = describe(&task.scan, None);
            self.report(task, &progress).await?;
        }
        Ok(())
    }

    async fn rewrite(&self, kind: &Kind, key: &str) -> Result<(), RewriteError> {
        let Some(api::key::Parts { namespace, name, .. }) = api::key::parse(key) else { return Ok(()) };
        let nothing = json!({});
        let write = self.client.patch(kind, namespace, name, "", &nothing, PatchType::MergePatch);

        let source = match timeout(WRITE_TIMEOUT, write).await {
            Ok(Ok(_)) => return Ok(()),
            // The object was deleted meanwhile.
            Ok(Err(error)) if error.code() == StatusCode::NOT_FOUND => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => ApiError::unavailable("the request timed out"),
        };
        let object = if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") };
        Err(RewriteError { object, source })
    }

    fn end(&self, task: &mut Task, outcome: Outcome) {
        let migration = self.migration.metadata().name();
        match &outcome {
            Outcome::Succeeded => info!(migration, "storage version migration succeeded"),
            Outcome::Failed(error) => warn!(%error, migration, "storage version migration failed"),
        }

        task.outcome = Some(outcome);
        task.blocked_since = None;
    }

    async fn report(&self, task: &mut Task, progress: &str) -> Result<(), ApiError> {
        task.reported_at = Some(Instant::now());
        let changed = migrations::with_progress(self.migration, progress, clock::now());
        if changed == *self.migration { Ok(()) } else { self.update_status(&changed).await }
    }

    async fn update_status(&self, changed: &StorageVersionMigration) -> Result<(), ApiError> {
        self.client.update(&STORAGE_VERSION_MIGRATION, "status", changed.as_value()).await.map(drop)
    }

    /// Replaces the CRD's status, unless the CRD has changed since it was read.
    async fn update_definition(&self, changed: &CustomResourceDefinition) -> Result<(), ApiError> {
        let patch = Patch::Merge(json!({ "status": changed.status().to_value() }));
        let patch = patch.with_preconditions(&Preconditions::unchanged(changed.as_value()));

        let name = changed.metadata().name();
        self.client
            .patch(&CUSTOM_RESOURCE_DEFINITION, "", name, "status", &patch, PatchType::MergePatch)
            .await
            .map(drop)
    }
}

impl RewriteError {
    /// Returns whether the same write may succeed later, as after a conflict or while a webhook restarts.
    fn is_temporary(&self) -> bool {
        let code = self.source.code();
        code == StatusCode::CONFLICT
            || code == StatusCode::TOO_MANY_REQUESTS
            || code >= StatusCode::INTERNAL_SERVER_ERROR.as_u16()
    }
}

impl Work for StorageMigrator {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.store.leading().map(|_| node_base::handles::threads::bulk())
    }
}
