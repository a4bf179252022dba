//! Reads a scheduled backup of the cluster's state, on a machine that is not running a cluster.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::runtime::Handle;
use volume_core::Backup;
use volume_core::ownership::{Series, stem};
use volume_core::settings::S3;
use volume_data::Store;
use volume_data::job::{self, Job};
use volume_data::key::RecoveryKey;
use volume_data::repository::{Repository, is_damage};
use volume_data::s3::Outage;
use volume_data::store::Directory;

use crate::s3::{self, Bridge};

/// The name of the archive within a backup of the state. Its format is that of `mesh backup`.
pub const STATE_FILE: &str = "cluster.backup";

/// The name of the state's repository, before the suffix of its series.
pub const STATE_REPOSITORY: &str = "cluster";

/// Where the backups are.
#[derive(Debug)]
pub enum Source<'a> {
    /// A repository's directory on this machine.
    Directory(&'a Path),
    /// The S3 location from the cluster's settings.
    S3(S3),
}

/// A repository of the state that has backups.
struct History {
    name: String,
    /// An error if the repository has another key.
    content: io::Result<Content>,
}

struct Content {
    repository: Repository,
    /// Oldest first.
    backups: Vec<Backup>,
}

/// Writes the archive of a backup to `into`. `id` is the start of its ID, or empty for the newest. Blocks, so `runtime`
/// must be driven by other threads.
///
/// # Errors
/// Fails with a message that names the cause, such as a wrong key or wrong credentials. Without an ID, it also fails if
/// several incarnations have backups, because only the operator knows which of them was a drill.
pub fn fetch(source: &Source<'_>, key: &RecoveryKey, id: &str, mut into: &File, runtime: Handle) -> io::Result<()> {
    let job = Job::default();
    let bridge = Bridge { runtime, stop: Default::default() };

    job::run(|| {
        let mut histories = Vec::new();
        for (name, store) in stores(source, key, &bridge, &job)? {
            if !store.list("snapshots")?.is_empty() {
                histories.push(History { content: open(store, key, &name, &job), name });
            }
        }
        if histories.is_empty() {
            let message = format!("it has no backups of cluster {}, to which the recovery key belongs", key.cluster());
            return Err(io::Error::other(message));
        }

        let (repository, backup) = select(&histories, id)?;
        repository.read_stream(&backup.id, STATE_FILE, &mut into).map(drop)
    })
}

/// Returns the state's repositories with their names, from which their keys are derived.
fn stores(
    source: &Source<'_>,
    key: &RecoveryKey,
    bridge: &Bridge,
    job: &Job,
) -> io::Result<Vec<(String, Arc<dyn Store>)>> {
    let name_of = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        (stem(name) == STATE_REPOSITORY).then(|| name.to_owned())
    };

    match source {
        Source::Directory(path) => {
            // The first repository may have been copied under any name.
            let name = name_of(&path.canonicalize()?).unwrap_or_else(|| STATE_REPOSITORY.to_owned());
            Ok(vec![(name, Arc::new(Directory(path.to_path_buf())))])
        }
        Source::S3(settings) => {
            let mut stores = Vec::new();
            let prefix = format!("{}/{STATE_REPOSITORY}", key.cluster());
            for path in s3::repositories(settings, &prefix, bridge.clone(), job)? {
                if let Some(name) = name_of(Path::new(&path)) {
                    stores.push((name, s3::open(settings, &path, Outage::Long, bridge.clone(), job)?));
                }
            }
            Ok(stores)
        }
    }
}

fn open(store: Arc<dyn Store>, key: &RecoveryKey, name: &str, job: &Job) -> io::Result<Content> {
    let repository = Repository::open(store, &key.for_repository(name)?, job)?;
    let backups = volume::tags::decode(&repository.snapshots()?);
    Ok(Content { repository, backups })
}

/// Returns the newest backup whose ID starts with `id`. Without an ID, exactly one repository may be left once those
/// that a later one continues are excluded. The error lists the choices.
fn select<'a>(histories: &'a [History], id: &str) -> io::Result<(&'a Repository, &'a Backup)> {
    let mut candidates: Vec<&History> = histories.iter().collect();
    if id.is_empty() {
        candidates.retain(|history| !is_continued(history, histories));
    }

    let mut readable = candidates.iter().filter_map(|history| history.content.as_ref().ok());
    let newest_match = readable.find_map(|Content { repository, backups }| {
        Some((repository, backups.iter().rfind(|backup| backup.id.starts_with(id))?))
    });
    let is_ambiguous = id.is_empty() && candidates.len() > 1;
    if !is_ambiguous && let Some((repository, backup)) = newest_match {
        check_choice(histories, repository, backup, id)?;
        return Ok((repository, backup));
    }

    if let [History { content: Err(error), .. }] = histories {
        return Err(io::Error::other(error.to_string()));
    }

    let problem = if newest_match.is_some() {
        "the cluster has been restored before, and each copy has its own backups".to_owned()
    } else if id.is_empty() {
        "the newest backups cannot be read, and may need a later recovery key".to_owned()
    } else {
        format!("there is no backup {id}")
    };

    let choices: Vec<String> = histories.iter().map(describe).collect();
    Err(io::Error::other(format!("{problem}; choose a backup with --backup ID:\n{}", choices.join("\n"))))
}

/// Checks that the operator cannot have meant another backup than the one that was found for `id`.
fn check_choice(histories: &[History], repository: &Repository, backup: &Backup, id: &str) -> io::Result<()> {
    if !id.is_empty() {
        let contents = histories.iter().filter_map(|history| history.content.as_ref().ok());
        let mut backups = contents.flat_map(|content| &content.backups);
        if backups.any(|other| other.id.starts_with(id) && other.id != backup.id) {
            return Err(io::Error::other(format!("several backups have an ID that starts with {id}; pass more of it")));
        }
        return Ok(());
    }

    // The time of a damaged snapshot file is unknown.
    match repository.check_snapshot_files() {
        Err(error) if is_damage(&error) => {
            let time = jiff::Timestamp::from_second(backup.time).unwrap_or_default();
            Err(io::Error::other(format!(
                "{error}, and that may be the newest backup; to restore the backup of {time}, pass --backup {:.8}",
                backup.id
            )))
        }
        checked => checked,
    }
}

/// Returns whether a newer repository supersedes this one. Within one incarnation, the repository of a later key
/// continues that of an earlier one.
fn is_continued(history: &History, histories: &[History]) -> bool {
    let series = Series::of(&history.name);
    let mut others = histories.iter().map(|other| Series::of(&other.name));
    others.any(|other| other.incarnation == series.incarnation && other.key > series.key)
}

fn describe(history: &History) -> String {
    let owner = if Series::of(&history.name).incarnation == 0 { "the original" } else { "a restored copy" };
    let state = match history.content.as_ref().map(|content| content.backups.last()) {
        Ok(Some(newest)) => {
            let time = jiff::Timestamp::from_second(newest.time).unwrap_or_default();
            format!("the newest backup is {:.8}, of {time}", newest.id)
        }
        Ok(None) => "no backup is readable".to_owned(),
        Err(error) => error.to_string(),
    };

    format!("- {} ({owner}): {state}", history.name)
}

#[cfg(test)]
mod tests;
