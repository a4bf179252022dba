//! What the clients saw and what `mesh status` listed. All times are durations since the checker started.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The pods behind a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backend {
    /// One pod on every node.
    Everywhere,
    /// A single pod on this node.
    On(String),
}

/// What a client uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// A write through the `kubernetes` Service, with the pod's token.
    Api,
    /// A write through the stable API address, from outside the cluster.
    ApiAddress,
    /// A name in the cluster's zone.
    ClusterDns,
    /// A name that is forwarded, and is not cached.
    UpstreamDns,
    /// A short request to a cluster IP.
    Service(Backend),
    /// Responses of about one packet and of many packets, from a cluster IP.
    Download(Backend),
    /// A short request through the ingress of the client's node.
    Ingress(Backend),
    /// A short request to a pool address, from outside the cluster.
    Pool,
    /// A synced write to the volume, through its pod's Service.
    Volume,
    /// A long-lived connection to a cluster IP, on which both ends send.
    Talking(Backend),
    /// A long-lived connection to a cluster IP, on which only the server sends.
    Listening(Backend),
}

impl Target {
    /// Returns the name of the kind of target.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Api => "API",
            Self::ApiAddress => "API address",
            Self::ClusterDns => "cluster DNS",
            Self::UpstreamDns => "upstream DNS",
            Self::Service(_) => "Service",
            Self::Download(_) => "download",
            Self::Ingress(_) => "Ingress",
            Self::Pool => "pool address",
            Self::Volume => "volume",
            Self::Talking(_) => "talking connection",
            Self::Listening(_) => "listening connection",
        }
    }

    /// Returns whether the client keeps one connection open.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Talking(_) | Self::Listening(_))
    }

    /// Returns whether the client is outside the cluster, and uses an address that any node of its LAN can hold.
    pub(crate) fn is_outside(&self) -> bool {
        matches!(self, Self::Pool | Self::ApiAddress)
    }

    /// Returns the only node that can respond, if there is one.
    pub(crate) fn server(&self) -> Option<&str> {
        match self {
            Self::Service(Backend::On(node))
            | Self::Download(Backend::On(node))
            | Self::Ingress(Backend::On(node))
            | Self::Talking(Backend::On(node))
            | Self::Listening(Backend::On(node)) => Some(node),
            _ => None,
        }
    }
}

/// A client that uses the same target repeatedly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    /// The node of the client's pod, or `(outside)`.
    pub node: String,
    /// Where the requests go.
    pub target: Target,
}

impl Client {
    /// Returns whether the client makes short requests that need no other node.
    pub fn is_local(&self) -> bool {
        self.is_pod_request() && self.target.server().is_none_or(|server| server == self.node)
    }

    /// Returns whether the client is in a pod, and makes short requests that need only data planes.
    pub(crate) fn is_pod_request(&self) -> bool {
        !self.target.is_connection()
            && !self.target.is_outside()
            && !matches!(self.target, Target::Api | Target::Volume)
    }

    /// Returns whether the client or its only server is on this node.
    pub(crate) fn needs(&self, node: &str) -> bool {
        self.node == node || self.target.server() == Some(node)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.target.kind(), self.node)?;
        self.target.server().map_or(Ok(()), |server| write!(f, " to {server}"))
    }
}

/// The result of one request, or of one wait for data on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Succeeded,
    Failed(String),
    /// A pod of this other application responded.
    WrongPod(String),
    /// The connection ended, and the client was notified.
    Reset,
    /// The client closed a connection that had stalled without an error.
    Abandoned,
    /// The client's own pod is not running.
    NotRunning,
    /// The request failed while the checker got no CPU time, so it proves nothing.
    Starved,
}

impl Attempt {
    pub(crate) fn is_failure(&self) -> bool {
        !matches!(self, Self::Succeeded | Self::NotRunning | Self::Starved)
    }

    pub(crate) fn ends_connection(&self) -> bool {
        matches!(self, Self::Reset | Self::Abandoned)
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Succeeded => f.write_str("works"),
            Self::Failed(error) => f.write_str(error),
            Self::WrongPod(app) => write!(f, "a pod of {app} responded"),
            Self::Reset => f.write_str("reset"),
            Self::Abandoned => f.write_str("stalled without a reset until the client gave up"),
            Self::NotRunning => f.write_str("the client's pod is not running"),
            Self::Starved => f.write_str("the checker got no CPU time"),
        }
    }
}

/// An entry in the problem list of `mesh status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The name of the check.
    #[serde(rename = "name")]
    pub check: String,
    /// The affected node, or `(cluster)`.
    pub node: String,
    /// Distinguishes a node's problems of one check.
    pub subject: String,
    /// The description, which may name further nodes.
    pub message: String,
}

impl Problem {
    /// Returns whether the problem is about this node or namespace, or its message names it.
    pub fn names(&self, name: &str) -> bool {
        let mut words = self.message.split(|letter: char| !letter.is_alphanumeric() && letter != '-');
        self.node == name || words.any(|word| word == name)
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.check == other.check && self.node == other.node && self.subject == other.subject
    }
}

