//! Fault injection for test clusters: applies, records and reverts each [`Fault`].
//!
//! Active faults are stored in a file next to the cluster, so that a later command can revert them. Whenever a fault is
//! added or removed, the network rules of every node are rebuilt from the active faults.
//!
//! Except for a blocked port, network faults only affect traffic between nodes. The host, and kubectl on it, can still
//! reach a partitioned node.

mod compose;
pub(crate) mod flags;
pub(crate) mod forwarder;
mod hooks;
mod host;
mod links;
mod node;
mod rules;
pub(crate) mod run;
mod store;
mod target;

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context, Result, ensure};
pub(crate) use hooks::Hooks;
pub(crate) use links::delay_sites;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use store::FaultStore;
pub(crate) use target::{Health, Target};

use crate::dev::Component;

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
        only: Option<Component>,
    },
    /// The whole node is killed, and its unsynced writes are lost.
    PowerCut,
    /// Processes are stopped with SIGSTOP.
    Pause {
        /// Stop only this process. `None` stops every process of the node.
        only: Option<Component>,
    },
    /// A process is stopped with SIGSTOP. Unlike in a pause, the node may replace it.
    Hang {
        /// The process.
        only: Component,
    },
    /// All packets between nodes are dropped.
    Partition(TrafficSelector),
    /// Some packets between nodes are dropped.
    Loss {
        /// The affected traffic.
        cut: TrafficSelector,
        /// The loss rate in each direction, in thousandths.
        per_mille: u16,
    },
    /// Packets between nodes are delayed.
    Delay {
        /// The affected traffic.
        cut: TrafficSelector,
        /// The delay in each direction, in milliseconds.
        delay_millis: u64,
    },
    /// The links between nodes have a limited rate.
    Bandwidth {
        /// The affected traffic.
        cut: TrafficSelector,
        /// The rate of each direction between two nodes.
        bits_per_second: u64,
    },
    /// The node's IP address changes, as after a new DHCP lease.
    Readdress,
    /// The NAT in front of the node forgets its mappings.
    ResetNat,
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
    /// The node's interface has another MTU.
    Mtu {
        /// The MTU.
        bytes: u16,
    },
    /// The node's disk completes no writes.
    HangDisk,
    /// The node's firewall drops forwarded packets, and with them its pods' traffic.
    BlockForwarding,
    /// The node's firewall drops the TCP and UDP packets that arrive from or for a port, also those of the host.
    BlockPort {
        /// The port.
        port: u16,
    },
}

/// Selects traffic between a node and its peers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrafficSelector {
    /// The peers. Empty means all other nodes.
    pub(crate) from: Vec<String>,
    /// The direction.
    #[serde(rename = "way")]
    pub(crate) direction: Direction,
}

/// A traffic direction, relative to the affected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Direction {
    /// Inbound and outbound.
    Both,
    /// Inbound.
    In,
    /// Outbound.
    Out,
}

