//! Why a request about a volume cannot be carried out. Each message follows the volume's name.

use crate::Acceptance;
use crate::record::Location;
use crate::settings::{NAME, NAMESPACE};

/// Why a backup, move, restore or adoption cannot start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Rejection {
    #[error("the volume was deleted; create a claim, and restore it with --from {0}")]
    Deleted(String),
    #[error("this cluster is a restore drill, so it takes no backups")]
    Drill,
    #[error("backups are turned off in Secret {NAMESPACE}/{NAME}")]
    TurnedOff,
    #[error("backups are not set up; annotate the claim with local.mesh.dev/backup=peer")]
    NotSetUp,
    #[error("S3 is not configured; create the Secret {NAMESPACE}/{NAME}")]
    NoBucket,
    #[error("no other node can store its backups")]
    NoPeer,
    #[error("{0} is unreachable")]
    Unreachable(Location),
    #[error("no pod has used the volume yet")]
    Unused,
    #[error("no pod is running the hook that writes the dump")]
    NoHook,
    #[error("its last restore needs a decision; see `mesh volume list`")]
    Blocked,
    #[error("it belongs with {0}: {1}")]
    Companion(String, Box<Self>),

    #[error("it is already being moved or restored; wait, or run `mesh volume cancel`")]
    Busy,
    #[error("it is not being moved or restored")]
    Idle,
    #[error("the operation is about to finish")]
    TooLate,
    #[error("node {0} is not a reachable member")]
    NoDestination(String),
    #[error("it is already on node {0}")]
    AlreadyThere(String),
    #[error(
        "node {0} is unreachable; use `mesh volume restore` instead, or `mesh volume failover` if it has a replica"
    )]
    NoSource(String),
    #[error(
        "its disk on node {0} has failed; use `mesh volume failover` if it has a replica, or else `mesh volume restore`"
    )]
    FailedDisk(String),
    #[error("pod {0} has no controller to recreate it; pass --force to delete it")]
    BarePod(String),
    #[error("{0}")]
    Placement(String),

    #[error("node {0} still has the volume; pass --force to stop its pods and set its content aside")]
    InUse(String),
    #[error("the backups of {0} belong to another namespace")]
    OtherNamespace(String),
    #[error("it has no backup")]
    NoBackup,
    #[error("it has no backup {0}")]
    NoSuchBackup(String),
    #[error("several backups have an ID that starts with {0}; pass more of the ID")]
    AmbiguousBackup(String),
    #[error(
        "the newest backup of {volume} cannot be used: {cause}. To restore the backup of {time} ({bytes} bytes) \
         instead, pass --allow-older"
    )]
    OnlyOlder { volume: String, cause: String, time: jiff::Timestamp, bytes: u64 },
    #[error("the backups are on {0}, which is unavailable")]
    Unavailable(Location),
    #[error("the backups on {0} cannot be listed: {1}")]
    Unlisted(Location, String),
    #[error("the recovery key of its backups is lost; supply it with `mesh backup key --import FILE`")]
    LostKey,
    #[error("{0} has no available backup of the same instant; pass --alone to restore one volume without the others")]
    NoCommonInstant(String),
    #[error("{0}: {1}; pass --alone to restore one of the pod's other volumes without it")]
    Incomplete(String, Box<Self>),
    #[error("{0}")]
    Snapshot(String),

    #[error("no other node in its site can store its backups")]
    NoPeerInSite,
    #[error("its replica on node {0} is newer than its backups; use `mesh volume failover`, or pass --force")]
    NewerReplica(String),
    #[error("node {0} has a newer copy, which `mesh volume list` shows with the command that adopts it")]
    NewerCopy(String),
    #[error("it was not found since the cluster was restored or recovered, and may have moved to a former member")]
    Unconfirmed,
    #[error(
        "{0} controls it and has other members that serve, so let its operator build a new one; see `mesh volume \
         list`. To use the backup anyway, name the claim and pass --force"
    )]
    Operator(String),
    #[error("it has no complete replica")]
    NoReplica,
    #[error("its replica is on node {0}, which is unreachable")]
    ReplicaUnreachable(String),
    #[error("that takes three nodes that can vote")]
    TooFewVoters,
    #[error("its pod uses {0}, whose class lacks local.mesh.dev/failover-after, or whose claim does not use it")]
    OtherClass(String),
    #[error("node {0} has not accepted a lease, so it would not stop the pods")]
    NoLease(String),
    #[error("node {0} was drained or stopped on purpose, and has the latest writes")]
    Planned(String),
    #[error("the copy of {0} is older than local.mesh.dev/max-loss, which is {1}")]
    TooOld(jiff::Timestamp, String),
    #[error("node {0} still has the volume; use `mesh volume move`, which loses no writes")]
    NotLost(String),
    #[error("node {0} may still be running its pods; make sure that the machine is off, and pass --force")]
    MayBeRunning(String),
    #[error("there is nothing to accept; `mesh volume list` shows its problems and their commands")]
    NothingToAccept,
    #[error("{}; `mesh volume list` shows its problems and their commands", crate::acceptance::absence(*.0))]
    Absent(Acceptance),
    #[error("no volume has this directory's name; create the claim and its workload, and name the claim with --into")]
    NoClaim,
    #[error("the repository belongs to another cluster; read it with restic and that cluster's recovery key")]
    OtherCluster,
    #[error("--into applies only to a directory; adopt the repository without it, and then use `mesh volume restore`")]
    NotADirectory,
}
