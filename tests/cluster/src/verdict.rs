//! Compares what a cluster's clients saw with what `mesh status` reported. Does no I/O.
//!
//! All times are durations since the observation began.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// How long a client may fail without a report.
pub const REPORT_LIMIT: Duration = Duration::from_secs(30);

/// What a client uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// A write through the `kubernetes` Service.
    Api,
    /// The service account token of the client's pod.
    Token,
    /// A name in the cluster's zone.
    ClusterDns,
    /// A name that is forwarded, and is not cached.
    UpstreamDns,
    /// An application, through its cluster IP.
    Service(App),
    /// An application, through the ingress of the client's node.
    Ingress(App),
}

/// A Service whose pods respond with its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct App {
    /// The Service's name.
    pub name: String,
    /// The node of its only pod, or `None` if every node has one.
    pub node: Option<String>,
    /// The number of bytes that follow the name in a response.
    pub padding: usize,
}

/// A client in a pod, which sends the same request repeatedly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodClient {
    /// The pod's node.
    pub node: String,
    /// Where the requests go.
    pub target: Target,
}

/// The result of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The response was complete and correct.
    Succeeded,
    /// The request failed with this error.
    Failed(String),
    /// This pod of another application responded.
    WrongPod(String),
    /// The client's own pod is not running.
    NotRunning,
}

/// An entry in the problem list of `mesh status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The name of the check.
    pub check: String,
    /// The affected node. Empty if the problem names none.
    pub node: String,
    /// The description, which may name further nodes.
    pub message: String,
}

/// The result of a request, with the time at which it was sent.
#[derive(Clone, Debug)]
pub struct Sample<T> {
    /// When the request was sent.
    pub at: Duration,
    /// Its result.
    pub value: T,
}

/// The problems that a node listed, or `None` if it did not respond.
pub type Status = Option<Vec<Problem>>;

/// Everything that was observed, oldest first.
#[derive(Debug, Default)]
pub struct Observations {
    /// The requests of each client.
    pub attempts: BTreeMap<PodClient, Vec<Sample<Attempt>>>,
    /// The results of `mesh status` on each node.
    pub statuses: BTreeMap<String, Vec<Sample<Status>>>,
}

/// Consecutive failures of one client that span at least [`REPORT_LIMIT`].
#[derive(Debug)]
pub struct Outage<'a> {
    /// The affected client.
    pub client: &'a PodClient,
    /// When the first and the last failed request were sent.
    pub period: RangeInclusive<Duration>,
    /// The nodes that failed to report it.
    pub unreported_on: Vec<&'a str>,
}

impl Target {
    /// Returns the name of the kind of target.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Api => "API",
            Self::Token => "token",
            Self::ClusterDns => "cluster DNS",
            Self::UpstreamDns => "upstream DNS",
            Self::Service(_) => "Service",
            Self::Ingress(_) => "Ingress",
        }
    }

    fn app(&self) -> Option<&App> {
        match self {
            Self::Service(app) | Self::Ingress(app) => Some(app),
            _ => None,
        }
    }
}

impl PodClient {
    /// Returns whether the client needs no other node.
    pub fn is_local(&self) -> bool {
        match self.target.app() {
            Some(app) => app.node.as_ref().is_none_or(|node| *node == self.node),
            None => matches!(self.target, Target::ClusterDns | Target::UpstreamDns),
        }
    }
}

impl fmt::Display for PodClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.node, self.target.kind())?;
        self.target.app().map_or(Ok(()), |app| write!(f, " {}", app.name))
    }
}

impl Problem {
    /// Returns whether the problem is about this node, or its message names it.
    pub fn names(&self, node: &str) -> bool {
        let mut words = self.message.split(|letter: char| !letter.is_alphanumeric() && letter != '-');
        self.node == node || words.any(|word| word == node)
    }

    /// Returns whether the problem would lead an administrator to the cause of a client's failure.
    fn explains(&self, client: &PodClient) -> bool {
        let server = client.target.app().and_then(|app| app.node.as_deref());
        let is_on_path = self.names(&client.node) || server.is_some_and(|node| self.names(node));

        match (self.check.as_str(), &client.target) {
            // Any voter may serve the request.
            ("quorum" | "clock" | "certificates", Target::Api | Target::Token) => true,
            ("routes", Target::Ingress(_)) => true,
            ("members" | "voters" | "ready" | "node" | "dataplane", _)
            | ("api" | "disk space", Target::Api | Target::Token)
            | ("dns", Target::ClusterDns | Target::UpstreamDns)
            | ("dns upstreams", Target::UpstreamDns)
            | ("paths" | "containerd", Target::Service(_) | Target::Ingress(_)) => is_on_path,
            _ => false,
        }
    }
}

