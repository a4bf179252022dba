//! Fault injection for test clusters: applies, records and reverts each [`Fault`].
//!
//! Active faults are stored in a file next to the cluster, so that a later command can revert them. Whenever a fault is
//! added or removed, the network rules of every node are rebuilt from the active faults.
//!
//! Network faults only affect traffic between nodes. The host, and kubectl on it, can still reach a partitioned node.

mod compose;
pub(crate) mod flags;
pub(crate) mod forwarder;
mod hooks;
mod kept;
mod links;
mod place;
mod rules;
pub(crate) mod storm;
mod target;

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::dev::Part;
pub(crate) use hooks::Hooks;
use kept::Kept;
pub(crate) use target::{Health, Target};

/// Maximum number of active faults. More than this indicates a runaway script.
const FAULTS_LIMIT: usize = 1000;

/// An injected fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Fault {
    /// The affected node.
    pub(crate) node: String,
    /// The kind of fault and its parameters.
    pub(crate) kind: Kind,
    /// When it was injected, in Unix seconds.
    pub(crate) since: i64,
    /// When the injecting command will revert it, in Unix seconds. `None` if it lasts until `mesh chaos heal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) until: Option<i64>,
}

/// The kinds of faults. Each has an entry in [`HANDLERS`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Kind {
    /// The whole node, or one of its processes, is killed.
    Kill {
        /// Kill only this process.
        only: Option<Part>,
    },
    /// Processes are stopped with SIGSTOP.
    Pause {
        /// Stop only this process. `None` stops every process of the node.
        only: Option<Part>,
    },
    /// All packets between nodes are dropped.
    Partition(Cut),
    /// Some packets between nodes are dropped.
    Loss {
        /// The affected traffic.
        cut: Cut,
        /// The loss rate in each direction, in thousandths.
        per_mille: u16,
    },
    /// Packets between nodes arrive late.
    Delay {
        /// The affected traffic.
        cut: Cut,
        /// The delay in each direction, in milliseconds.
        delay_millis: u64,
    },
    /// The links between nodes have a limited rate.
    Bandwidth {
        /// The affected traffic.
        cut: Cut,
        /// The rate of each direction between two nodes.
        bits_per_second: u64,
    },
    /// The node has another IP address, as after a new DHCP lease.
    Readdress,
    /// Syncs of the Raft log are slow.
    SlowDisk {
        /// The delay added to each sync, in milliseconds.
        delay_millis: u64,
    },
    /// The control process's clock is skewed.
    Clock {
        /// The offset from the host's clock in milliseconds. Negative means behind.
        ahead_millis: i64,
    },
}

/// Selects traffic between a node and its peers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cut {
    /// The peers. Empty means all other nodes.
    pub(crate) from: Vec<String>,
    /// The direction.
    pub(crate) way: Way,
}

/// A traffic direction, relative to the affected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Way {
    /// Inbound and outbound.
    Both,
    /// Inbound.
    In,
    /// Outbound.
    Out,
}

/// How to apply and revert one kind of fault.
struct Row {
    /// The name of the subcommand.
    name: &'static str,
    /// Returns whether this entry handles the kind.
    is: fn(&Kind) -> bool,
    /// Applies whatever [`Chaos::reconcile`] does not derive from the list of active faults.
    begin: fn(&Target, &Fault) -> Result<()>,
    /// Reverts `begin`.
    end: fn(&Target, &Fault) -> Result<()>,
}

/// One entry per kind of fault.
const ROWS: &[Row] = &[
    // Simulates power loss: removes all processes and all state that a reboot would clear. Healing starts whatever is
    // not running.
    Row { name: "kill", is: |kind| matches!(kind, Kind::Kill { .. }), begin: power_off, end: power_on },
    // Sends SIGSTOP, and SIGCONT to heal. Sockets stay open but nothing responds.
    Row { name: "pause", is: |kind| matches!(kind, Kind::Pause { .. }), begin: stop, end: go_on },
    // Packet filter rules in the nodes' network namespaces. Healing rebuilds the rules from the remaining faults.
    Row { name: "partition", is: |kind| matches!(kind, Kind::Partition(_)), begin: settled, end: settled },
    Row { name: "loss", is: |kind| matches!(kind, Kind::Loss { .. }), begin: settled, end: settled },
    // A forwarder per node holds packets back; it exits when no such fault is left.
    Row { name: "delay", is: |kind| matches!(kind, Kind::Delay { .. }), begin: settled, end: settled },
    Row { name: "bandwidth", is: |kind| matches!(kind, Kind::Bandwidth { .. }), begin: settled, end: settled },
    // Healing is a second address change, back to the original one.
    Row {
        name: "readdress",
        is: |kind| *kind == Kind::Readdress,
        begin: |target, fault| target.readdress(&fault.node, true),
        end: |target, fault| target.readdress(&fault.node, false),
    },
    // The node reads the hooks file before each sync. Healing removes the file.
    Row { name: "slow-disk", is: |kind| matches!(kind, Kind::SlowDisk { .. }), begin: settled, end: settled },
    // The node polls the hooks file every half second. A process that starts after the fault was injected ignores the
    // skew.
    Row { name: "clock", is: |kind| matches!(kind, Kind::Clock { .. }), begin: settled, end: settled },
];

fn settled(_: &Target, _: &Fault) -> Result<()> {
    Ok(())
}

fn power_off(target: &Target, fault: &Fault) -> Result<()> {
    let Kind::Kill { only } = fault.kind else { return Ok(()) };
    target.power_off(&fault.node, only)
}

fn power_on(target: &Target, fault: &Fault) -> Result<()> {
    target.power_on(&fault.node)
}

