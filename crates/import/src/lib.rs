//! Moves a running cluster's applications and their data into Mesh, by executing a plan of `import-core` (ADR 151).
//!
//! Everything goes through the two Kubernetes APIs, so the command runs on any machine that reaches both. The only
//! objects that it deletes are its own.

mod cluster;
mod console;
mod copy;
mod cutover;
mod dry_runs;
mod error;
mod images;
mod inventory;
mod journal;
mod mount_tests;
mod pods;
mod preflight;
mod prepare;
mod report;
mod risks;
mod rollback;
mod session;
mod start;
mod steps;
mod workloads;

pub use console::Console;
pub use copy::agent::agent_main;
pub use error::Error;
pub use import_core::Options;
pub use session::{Goal, Settings};

use std::sync::Arc;

use kubeconfig_client::Server;

use crate::cluster::Cluster;
use crate::journal::Journal;
use crate::session::Session;

/// Starts an import, or resumes the one that was interrupted.
///
/// # Errors
/// After any error, the import can be run again or rolled back.
pub async fn run(source: Server, target: Server, settings: Settings, console: Arc<dyn Console>) -> Result<(), Error> {
    let source = Cluster::source(source).await?;
    let target = Cluster::target(target, &source).await?;
    let session = Session { source, target, settings, console, run_id: session::new_run_id() };

    let result = tokio::select! {
        result = start_or_resume(&session) => result,
        Ok(()) = tokio::signal::ctrl_c() => Err(Error::Interrupted),
    };

    for cluster in [&session.source, &session.target] {
        if let Err(error) = pods::delete_own(cluster, &session.run_id).await {
            session.say(format!("warning: temporary pods may remain until the next import or rollback: {error}"));
        }
    }

    result
}

async fn start_or_resume(session: &Session) -> Result<(), Error> {
    let mut journal = Journal::read(&session.source, &session.run_id).await?;
    if let Some(entry) = journal.unfinished().cloned() {
        return cutover::resume(session, &mut journal, entry).await;
    }

    match prepare::run(session, &mut journal).await? {
        Some(prepared) => cutover::begin(session, &mut journal, prepared).await,
        None => Ok(()),
    }
}

/// Stops the imported workloads in `target`, and starts them in the source again.
///
/// # Errors
/// After any error, the rollback can be run again.
pub async fn roll_back(
    source: Server,
    target: Option<Server>,
    settings: &Settings,
    console: Arc<dyn Console>,
) -> Result<(), Error> {
    let source = Cluster::source(source).await?;
    let target = match target {
        Some(target) => Some(Cluster::target(target, &source).await.map_err(Error::target_not_stopped)?),
        None => None,
    };

    rollback::run(&source, target.as_ref(), settings, &console).await
}