impl Observations {
    /// Returns all outages, and for each the nodes that did not report it.
    pub fn outages(&self) -> Vec<Outage<'_>> {
        let has_failed = |sample: &Sample<Attempt>| matches!(sample.value, Attempt::Failed(_) | Attempt::WrongPod(_));

        let mut outages = Vec::new();
        for (client, attempts) in &self.attempts {
            for failures in attempts.split(|sample| !has_failed(sample)) {
                let [first, .., last] = failures else { continue };
                if last.at < first.at + REPORT_LIMIT {
                    continue;
                }

                let period = first.at..=last.at;
                let unreported_on = self.unreported_on(client, &period);
                outages.push(Outage { client, period, unreported_on });
            }
        }
        outages
    }

    /// Counts the outages for each kind of target, including the kinds that had none.
    pub fn outages_by_kind(&self) -> BTreeMap<&'static str, usize> {
        let mut counts: BTreeMap<_, _> = self.attempts.keys().map(|client| (client.target.kind(), 0)).collect();
        for outage in self.outages() {
            *counts.entry(outage.client.target.kind()).or_default() += 1;
        }
        counts
    }

    /// Returns the nodes that responded without a fitting problem for [`REPORT_LIMIT`] of an outage, or all nodes if
    /// none ever listed one.
    fn unreported_on(&self, client: &PodClient, period: &RangeInclusive<Duration>) -> Vec<&str> {
        let mut nodes = Vec::new();
        let mut was_reported = false;

        for (node, statuses) in &self.statuses {
            let mut unreported_since = *period.start();
            let mut is_late = false;

            for status in statuses.iter().filter(|status| period.contains(&status.at)) {
                match &status.value {
                    Some(problems) if problems.iter().any(|problem| problem.explains(client)) => {
                        was_reported = true;
                        unreported_since = status.at;
                    }
                    Some(_) => is_late |= status.at >= unreported_since + REPORT_LIMIT,
                    // A node that is down does not claim that the cluster is healthy.
                    None => unreported_since = status.at,
                }
            }

            if is_late {
                nodes.push(node.as_str());
            }
        }

        if was_reported { nodes } else { self.statuses.keys().map(String::as_str).collect() }
    }

    /// Describes each client's first response from a wrong pod since `since`.
    pub fn wrong_pods(&self, since: Duration) -> Vec<String> {
        let first_of = |(client, attempts): (&PodClient, &Vec<Sample<Attempt>>)| {
            after(attempts, since).iter().find_map(|sample| match &sample.value {
                Attempt::WrongPod(pod) => Some(format!("{client} was answered by {pod:?} at {:.0?}", sample.at)),
                _ => None,
            })
        };
        self.attempts.iter().filter_map(first_of).collect()
    }

    /// Describes the selected clients that have failed, or have finished no request, since `since`.
    pub fn failing_clients(&self, since: Duration, selected: impl Fn(&PodClient) -> bool) -> Vec<String> {
        let mut failing = Vec::new();
        for (client, attempts) in self.attempts.iter().filter(|(client, _)| selected(client)) {
            let recent = after(attempts, since);
            if recent.is_empty() {
                failing.push(format!("{client}: no result"));
            } else if let Some(failure) = recent.iter().rfind(|sample| sample.value != Attempt::Succeeded) {
                failing.push(format!("{client}: {:?}", failure.value));
            }
        }
        failing
    }

    /// Describes the nodes that have listed a problem, or have not responded, since `since`.
    pub fn unhealthy_nodes(&self, since: Duration) -> Vec<String> {
        let mut unhealthy = Vec::new();
        for (node, statuses) in &self.statuses {
            let recent = after(statuses, since);
            if let Some(problem) = recent.iter().rev().find_map(|status| status.value.as_ref()?.first()) {
                unhealthy.push(format!("{node} reports {problem:?}"));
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
}

fn after<T>(samples: &[Sample<T>], since: Duration) -> &[Sample<T>] {
    &samples[samples.partition_point(|sample| sample.at < since)..]
}

#[cfg(test)]
mod tests;
