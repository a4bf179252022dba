//! Checks of consensus: quorum, replication, member reachability, clocks and certificates.

use admin_protocol::status::Status;
use cli_common::text::age;
use health_types::problem::NO_QUORUM_FIX;
use membership_types::id::Role;

use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, Limits, bytes, fail, high, ok, warn};

/// Thresholds for a linearizable read, in milliseconds. A read takes one round trip and one sync; an election takes
/// about a second.
const READ_LIMITS: Limits = Limits { warning: 1_000, failure: 5_000 };

/// Thresholds for replication lag, in entries. A busy cluster writes 5,000 entries per second, so ten times that means
/// the follower cannot keep up.
const LAG_LIMITS: Limits = Limits { warning: 5_000, failure: 50_000 };

/// Thresholds for stored data, in percent of the limit. At the limit, creating objects is rejected.
const STORED_LIMITS: Limits = Limits { warning: 80, failure: 100 };

/// Thresholds for clock skew, in milliseconds. Raft does not use wall clocks, but tokens, certificates and log
/// timestamps do. kube-apiserver allows a few seconds of skew for tokens.
const SKEW_LIMITS: Limits = Limits { warning: 1_000, failure: 60_000 };

/// How long before a certificate expires to start warning, in seconds.
const EXPIRY_WARNING_SECONDS: i64 = 30 * 86_400;

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Diagnostics>] = &[
    Check { name: "ready", evaluate: |diagnostics| ready(&diagnostics.status) },
    Check { name: "quorum", evaluate: quorum },
    Check { name: "voters", evaluate: |diagnostics| voters(&diagnostics.status) },
    Check { name: "replication", evaluate: replication },
    Check { name: "state", evaluate: state },
    Check { name: "stored objects", evaluate: stored },
    Check { name: "members", evaluate: members },
    Check { name: "clock", evaluate: clock },
    Check { name: "certificates", evaluate: certificates },
];

/// The suggested fix for a node that is not ready while some voters are unreachable.
pub(super) const START_VOTERS_FIX: &str =
    "start the voters that are down, or repair the network to them; `mesh status` lists them";
const OVERLOAD_FIX: &str = "all voters are reachable, so this should resolve by itself; if it persists, check each voter's load and the \
 disk latency that `mesh check` reports there";

/// Returns whether this node reaches no majority of the voters.
pub(super) fn lacks_quorum(status: &Status) -> bool {
    let voters = status.members.iter().filter(|member| member.role == Role::Voter);
    let unreachable = voters.clone().filter(|voter| !voter.reachable).count();
    unreachable > 0 && unreachable * 2 >= voters.count()
}

fn ready(status: &Status) -> Option<CheckResult> {
    match &status.why_not_ready {
        None => ok(format!("{} is ready", status.name)),
        Some(why) if lacks_quorum(status) => fail(why.clone(), NO_QUORUM_FIX),
        Some(why) => {
            let unreachable = status.members.iter().any(|member| member.role == Role::Voter && !member.reachable);
            fail(why.clone(), if unreachable { START_VOTERS_FIX } else { OVERLOAD_FIX })
        }
    }
}

fn quorum(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let leader = diagnostics.status.leader.as_deref().unwrap_or("no node");
    let fix = "a majority of the voters must be running and able to reach each other: start the voters that `mesh \
     status` shows as unreachable";

    match diagnostics.quorum_read.as_ref()? {
        Ok(millis) => {
            high(*millis, READ_LIMITS, format!("{leader} is the leader; a linearizable read took {millis} ms"), fix)
        }
        Err(why) => fail(format!("linearizable read failed: {why}"), fix),
    }
}

/// Reports how many more voters can fail. Warns if one is unreachable, or if several members have only one voter.
fn voters(status: &Status) -> Option<CheckResult> {
    let voters: Vec<_> = status.members.iter().filter(|member| member.role == Role::Voter).collect();
    let unreachable: Vec<_> = voters.iter().filter(|voter| !voter.reachable).map(|voter| voter.name.as_str()).collect();
    // A majority of n voters survives the loss of (n - 1) / 2.
    let spare = (voters.len().saturating_sub(1) / 2).saturating_sub(unreachable.len());
    let margin = if lacks_quorum(status) {
        "too few for a quorum".to_owned()
    } else {
        format!("can tolerate {spare} more failing")
    };
    let message = format!("{} of {} reachable, {margin}", voters.len() - unreachable.len(), voters.len());

    match (unreachable.is_empty(), voters.len()) {
        (true, 1) if status.members.len() > 2 => warn(
            message,
            "writes stop if the only voter fails: if this persists, check that maxVoters is at least 3, and that three \
             members joined without a worker token or `--voter never`",
        ),
        (true, 1) if status.members.len() > 1 => {
            warn(message, "a two-member cluster has one voter, and writes stop if it fails: add a third member")
        }
        (true, _) => ok(message),
        (false, _) => {
            warn(format!("{message}; unreachable: {}", unreachable.join(", ")), unreachable_fix(status, &unreachable))
        }
    }
}

/// Returns the suggested fix for unreachable members.
fn unreachable_fix(status: &Status, unreachable: &[&str]) -> String {
    if lacks_quorum(status) {
        return NO_QUORUM_FIX.into();
    }

    let all = unreachable.join(", ");
    let first = unreachable.first().unwrap_or(&"");
    format!(
        "start {all} with `mesh up`, or open UDP port 7443; to remove a permanently lost node, run `mesh remove \
     {first}`"
    )
}

