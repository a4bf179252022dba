//! A member's fitness: which of its duties it can do while it is alive (ADR 170).
//!
//! Each member finds its own [`Fault`]s and reports them. Nothing that a member says about another ejects that one.
//! Every reader derives the same [`Ejections`] from the reports.

mod hold_down;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::BitOr;

use serde::{Deserialize, Serialize};

pub use self::hold_down::{Damper, HoldDown};
use crate::NodeId;

/// Something that is broken on a live member. **Stable wire format**: the value is the bit in [`Faults`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Its paths to all peers lose or delay packets, while those peers have better ones.
    Link = 0,
    /// It exchanges no pod traffic with most other members.
    Overlay = 1,
    /// Its host does not forward the packets of pods.
    Forwarding = 2,
    /// One of its disks hangs.
    Disk = 3,
    /// Its control process does not serve API clients.
    Api = 4,
    /// Other members cannot connect to its API port.
    ApiPort = 5,
    /// The API requests of its kubelet fail.
    ApiAccess = 6,
    /// The only member that can test its API port cannot connect. One member's word ejects it from no duty, and only
    /// makes other nodes the better holders of its addresses.
    ApiPortSuspected = 7,
}

impl Fault {
    /// All faults, with causes before their likely consequences.
    pub const ALL: [Self; 8] = [
        Self::Link,
        Self::Overlay,
        Self::Forwarding,
        Self::Disk,
        Self::Api,
        Self::ApiPort,
        Self::ApiAccess,
        Self::ApiPortSuspected,
    ];
}

/// A set of faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Faults(pub u8);

impl Faults {
    /// Returns whether the set has this fault.
    pub fn contains(self, fault: Fault) -> bool {
        self.0 & Self::from(fault).0 != 0
    }

    /// Adds or removes a fault.
    pub fn set(&mut self, fault: Fault, is_present: bool) {
        let bit = Self::from(fault).0;
        self.0 = if is_present { self.0 | bit } else { self.0 & !bit };
    }

    /// Returns the faults in the order of [`Fault::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().filter(move |fault| self.contains(*fault))
    }

    /// Returns whether one of the faults makes a member unfit for `duty`.
    pub fn prevent(self, duty: Duty) -> bool {
        duty.faults().iter().any(|fault| self.contains(*fault))
    }
}

impl From<Fault> for Faults {
    fn from(fault: Fault) -> Self {
        Self(1 << fault as u8)
    }
}

/// Something that the cluster relies on a member for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Running pods that other nodes can reach, and forwarding Service traffic.
    Pods,
    /// Serving API clients, and following the cluster's state.
    Api,
    /// Leading and voting.
    Raft,
}

impl Duty {
    /// Returns the faults that make a member unfit for this duty.
    pub fn faults(self) -> &'static [Fault] {
        match self {
            Self::Pods => &[Fault::Link, Fault::Overlay, Fault::Forwarding],
            Self::Api => &[Fault::Link, Fault::Disk, Fault::Api, Fault::ApiPort, Fault::ApiAccess],
            Self::Raft => &[Fault::Link, Fault::Disk],
        }
    }
}

/// What a member reports about itself. The default is a fit member. **Stable wire format.**
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// The faults that it has now. Only these lead to steps that cannot be undone.
    pub failing: Faults,
    /// The faults that it has now, or has had too recently to get traffic again.
    pub recent: Faults,
}

impl Fitness {
    /// Returns whether the member reports nothing.
    pub fn is_fit(&self) -> bool {
        *self == Self::default()
    }
}

/// Combines the findings of a member's two processes.
impl BitOr for Fitness {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self { failing: Faults(self.failing.0 | other.failing.0), recent: Faults(self.recent.0 | other.recent.0) }
    }
}

/// How many members a cluster has, whether or not they are reachable.
#[derive(Clone, Copy, Debug)]
pub struct ClusterSize {
    /// All members.
    pub members: usize,
    /// The members that run pods.
    pub with_pods: usize,
}

/// The members that are relieved of each duty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ejections {
    pods: BTreeSet<NodeId>,
    api: BTreeSet<NodeId>,
    raft: BTreeSet<NodeId>,
}

