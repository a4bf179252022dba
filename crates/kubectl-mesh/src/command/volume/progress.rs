//! Waits for the leader to carry out an action, and prints how it ended.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_protocol::volumes::{Selector, VolumeStatus};
use anyhow::{Result, ensure};
use cli_common::text::{Output, printable};
use tokio::time::{Instant, sleep};
use volume_types::action::{Acceptance, Action};
use volume_types::describe;
use volume_types::record::Target;

use super::render::ID_DIGITS;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// For how long the node or the quorum may be unavailable while a command waits.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// How an action ended for a volume or a repository.
struct Ending {
    is_success: bool,
    message: String,
}

impl Ending {
    fn success(message: impl Into<String>) -> Self {
        Self { is_success: true, message: message.into() }
    }

    fn failure(message: impl Into<String>) -> Self {
        Self { is_success: false, message: message.into() }
    }
}

/// Polls until the action has ended for every volume, and prints the progress and the results. Fails if it failed for
/// any volume. `requested` is the state of the volumes right after the request.
pub(super) async fn wait(
    cluster: &crate::target::Target,
    output: Output,
    requested: &[VolumeStatus],
    action: &Action,
) -> Result<()> {
    let names: Vec<String> = requested.iter().map(|volume| volume.name.clone()).collect();
    let mut current = requested.to_vec();
    let mut shown = BTreeMap::new();
    let mut last_response = Instant::now();

    let endings: Vec<Ending> = loop {
        if let Some(endings) = requested.iter().map(|volume| ending(action, volume, &current)).collect() {
            break endings;
        }

        for volume in &current {
            let Some(operation) = volume.record.operation.as_ref().map(ToString::to_string) else { continue };
            if shown.insert(volume.name.clone(), operation.clone()).as_ref() != Some(&operation) {
                eprintln!("{}", line(volume, &operation));
            }
        }

        sleep(POLL_INTERVAL).await;
        match super::call(cluster, Selector::Names(names.clone()), Action::List).await {
            Ok(volumes) => {
                current = volumes;
                last_response = Instant::now();
            }
            Err(error) => ensure!(
                last_response.elapsed() < OUTAGE_TIMEOUT,
                "{error:#}; the work continues, see `mesh volume list`"
            ),
        }
    };

    let mut done = Vec::new();
    let mut failed = Vec::new();
    for (volume, ending) in requested.iter().zip(endings) {
        let lines = if ending.is_success { &mut done } else { &mut failed };
        lines.push(line(volume, &ending.message));
    }

    if !done.is_empty() {
        output.print(&current, done.join("\n"))?;
    }
    if matches!(action, Action::BackUp) && failed.is_empty() {
        for volume in &current {
            volume.problems.iter().for_each(|problem| eprintln!("warning: {}", line(volume, problem)));
        }
    }

    // `main` adds the prefix of the first line.
    ensure!(failed.is_empty(), "{}", failed.join("\nerror: "));
    Ok(())
}

fn line(volume: &VolumeStatus, text: &str) -> String {
    printable(&format!("{}: {text}", describe(&volume.name, &volume.record)))
}