fn stop(target: &Target, fault: &Fault) -> Result<()> {
    let Kind::Pause { only } = fault.kind else { return Ok(()) };
    let reached = target.signal(&fault.node, only, Signal::SIGSTOP)?;
    ensure!(reached > 0, "{} has no running process to pause", fault.node);
    Ok(())
}

fn go_on(target: &Target, fault: &Fault) -> Result<()> {
    // SIGCONT is harmless to a process that was not stopped, so send it to all.
    target.signal(&fault.node, None, Signal::SIGCONT).map(drop)
}

impl Kind {
    fn row(&self) -> Result<&'static Row> {
        ROWS.iter().find(|row| (row.is)(self)).with_context(|| format!("no handler for fault {self:?}"))
    }

    /// Returns the name of the subcommand.
    pub(crate) fn name(&self) -> &'static str {
        self.row().map_or("", |row| row.name)
    }

    /// Returns the traffic that a network fault affects.
    fn cut(&self) -> Option<&Cut> {
        match self {
            Self::Partition(cut) | Self::Loss { cut, .. } | Self::Delay { cut, .. } | Self::Bandwidth { cut, .. } => {
                Some(cut)
            }
            _ => None,
        }
    }

    /// Returns the peers that a network fault names.
    fn others(&self) -> &[String] {
        self.cut().map_or(&[], |cut| &cut.from)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        let part =
            |only: &Option<Part>| only.map_or(" of the whole node".into(), |part| format!(" of {}", part.name()));
        match self {
            Self::Kill { only } | Self::Pause { only } => f.write_str(&part(only)),
            Self::Partition(cut) => write!(f, "{cut}"),
            Self::Loss { cut, per_mille } => write!(f, " of {} %{cut}", f64::from(*per_mille) / 10.0),
            Self::Delay { cut, delay_millis } => write!(f, " of {delay_millis} ms{cut}"),
            Self::Bandwidth { cut, bits_per_second } => write!(f, " of {} kbit/s{cut}", bits_per_second / 1000),
            Self::Readdress => Ok(()),
            Self::SlowDisk { delay_millis } => write!(f, " by {delay_millis} ms per sync"),
            Self::Clock { ahead_millis } => {
                let way = if *ahead_millis < 0 { "behind" } else { "ahead" };
                write!(f, " {} s {way}", ahead_millis.unsigned_abs() as f64 / 1000.0)
            }
        }
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = if self.from.is_empty() { "all other nodes".to_owned() } else { self.from.join(", ") };
        match self.way {
            Way::Both => write!(f, " from {others}"),
            Way::In => write!(f, " of traffic from {others}"),
            Way::Out => write!(f, " of traffic to {others}"),
        }
    }
}

/// Manages the faults of one cluster.
pub(crate) struct Chaos {
    target: Target,
}

impl Chaos {
    pub(crate) fn of(target: Target) -> Self {
        Self { target }
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the active faults.
    ///
    /// # Errors
    /// Fails if the faults file cannot be read.
    pub(crate) fn faults(&self) -> Result<Vec<Fault>> {
        Ok(Kept::open(&self.target.folder())?.faults)
    }

    /// Injects a fault. It replaces an active fault of the same kind on the same node.
    ///
    /// # Errors
    /// Fails if a node does not exist or the fault cannot be applied.
    pub(crate) fn begin(&self, fault: &Fault) -> Result<()> {
        let names: BTreeSet<String> = self.target.places()?.into_iter().map(|place| place.name).collect();
        for node in std::iter::once(&fault.node).chain(fault.kind.others()) {
            ensure!(names.contains(node), "{} has no node {node:?}; its nodes are {}", self.target, join(&names));
        }
        ensure!(!fault.kind.others().contains(&fault.node), "--from must not include {} itself", fault.node);
        let mut kept = Kept::open(&self.target.folder())?;
        ensure!(kept.faults.len() < FAULTS_LIMIT, "{FAULTS_LIMIT} faults are already active: run `mesh chaos heal` first");
        // Record the fault first, so that `heal` can revert it even if the next steps fail.
        kept.faults.retain(|one| !same(one, fault));
        kept.faults.push(fault.clone());
        kept.save()?;
        self.settle(&kept.faults)?;
        (fault.kind.row()?.begin)(&self.target, fault)?;
        // The rules of other faults name the node by its address.
        if fault.kind == Kind::Readdress { self.settle(&kept.faults) } else { Ok(()) }
    }

    /// Reverts the faults that match `chosen` and returns them.
    ///
    /// # Errors
    /// Fails if a fault cannot be reverted. That fault stays active.
    pub(crate) fn heal(&self, chosen: impl Fn(&Fault) -> bool) -> Result<Vec<Fault>> {
        let mut kept = Kept::open(&self.target.folder())?;
        let (healed, left): (Vec<_>, Vec<_>) = kept.faults.iter().cloned().partition(chosen);
        for fault in &healed {
            (fault.kind.row()?.end)(&self.target, fault)?;
        }
        // Reconcile even if no fault was recorded, to clean up after a crash.
        self.settle(&left)?;
        kept.faults = left;
        kept.save()?;
        Ok(healed)
    }

    /// Makes every node's packet filter, links and hooks match these faults.
    fn settle(&self, faults: &[Fault]) -> Result<()> {
        let places = self.target.places()?;
        for place in places.iter().filter(|place| place.namespace.exists()) {
            rules::install(place, &rules::of(place, &places, faults))?;
            links::install(place, &self.target.folder(), &links::of(place, &places, faults))?;
            Hooks::of(&place.name, faults).write(&place.hooks)?;
        }
        Ok(())
    }
}

/// Returns whether one fault replaces the other.
pub(crate) fn same(one: &Fault, other: &Fault) -> bool {
    one.node == other.node && one.kind.name() == other.kind.name()
}

fn join(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