impl Ejections {
    /// Ejects the members that are unfit for a duty, but never more than half of them. The recovering ones return first.
    /// If more than half are failing, the cause is likely to be shared, and none is ejected.
    pub fn of(reports: &BTreeMap<NodeId, Fitness>, size: ClusterSize) -> Self {
        let ejected = |duty: Duty, members: usize| {
            let unfit = |faults: fn(&Fitness) -> Faults| {
                let unfit = reports.iter().filter(|(_, fitness)| faults(fitness).prevent(duty));
                let unfit: BTreeSet<NodeId> = unfit.map(|(id, _)| *id).collect();
                (unfit.len() * 2 <= members).then_some(unfit)
            };

            unfit(|fitness| fitness.recent).or_else(|| unfit(|fitness| fitness.failing)).unwrap_or_default()
        };

        Self {
            pods: ejected(Duty::Pods, size.with_pods),
            api: ejected(Duty::Api, size.members),
            raft: ejected(Duty::Raft, size.members),
        }
    }

    /// Returns the members that are ejected from a duty.
    pub fn from(&self, duty: Duty) -> &BTreeSet<NodeId> {
        match duty {
            Duty::Pods => &self.pods,
            Duty::Api => &self.api,
            Duty::Raft => &self.raft,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_half_of_the_members_are_ejected_from_a_duty() {
        use Fault::{Api, ApiPortSuspected, Disk, Forwarding, Link};

        // The members and those with pods, the fault of members 0 and up, and how many are ejected from pods, the API
        // and Raft.
        let cases = [
            ("a lossy member", [3, 3], &[Link][..], [1, 1, 1]),
            ("a firewall", [3, 3], &[Forwarding], [1, 0, 0]),
            ("a hung disk", [3, 3], &[Disk], [0, 1, 1]),
            ("one member's word", [3, 3], &[ApiPortSuspected], [0, 0, 0]),
            ("the only member", [1, 1], &[Forwarding], [0, 0, 0]),
            ("one of two", [2, 2], &[Forwarding], [1, 0, 0]),
            ("most firewalls", [3, 3], &[Forwarding, Forwarding], [0, 0, 0]),
            ("all members with pods", [5, 2], &[Forwarding, Forwarding], [0, 0, 0]),
            ("a lossy member without a quorum", [3, 3], &[Link, Api, Api], [1, 0, 1]),
        ];

        for (case, [members, with_pods], faults, expected) in cases {
            let report = |fault: &Fault| Fitness { failing: (*fault).into(), recent: (*fault).into() };
            let reports = (0..).map(NodeId).zip(faults.iter().map(report)).collect();

            let ejections = Ejections::of(&reports, ClusterSize { members, with_pods });
            assert_eq!([Duty::Pods, Duty::Api, Duty::Raft].map(|duty| ejections.from(duty).len()), expected, "{case}");
        }
    }

    #[test]
    fn recovering_member_returns_early_to_make_way_for_a_failing_one() {
        let recovering = Fitness { failing: Faults::default(), recent: Fault::Link.into() };
        let failing = Fitness { failing: Fault::Link.into(), ..recovering };
        let reports = [(NodeId(1), recovering), (NodeId(2), failing)].into();

        for (members, expected) in [(3, &[NodeId(2)][..]), (4, &[NodeId(1), NodeId(2)])] {
            let ejections = Ejections::of(&reports, ClusterSize { members, with_pods: members });
            assert_eq!(Vec::from_iter(ejections.from(Duty::Pods).iter().copied()), expected);
        }
    }

    #[test]
    fn report_keeps_its_format_and_tolerates_later_fields() {
        let fitness: Fitness = serde_json::from_str(r#"{"failing":4,"recent":5,"later":1}"#).unwrap();

        assert_eq!(Vec::from_iter(fitness.failing.iter()), [Fault::Forwarding]);
        assert_eq!(Vec::from_iter(fitness.recent.iter()), [Fault::Link, Fault::Forwarding]);
        assert_eq!(Fault::ALL.map(|fault| Faults::from(fault).0), [1, 2, 4, 8, 16, 32, 64, 128]);
    }
}