/// How to apply and revert one kind of fault.
struct FaultHandler {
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
const HANDLERS: &[FaultHandler] = &[
    // Removes all processes and all state that a reboot would clear. Healing starts whatever is not running.
    FaultHandler { name: "kill", is: |kind| matches!(kind, Kind::Kill { .. }), begin: power_off, end: power_on },
    FaultHandler { name: "power-cut", is: |kind| *kind == Kind::PowerCut, begin: cut_power, end: power_on },
    // Sends SIGSTOP, and SIGCONT to heal. Sockets stay open but nothing responds.
    FaultHandler { name: "pause", is: |kind| matches!(kind, Kind::Pause { .. }), begin: stop, end: resume },
    FaultHandler { name: "hang", is: |kind| matches!(kind, Kind::Hang { .. }), begin: stop, end: resume },
    // Packet filter rules in the nodes' network namespaces. Healing rebuilds the rules from the remaining faults.
    FaultHandler { name: "partition", is: |kind| matches!(kind, Kind::Partition(_)), begin: no_op, end: no_op },
    FaultHandler { name: "loss", is: |kind| matches!(kind, Kind::Loss { .. }), begin: no_op, end: no_op },
    // One forwarder per node delays packets. It exits when no such fault is left.
    FaultHandler { name: "delay", is: |kind| matches!(kind, Kind::Delay { .. }), begin: no_op, end: no_op },
    FaultHandler { name: "bandwidth", is: |kind| matches!(kind, Kind::Bandwidth { .. }), begin: no_op, end: no_op },
    // Healing is a second address change, back to the original one.
    FaultHandler {
        name: "readdress",
        is: |kind| *kind == Kind::Readdress,
        begin: |target, fault| target.readdress(&fault.node, true),
        end: |target, fault| target.readdress(&fault.node, false),
    },
    // There is nothing to heal: traffic creates new mappings.
    FaultHandler {
        name: "reset-nat",
        is: |kind| *kind == Kind::ResetNat,
        begin: |target, fault| target.reset_nat(&fault.node),
        end: no_op,
    },
    // The node reads the hooks file before each sync. Healing removes the file.
    FaultHandler { name: "slow-disk", is: |kind| matches!(kind, Kind::SlowDisk { .. }), begin: no_op, end: no_op },
    // The node polls the hooks file every half second. A process that starts after the fault was injected ignores the
    // skew.
    FaultHandler { name: "clock", is: |kind| matches!(kind, Kind::Clock { .. }), begin: no_op, end: no_op },
    FaultHandler {
        name: "mtu",
        is: |kind| matches!(kind, Kind::Mtu { .. }),
        begin: host::set_mtu,
        end: host::restore_mtu,
    },
    FaultHandler {
        name: "hang-disk",
        is: |kind| *kind == Kind::HangDisk,
        begin: |target, fault| target.freeze_disk(&fault.node),
        end: |target, fault| target.thaw_disk(&fault.node),
    },
    FaultHandler {
        name: "block-forwarding",
        is: |kind| *kind == Kind::BlockForwarding,
        begin: host::block_forwarding,
        end: host::allow_forwarding,
    },
    FaultHandler {
        name: "block-port",
        is: |kind| matches!(kind, Kind::BlockPort { .. }),
        begin: host::block_port,
        end: host::allow_port,
    },
];

fn no_op(_: &Target, _: &Fault) -> Result<()> {
    Ok(())
}

fn power_off(target: &Target, fault: &Fault) -> Result<()> {
    let Kind::Kill { only } = fault.kind else { return Ok(()) };
    target.remember_binary(&fault.node)?;
    target.power_off(&fault.node, only)
}

fn cut_power(target: &Target, fault: &Fault) -> Result<()> {
    target.remember_binary(&fault.node)?;
    target.cut_power(&fault.node)
}

fn power_on(target: &Target, fault: &Fault) -> Result<()> {
    target.power_on(&fault.node)
}

fn stop(target: &Target, fault: &Fault) -> Result<()> {
    let only = match fault.kind {
        Kind::Pause { only } => only,
        Kind::Hang { only } => Some(only),
        _ => return Ok(()),
    };

    let reached = target.signal(&fault.node, only, Signal::SIGSTOP)?;
    ensure!(reached > 0, "{} has no running process to pause", fault.node);
    Ok(())
}

fn resume(target: &Target, fault: &Fault) -> Result<()> {
    // SIGCONT is harmless to a process that was not stopped, so send it to all.
    target.signal(&fault.node, None, Signal::SIGCONT).map(drop)
}

impl Kind {
    fn handler(&self) -> Result<&'static FaultHandler> {
        HANDLERS.iter().find(|handler| (handler.is)(self)).with_context(|| format!("no handler for fault {self:?}"))
    }

    /// Returns the name of the subcommand.
    pub(crate) fn name(&self) -> &'static str {
        self.handler().map_or("", |handler| handler.name)
    }

    /// Returns the traffic that a network fault affects.
    fn cut(&self) -> Option<&TrafficSelector> {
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

        match self {
            Self::Kill { only: None } | Self::Pause { only: None } => f.write_str(" of the whole node"),
            Self::Kill { only: Some(only) } | Self::Pause { only: Some(only) } => write!(f, " of {}", only.name()),
            Self::Hang { only } => write!(f, " of {}", only.name()),
            Self::Partition(cut) => write!(f, "{cut}"),
            Self::Loss { cut, per_mille } => write!(f, " of {} %{cut}", f64::from(*per_mille) / 10.0),
            Self::Delay { cut, delay_millis } => write!(f, " of {delay_millis} ms{cut}"),
            Self::Bandwidth { cut, bits_per_second } => write!(f, " of {} kbit/s{cut}", bits_per_second / 1000),
            Self::PowerCut | Self::Readdress | Self::ResetNat | Self::HangDisk | Self::BlockForwarding => Ok(()),
            Self::BlockPort { port } => write!(f, " {port}"),
            Self::Mtu { bytes } => write!(f, " of {bytes} bytes"),
            Self::SlowDisk { delay_millis } => write!(f, " by {delay_millis} ms per sync"),
            Self::Clock { ahead_millis } => {
                let direction = if *ahead_millis < 0 { "behind" } else { "ahead" };
                write!(f, " {} s {direction}", ahead_millis.unsigned_abs() as f64 / 1000.0)
            }
        }
    }
}