/// Measures lag from each member's applied index. On the leader, also uses the index that each member has persisted.
fn replication(diagnostics: &Diagnostics) -> Option<CheckResult> {
    // In a quiet cluster, a follower can be stalled for days before its lag is large.
    if let Some(stalled) = diagnostics.problems.iter().flatten().find(|problem| problem.name == "replication") {
        return fail(stalled.message.clone(), stalled.suggested_fix.clone());
    }

    // A worker receives no log, so its index never advances.
    let replicas = diagnostics.status.members.iter().filter(|member| member.role != Role::Worker);
    let is_replica = |name: &str| replicas.clone().any(|member| member.name == name);

    let here = (diagnostics.status.applied, diagnostics.status.name.as_str());
    let applied = diagnostics.peers.iter().filter_map(|peer| Some((peer.applied?, peer.name.as_str()))).chain([here]);
    let applied = applied.filter(|(_, name)| is_replica(name));
    let newest = applied.clone().map(|(entry, _)| entry).max()?;
    let persisted = replicas.clone().filter_map(|member| Some((member.lag?, member.name.as_str())));
    let (lag, name) = applied.map(|(entry, name)| (newest - entry, name)).chain(persisted).max()?;

    let message = match lag {
        0 => format!("all responding members are at entry {newest}"),
        _ => format!("largest replication lag: {lag} entries ({name})"),
    };
    high(
        lag,
        LAG_LIMITS,
        message,
        "check for a slow disk or network: run `mesh check` on that node and `mesh ping NODE` on this one",
    )
}

/// Reports the latest consistency check, which the voters run periodically.
fn state(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let audit = diagnostics.audit.as_ref()?;
    if audit.others.is_empty() {
        return ok(format!("{} voters have identical state at revision {}", audit.same, audit.revision));
    }

    let others = audit.others.join(", ");
    fail(
        format!(
            "the state of {others} differs from that of {} other voters at revision {}",
            audit.same, audit.revision
        ),
        format!(
            "on {others}, one node at a time: stop mesh, rename `raft` in the data directory, and start mesh \
             to copy the state again; then report this as a bug"
        ),
    )
}

fn stored(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let (stored, limit) = diagnostics.stored?;
    let percent = stored.saturating_mul(100).checked_div(limit)?;
    let fix = "delete unused objects, or raise consensus.stateLimitBytes on every voter (each voter holds all \
         objects in memory)";
    high(percent, STORED_LIMITS, format!("{} of {}", bytes(stored), bytes(limit)), fix)
}

fn members(diagnostics: &Diagnostics) -> Option<CheckResult> {
    if diagnostics.peers.is_empty() {
        return ok("no other members");
    }

    let unreachable: Vec<_> =
        diagnostics.peers.iter().filter(|peer| peer.control.is_err()).map(|peer| peer.name.as_str()).collect();
    let slowest = diagnostics.peers.iter().filter_map(|peer| peer.control.as_ref().ok()).max().copied().unwrap_or(0);
    let message =
        format!("{} of {} other members respond", diagnostics.peers.len() - unreachable.len(), diagnostics.peers.len());

    if unreachable.is_empty() {
        return ok(format!("{message}, slowest in {:.1} ms", slowest as f64 / 1000.0));
    }

    let fix = "check that mesh is running on those nodes and that UDP port 7443 is open in both directions; test with \
     `mesh ping NODE`";
    fail(format!("{message}; unreachable: {}", unreachable.join(", ")), fix)
}

fn clock(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let farthest = diagnostics.peers.iter().filter_map(|peer| Some((peer.ahead_millis?, peer)));
    let (ahead, peer) = farthest.max_by_key(|(ahead, _)| ahead.unsigned_abs())?;

    // The measured offset is only accurate to half the round-trip time. The division also converts to milliseconds.
    let uncertainty = peer.control.as_ref().map_or(0, |micros| micros / 2000);
    let message = format!("{} is {ahead:+} ms from this node, the largest offset", peer.name);
    let fix = "run a time service (chrony or systemd-timesyncd) on both nodes; tokens and certificates depend on \
         the clock";
    high(ahead.unsigned_abs().saturating_sub(uncertainty), SKEW_LIMITS, message, fix)
}

fn certificates(diagnostics: &Diagnostics) -> Option<CheckResult> {
    // Only voters hold the CAs. Members ignore validity dates between each other (ADR 117).
    let Some((name, end)) = diagnostics.certificates.iter().min_by_key(|(_, end)| *end) else {
        return ok("this node has no certificate that needs manual renewal".to_owned());
    };

    let remaining = end - diagnostics.now;
    let message = format!("{name} is the first to expire, in {}", age(remaining));

    match remaining {
        ..0 => fail(
            format!("{name} expired {} ago", age(-remaining)),
            "check this machine's clock; if it is correct, the leader renews the CA, or `mesh rotate begin` and \
             `mesh rotate finish --force` replace it; then run `mesh kubeconfig`",
        ),
        0..EXPIRY_WARNING_SECONDS => warn(
            message,
            "run `mesh rotate begin`, replace kubeconfigs with `mesh kubeconfig`, then run `mesh rotate finish`",
        ),
        _ => ok(message),
    }
}
