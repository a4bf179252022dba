//! The promises of the manual that a run checks. `docs/internals/chaos.md` has the same table.

use std::fmt;

use serde::Serialize;

/// The number of details in a finding. The timeline has all of them.
const DETAILS_MAX: usize = 4;

/// A statement of the manual that clients can verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Promise {
    /// A stable identifier.
    pub name: &'static str,
    /// The statement.
    pub text: &'static str,
    /// The page that makes it.
    pub page: &'static str,
}

macro_rules! promises {
    ($($constant:ident, $name:literal, $page:literal, $text:literal;)*) => {
        impl Promise {
            $(
                #[doc = $text]
                pub const $constant: Self = Self { name: $name, text: $text, page: concat!("docs/", $page) };
            )*

            /// Every promise.
            pub const ALL: &[Self] = &[$(Self::$constant),*];
        }
    };
}

promises! {
    SERVED, "clients-served", "operate/sick-nodes.md",
        "While a quorum and a healthy replica exist, clients are served again within 15 s of any single fault";
    NO_EJECTION, "healthy-nodes-stay", "operate/sick-nodes.md",
        "Only a node with a fault of its own is ejected";
    RECOVERY, "recovery", "concepts.md",
        "After a repair, every client works again, no node stays ejected and no problem stays listed";
    OUTAGE_LISTED, "outage-listed", "monitoring/problems.md",
        "If a client fails for 30 s, every node lists a problem that explains it";
    RIGHT_POD, "right-pod", "internals/reboot.md",
        "No pod of another Service responds";
    API_WRITES, "api-writes", "internals/failure-modes.md",
        "No acknowledged API write is lost";
    API_AVAILABLE, "api-available", "concepts.md",
        "While a quorum remains, the API works on the other nodes";
    DROP_CONNECTIONS, "drop-keeps-connections", "operate/node-failures.md",
        "A network drop of 8 s costs no established connection";
    DROP_PODS, "drop-keeps-pods", "operate/node-failures.md",
        "A network drop of 8 s evicts no pod";
    WITHDRAWAL, "endpoints-withdrawn", "operate/node-failures.md",
        "Services and the ingress avoid a dead node within 2 s, or 9 s between sites";
    TAKEOVER, "address-taken-over", "networking/load-balancers.md",
        "A pool address works about 2 s after a node's death";
    RESET, "connections-reset", "operate/node-failures.md",
        "Connections through a Service to a dead node are reset within 30 s";
    POD_REPLACED, "pod-replaced", "operate/node-failures.md",
        "A Deployment's pod on a dead or unreachable node is replaced on another";
    SURVIVOR, "survivor-serves", "internals/failure-modes.md",
        "Without a quorum, a survivor serves its Services, DNS, the ingress and the pool addresses";
    RELAY, "pair-relayed", "networking/nat-and-sites.md",
        "Two members that lose each other talk through a third within 15 s";
    MTU, "mtu-followed", "networking/pod-network.md",
        "Traffic adapts to a smaller MTU";
    TRAFFIC_CONTINUES, "traffic-continues", "internals/failure-modes.md",
        "Services, DNS and connections work without the control process or containerd";
    PROCESS_REPLACED, "process-replaced", "internals/failure-modes.md",
        "A hung process is replaced within 90 s";
    DISK_LISTED, "hung-disk-listed", "monitoring/problems.md",
        "A hung disk is listed within 30 s";
    FORWARDING_LISTED, "blocked-forwarding-listed", "monitoring/problems.md",
        "A host that blocks pod traffic is listed or repaired within 30 s";
    ONE_WRITER, "one-writer", "storage/failover.md",
        "A failover volume has one writer at a time";
    BOUNDED_LOSS, "bounded-loss", "storage/failover.md",
        "A volume loses writes only in a failover, and only the last ones, within `max-loss`";
    VOLUME_FAILOVER, "volume-fails-over", "storage/failover.md",
        "A lost node's failover volume works on another node after the failover delay";
}

/// Whether a promise held. A later variant outweighs an earlier one in a summary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase", tag = "result", content = "detail")]
pub enum Outcome {
    /// There is no evidence, for this reason.
    NotChecked(String),
    /// The evidence shows that it held.
    Kept,
    /// This evidence exceeds its limit, but by so little that a busy host can be the cause.
    Marginal(String),
    /// This evidence contradicts it.
    Broken(String),
}

impl Outcome {
    pub(crate) fn from_violations(violations: &[String]) -> Self {
        if violations.is_empty() { Self::Kept } else { Self::Broken(abbreviate(violations)) }
    }

    pub(crate) fn not_checked(reason: impl fmt::Display) -> Self {
        Self::NotChecked(reason.to_string())
    }
}

/// Joins the first details, and counts the rest.
pub(crate) fn abbreviate(details: &[String]) -> String {
    match details.split_at_checked(DETAILS_MAX) {
        Some((shown, rest)) if !rest.is_empty() => format!("{}; and {} more", shown.join("; "), rest.len()),
        _ => details.join("; "),
    }
}

/// A promise and its outcome.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The promise.
    #[serde(flatten)]
    pub promise: Promise,
    /// Whether it held.
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Finding {
    /// Returns whether the promise was broken.
    pub fn is_broken(&self) -> bool {
        matches!(self.outcome, Outcome::Broken(_))
    }

    /// Combines the findings of many faults into one for each promise.
    pub fn summarize<'a>(findings: impl Iterator<Item = &'a Self> + Clone) -> Vec<Self> {
        let summarize = |promise: &Promise| {
            let relevant = findings.clone().filter(|finding| finding.promise == *promise);
            let outcome = relevant.map(|finding| finding.outcome.clone()).max();
            promise.with(outcome.unwrap_or_else(|| Outcome::not_checked("no fault of this run tested it")))
        };
        Promise::ALL.iter().map(summarize).collect()
    }
}

impl Promise {
    pub(crate) fn with(self, outcome: Outcome) -> Finding {
        Finding { promise: self, outcome }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Promise { text, page, .. } = self.promise;
        match &self.outcome {
            Outcome::Kept => write!(f, "kept         {text}"),
            Outcome::NotChecked(reason) => write!(f, "not checked  {text}: {reason}"),
            Outcome::Marginal(evidence) => write!(f, "marginal     {text}: {evidence}"),
            Outcome::Broken(evidence) => write!(f, "BROKEN       {text} ({page}): {evidence}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_lists_every_promise_with_its_page() {
        let manual = include_str!("../../../docs/internals/chaos.md");
        for Promise { name, text, page } in Promise::ALL {
            let link = page.replace("docs/internals/", "").replace("docs/", "../");
            let row = format!("| [`{name}`]({link}) | {text}");
            assert!(manual.contains(&row), "{row}");
        }
    }

    #[test]
    fn summary_passes_only_what_was_checked_and_never_broken() {
        let unknown = || Outcome::not_checked("no fault of this run tested it");
        let broken = || Outcome::Broken("evidence".into());
        let marginal = || Outcome::Marginal("evidence".into());
        let cases = [
            (vec![], unknown()),
            (vec![unknown(), Outcome::Kept], Outcome::Kept),
            (vec![Outcome::Kept, marginal(), Outcome::Kept], marginal()),
            (vec![Outcome::Kept, broken(), marginal()], broken()),
        ];

        for (outcomes, expected) in cases {
            let findings: Vec<_> = outcomes.into_iter().map(|outcome| Promise::ALL[0].with(outcome)).collect();
            assert_eq!(Finding::summarize(findings.iter())[0].outcome, expected);
        }
    }
}