impl fmt::Display for TrafficSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = if self.from.is_empty() { "all other nodes".to_owned() } else { self.from.join(", ") };
        match self.direction {
            Direction::Both => write!(f, " from {others}"),
            Direction::In => write!(f, " of traffic from {others}"),
            Direction::Out => write!(f, " of traffic to {others}"),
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
        Ok(FaultStore::open(&self.target.dir())?.faults)
    }

    /// Injects a fault. It replaces an active fault of the same kind on the same node.
    ///
    /// # Errors
    /// Fails if a node does not exist or the fault cannot be applied.
    pub(crate) fn begin(&self, fault: &Fault) -> Result<()> {
        let names: BTreeSet<String> = self.target.nodes()?.into_iter().map(|node| node.name).collect();
        for node in std::iter::once(&fault.node).chain(fault.kind.others()) {
            ensure!(names.contains(node), "{} has no node {node:?}; its nodes are {}", self.target, join(&names));
        }
        ensure!(!fault.kind.others().contains(&fault.node), "--from must not include {} itself", fault.node);

        let mut store = FaultStore::open(&self.target.dir())?;
        ensure!(
            store.faults.len() < FAULTS_LIMIT,
            "{FAULTS_LIMIT} faults are already active: run {} first",
            self.target().command("heal")
        );

        // Record the fault first, so that `heal` can revert it even if the next steps fail.
        store.faults.retain(|active| !same(active, fault));
        store.faults.push(fault.clone());
        store.save()?;

        self.reconcile(&store.faults)?;
        (fault.kind.handler()?.begin)(&self.target, fault)?;

        // The rules of other faults name the node by its address.
        if fault.kind == Kind::Readdress {
            self.reconcile(&store.faults)?;
        }
        Ok(())
    }

    /// Reverts the faults that match `chosen` and returns them.
    ///
    /// # Errors
    /// Fails if a fault cannot be reverted. That fault stays active.
    pub(crate) fn heal(&self, chosen: impl Fn(&Fault) -> bool) -> Result<Vec<Fault>> {
        let mut store = FaultStore::open(&self.target.dir())?;
        let (mut healed, remaining): (Vec<_>, Vec<_>) = store.faults.iter().cloned().partition(chosen);

        // Starting a node writes to its disk.
        healed.sort_by_key(|fault| fault.kind != Kind::HangDisk);
        for fault in &healed {
            (fault.kind.handler()?.end)(&self.target, fault)?;
        }

        // Reconcile even if no fault was recorded, to clean up after a crash.
        self.reconcile(&remaining)?;

        store.faults = remaining;
        store.save()?;
        Ok(healed)
    }

    /// Makes every node's packet filter, links and hooks match these faults.
    fn reconcile(&self, faults: &[Fault]) -> Result<()> {
        let nodes = self.target.nodes()?;

        // A container that is powered off has no namespace.
        for node in nodes.iter().filter(|node| node.namespace.exists()) {
            rules::install(&node.namespace, &rules::of(node, &nodes, faults))?;
            links::install(&node.name, &node.namespace, &self.target.dir(), &links::of(node, &nodes, faults))?;
            Hooks::of(&node.name, faults).write(&node.hooks)?;
        }

        let routers: BTreeSet<_> = nodes.iter().filter_map(|node| Some(&node.site.as_ref()?.router)).collect();
        for router in routers.into_iter().filter(|router| router.exists()) {
            rules::install(router, &rules::of_router(router, &nodes, faults))?;
        }

        // A public node's address may have changed.
        if let Target::Dev(sandbox) = &self.target {
            delay_sites(sandbox)?;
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