/// The result of a request.
#[derive(Clone, Debug)]
pub(crate) struct Sample<T> {
    pub(crate) sent: Duration,
    pub(crate) finished: Duration,
    pub(crate) value: T,
}

/// The problems that a node listed, or `None` if it did not respond.
pub(crate) type Status = Option<Vec<Problem>>;

/// A write that the volume's pod acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct VolumeWrite {
    pub(crate) id: u64,
    /// The node of the pod.
    pub(crate) node: String,
    /// Identifies the pod's process.
    pub(crate) instance: String,
}

/// What the taints of the Nodes showed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ejections {
    /// The nodes that are ejected now.
    pub(crate) current: BTreeSet<String>,
    /// The nodes that were ejected since the previous fault was assessed.
    pub(crate) new: BTreeSet<String>,
    /// Every ejection before this time has been recorded.
    pub(crate) known_until: Duration,
}

/// Everything that was observed since the previous fault was assessed, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    pub(crate) attempts: BTreeMap<Client, Vec<Sample<Attempt>>>,
    pub(crate) statuses: BTreeMap<String, Vec<Sample<Status>>>,
    /// The node of each new process of the Deployment that can run anywhere.
    pub(crate) movable_starts: Vec<Sample<String>>,
    pub(crate) ejections: Ejections,
    /// The periods in which the checker did not run.
    pub(crate) stalls: Vec<Range<Duration>>,
}

impl Observations {
    /// Describes the selected clients that have failed, or have not succeeded, since `since`.
    pub fn failing_clients(&self, since: Duration, selected: impl Fn(&Client) -> bool) -> Vec<String> {
        let mut failing = Vec::new();
        for (client, attempts) in self.attempts.iter().filter(|(client, _)| selected(client)) {
            let recent: Vec<_> =
                after(attempts, since).iter().filter(|sample| sample.value != Attempt::Starved).collect();
            if recent.is_empty() {
                failing.push(format!("{client}: no result"));
            } else if let Some(failure) = recent.iter().rfind(|sample| sample.value != Attempt::Succeeded) {
                failing.push(format!("{client}: {}", failure.value));
            }
        }
        failing
    }

    /// Describes the nodes that are ejected, or have listed a problem or not responded since `since`.
    pub fn unhealthy_nodes(&self, since: Duration) -> Vec<String> {
        let mut unhealthy: Vec<_> = self.ejections.current.iter().map(|node| format!("{node} is ejected")).collect();
        for (node, statuses) in &self.statuses {
            let recent = after(statuses, since);
            if let Some(problem) = recent.iter().rev().find_map(|status| status.value.as_ref()?.first()) {
                unhealthy.push(format!("{node} lists {} of {}: {}", problem.check, problem.node, problem.message));
            } else if recent.is_empty() || recent.iter().any(|status| status.value.is_none()) {
                unhealthy.push(format!("{node} does not respond to `mesh status`"));
            }
        }
        unhealthy
    }

    /// Returns whether a node's latest status is from `since` or later, and has a matching problem.
    pub fn reports(&self, node: &str, since: Duration, matches: impl Fn(&Problem) -> bool) -> bool {
        let latest = self.statuses.get(node).and_then(|statuses| after(statuses, since).last());
        latest.is_some_and(|status| status.value.iter().flatten().any(matches))
    }

    /// Returns for how much of a period the checker did not run.
    pub(crate) fn starved(&self, period: Range<Duration>) -> Duration {
        let overlap = |stall: &Range<Duration>| stall.end.min(period.end).saturating_sub(stall.start.max(period.start));
        self.stalls.iter().map(overlap).sum()
    }

    /// Returns for how long the checker ran from `start` to `end`, or zero if `end` is earlier.
    pub(crate) fn elapsed(&self, start: Duration, end: Duration) -> Duration {
        end.saturating_sub(start).saturating_sub(self.starved(start..end))
    }

    /// Returns when the checker had run for `limit` after `start`. The nodes share its host, so they get the same time.
    pub fn deadline(&self, start: Duration, limit: Duration) -> Duration {
        let mut deadline = start + limit;
        for stall in &self.stalls {
            if stall.start < deadline {
                deadline += stall.end.saturating_sub(stall.start.max(start));
            }
        }
        deadline
    }

    /// Drops older records, so that memory does not grow with the length of a run.
    pub(crate) fn forget_before(&mut self, time: Duration) {
        self.attempts.values_mut().for_each(|samples| samples.retain(|sample| sample.finished >= time));
        self.statuses.values_mut().for_each(|samples| samples.retain(|sample| sample.finished >= time));
        self.movable_starts.retain(|sample| sample.finished >= time);
        self.stalls.retain(|stall| stall.end >= time);
    }
}

/// Returns the samples that finished at `since` or later.
pub(crate) fn after<T>(samples: &[Sample<T>], since: Duration) -> &[Sample<T>] {
    &samples[samples.partition_point(|sample| sample.finished < since)..]
}