/// Returns how the action ended for one volume, or `None` while it continues.
///
/// `requested` is the volume's state right after the request, so its counters and its operation's number identify this
/// action. `volumes` is the latest listing.
fn ending(action: &Action, requested: &VolumeStatus, volumes: &[VolumeStatus]) -> Option<Ending> {
    if let Some(why) = &requested.rejection {
        return Some(Ending::failure(why));
    }
    let Some(latest) = volumes.iter().find(|volume| volume.name == requested.name) else {
        return Some(Ending::failure("the volume was deleted"));
    };

    let targets = latest.record.active_targets();
    match action {
        // These actions are complete once the request returns. A listing is never waited for.
        Action::List | Action::Cancel => Some(Ending::success("cancelled")),
        Action::Accept => Some(Ending::success(accepted_steps(&requested.accepted))),
        Action::AcceptOnly(acceptance) => Some(Ending::success(accepted(*acceptance))),
        Action::BackUp => {
            let endings = targets.map(|target| backup_ending(target, requested.record.backup_requests));
            // While a repository is still pending, an obstacle ends the wait with a failure.
            combine(endings).or_else(|| latest.obstacle.as_ref().map(Ending::failure))
        }
        Action::Verify => {
            let verifiable = targets.filter(|target| !target.backups.is_empty() || target.verify_failure.is_some());
            let endings: Vec<_> =
                verifiable.map(|target| verification_ending(target, requested.record.verify_requests)).collect();
            if endings.is_empty() {
                return Some(Ending::failure("its backups are gone"));
            }
            combine(endings).or_else(|| latest.verify_obstacle.as_ref().map(Ending::failure))
        }
        Action::Move { .. } | Action::Restore(_) | Action::Failover { .. } => {
            let number = requested.record.operation.as_ref().map_or(0, |operation| operation.number);
            // An outcome with a lower number belongs to an earlier operation.
            let outcome = latest.record.outcome.as_ref().filter(|outcome| outcome.number >= number)?;
            Some(Ending { is_success: outcome.is_success, message: outcome.message.clone() })
        }
    }
}

/// Names the commands that `mesh volume accept` has run. A voter of release 0.4.0 does not report them.
fn accepted_steps(steps: &[Acceptance]) -> String {
    let lines: Vec<String> = steps.iter().map(|step| format!("ran {}: {}", step.command(), accepted(*step))).collect();
    if lines.is_empty() { "accepted".to_owned() } else { lines.join("; ") }
}

fn accepted(acceptance: Acceptance) -> &'static str {
    match acceptance {
        Acceptance::Directory => "it now uses the directory on its node; delete any pod that is running",
        Acceptance::StartPods => "its pods can start",
        Acceptance::LostWrites => "the lost writes are no longer reported",
        Acceptance::VanishedBackups => "the vanished backups are no longer reported",
        Acceptance::NearlyEmpty => "its last full backup now expires like any other",
        Acceptance::IncompleteBackups => "its incomplete backups will be deleted",
    }
}

/// Combines the endings of a volume's repositories. If any failed, only the failures are reported. Returns `None` if
/// there are no repositories, or until the action has ended for all of them.
fn combine(endings: impl IntoIterator<Item = Option<Ending>>) -> Option<Ending> {
    let endings: Vec<Ending> = endings.into_iter().collect::<Option<_>>()?;
    let is_success = endings.iter().all(|ending| ending.is_success);

    let relevant = endings.into_iter().filter(|ending| ending.is_success == is_success);
    let messages: Vec<String> = relevant.map(|ending| ending.message).collect();
    (!messages.is_empty()).then(|| Ending { is_success, message: messages.join("; ") })
}

/// Returns how the backup to one repository ended, or `None` until the repository has served this request.
fn backup_ending(target: &Target, request_number: u64) -> Option<Ending> {
    if target.backup_requests < request_number {
        return None;
    }
    if let Some(why) = &target.failure {
        return Some(Ending::failure(format!("the backup to {} failed: {why}", target.location)));
    }

    let id = target.backups.last().map_or("", |backup| &backup.id);
    let mut message = format!("saved backup {id:.ID_DIGITS$} on {}", target.location);
    if target.pause_millis > 0 {
        message += &format!(", with a pause of {} ms", target.pause_millis);
    }
    Some(Ending::success(message))
}

/// Returns how the verification of one repository ended, or `None` until the repository has served this request. A
/// repository without backups is not waited for.
fn verification_ending(target: &Target, request_number: u64) -> Option<Ending> {
    if target.verify_requests < request_number && !target.backups.is_empty() {
        return None;
    }

    Some(match &target.verify_failure {
        Some(why) => Ending::failure(format!("verifying the backups on {} failed: {why}", target.location)),
        None => Ending::success(format!("the backups on {} are intact", target.location)),
    })
}
