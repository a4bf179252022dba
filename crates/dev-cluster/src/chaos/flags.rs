//! The command line of `mesh chaos`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};
use cli_common::text::{Output, millis, period};

use super::run::repertoire;
use super::{Direction, Kind, TrafficSelector};
use crate::dev::Component;

/// Maximum clock skew in hours: two years, which exceeds a certificate's lifetime.
const CLOCK_LIMIT: u64 = 2 * 8760;

#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "doc comments here are the help text")]
pub enum ChaosCommand {
    #[command(flatten)]
    Fault(FaultCommand),
    /// Make the NAT in front of a node forget its mappings, as when a router restarts. Needs `mesh dev up --sites`
    ResetNat {
        /// Name of a node behind the NAT, from `mesh dev status`
        node: String,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Kill the relay that carries a node's traffic, as in a power failure
    KillRelay {
        /// Kill the relay on the path to this node [default: the first relayed path]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Revert active faults
    Heal {
        /// Revert only this node's faults [default: all nodes]
        node: Option<String>,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// List active faults
    Status {
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Inject faults one at a time and report what clients lost. Exits with 1 if a promise of the manual is broken
    Run(RunArgs),
    /// Delay and rate-limit a node's packets. Started by `delay` and `bandwidth`
    #[command(hide = true)]
    Forward {
        /// Path of the node's network namespace
        namespace: PathBuf,
        /// File that lists the node's shaped links
        links: PathBuf,
    },
}

/// The flags of `mesh chaos run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Start new faults for this many minutes [default: 5]
    #[arg(long)]
    pub(crate) minutes: Option<u64>,
    /// Random seed; the same seed injects the same faults [default: random, and printed]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Inject only these faults: once each and in this order, or repeatedly with --minutes
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = PossibleValuesParser::new(repertoire::names()))]
    pub(crate) faults: Vec<String>,
    /// Write every change of a client's result and of a node's problems to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) timeline: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) cluster: Cluster,
}

/// The subcommands that inject a fault.
#[derive(Debug, Subcommand)]
pub enum FaultCommand {
    /// Kill all of a node's processes. Unlike with `power-cut`, unsynced writes survive
    Kill {
        /// Kill only this process
        #[arg(long, value_enum)]
        only: Option<Component>,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Kill a node and discard the writes that it has not synced. Needs `mesh dev up --disks`
    PowerCut {
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Freeze a node's control process with SIGSTOP. Its connections stay open, but it does not respond
    Pause {
        /// The process to freeze
        #[arg(long, value_enum, default_value = "mesh", conflicts_with = "all")]
        only: Component,
        /// Freeze every process on the node, including its pods, as if the machine hung
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Freeze a process like `pause`, but let the node replace it
    Hang {
        /// The process to freeze
        #[arg(long, value_enum, default_value = "mesh")]
        only: Component,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Drop all traffic between a node and other nodes. The host can still reach the node
    Partition {
        #[command(flatten)]
        cut: CutFlags,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Drop a share of the packets between a node and other nodes
    Loss {
        /// Percentage of packets to drop in each direction
        #[arg(long, default_value = "5", value_parser = per_mille)]
        percent: u16,
        #[command(flatten)]
        cut: CutFlags,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Delay the packets between a node and other nodes
    Delay {
        /// Delay in each direction. The round-trip time grows by twice this value
        #[arg(long, value_name = "DURATION", default_value = "50ms", value_parser = period)]
        by: Duration,
        #[command(flatten)]
        cut: CutFlags,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Limit the bandwidth between a node and other nodes
    Bandwidth {
        /// Rate in each direction for each pair of nodes, such as 500kbit or 10mbit
        #[arg(long, default_value = "1mbit", value_parser = rate)]
        rate: u64,
        #[command(flatten)]
        cut: CutFlags,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Change the IP address of a `mesh dev` node, as a DHCP server might. Healing restores the old address
    Readdress {
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Change the MTU of a node's interface. Its peers keep theirs
    Mtu {
        /// The new MTU
        #[arg(long, default_value_t = 1280, value_parser = clap::value_parser!(u16).range(1280..))]
        bytes: u16,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Drop the packets that a node forwards for its pods, as a strict host firewall does
    BlockForwarding {
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Drop the packets that reach a node from or for one port, as a wrong firewall rule does
    BlockPort {
        /// The TCP and UDP port: 6443 for the API, 7443 for the control process, or 7444 for pod traffic
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
        port: u16,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Block every write to a node's disk. Needs `mesh dev up --disks`
    HangDisk {
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Slow down every sync of a node's Raft log
    SlowDisk {
        /// Delay added to each sync, such as 200ms or 10s
        #[arg(long, default_value = "500ms", value_parser = period)]
        delay: Duration,
        #[command(flatten)]
        at: FaultTarget,
    },
    /// Skew the clock of a node's control process until it is healed or restarted
    Clock {
        /// Clock offset, such as 10m or 8760h. A negative value, such as -10m, sets the clock back
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = shift, allow_hyphen_values = true)]
        by: i64,
        #[command(flatten)]
        at: FaultTarget,
    },
}

/// Selects the node and the duration of a fault.
#[derive(Debug, Args)]
pub struct FaultTarget {
    /// Node name from `mesh dev status`, or service name in a Compose project
    pub(crate) node: String,
    /// Revert the fault after this duration, such as 30s or 5m, or on Ctrl-C [default: keep it until `mesh chaos heal`]
    #[arg(long = "for", value_name = "DURATION", value_parser = period)]
    pub(crate) period: Option<Duration>,
    #[command(flatten)]
    pub(crate) cluster: Cluster,
}

/// Selects the cluster.
#[derive(Debug, Args)]
pub struct Cluster {
    /// Name of the `mesh dev` cluster
    #[arg(long, default_value = "dev")]
    pub(crate) name: String,
    /// Target this Docker Compose project instead of a `mesh dev` cluster
    #[arg(long, value_name = "PROJECT", conflicts_with = "name")]
    pub(crate) compose: Option<String>,
    /// Allow faults in containers that lack the label mesh.chaos=allowed
    #[arg(long)]
    pub(crate) yes_break_it: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}

/// Selects the traffic that a network fault affects.
#[derive(Debug, Args)]
pub struct CutFlags {
    /// Affect only traffic to and from these nodes [default: all other nodes]
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    from: Vec<String>,
    /// Affect only one direction
    #[arg(long, value_enum)]
    one_way: Option<OneWay>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OneWay {
    /// Packets that the node receives
    In,
    /// Packets that the node sends
    Out,
}

impl From<CutFlags> for TrafficSelector {
    fn from(flags: CutFlags) -> Self {
        let direction = match flags.one_way {
            None => Direction::Both,
            Some(OneWay::In) => Direction::In,
            Some(OneWay::Out) => Direction::Out,
        };
        Self { from: flags.from, direction }
    }
}

impl FaultCommand {
    /// Returns the fault to inject and its target.
    pub(crate) fn fault(self) -> (Kind, FaultTarget) {
        match self {
            Self::Kill { only, at } => (Kind::Kill { only }, at),
            Self::PowerCut { at } => (Kind::PowerCut, at),
            Self::Pause { only, all, at } => (Kind::Pause { only: (!all).then_some(only) }, at),
            Self::Hang { only, at } => (Kind::Hang { only }, at),
            Self::Partition { cut, at } => (Kind::Partition(cut.into()), at),
            Self::Loss { percent, cut, at } => (Kind::Loss { cut: cut.into(), per_mille: percent }, at),
            Self::Delay { by, cut, at } => {
                let delay_millis = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
                (Kind::Delay { cut: cut.into(), delay_millis }, at)
            }
            Self::Bandwidth { rate, cut, at } => (Kind::Bandwidth { cut: cut.into(), bits_per_second: rate }, at),
            Self::Readdress { at } => (Kind::Readdress, at),
            Self::Mtu { bytes, at } => (Kind::Mtu { bytes }, at),
            Self::BlockForwarding { at } => (Kind::BlockForwarding, at),
            Self::BlockPort { port, at } => (Kind::BlockPort { port }, at),
            Self::HangDisk { at } => (Kind::HangDisk, at),
            Self::SlowDisk { delay, at } => {
                let delay_millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
                (Kind::SlowDisk { delay_millis }, at)
            }
            Self::Clock { by, at } => (Kind::Clock { ahead_millis: by }, at),
        }
    }
}

/// Parses a percentage into thousandths.
pub(crate) fn per_mille(text: &str) -> Result<u16> {
    let invalid = || anyhow!("expected a percentage from 0.1 to 100");
    let percent: f64 = text.trim_end_matches('%').parse().map_err(|_| invalid())?;
    ensure!((0.1..=100.0).contains(&percent), invalid());

    // The range check above limits this to 1..=1000.
    Ok((percent * 10.0).round() as u16)
}

/// Parses a number with the unit kbit, mbit or gbit into bits per second.
fn rate(text: &str) -> Result<u64> {
    let units = [("kbit", 1_000), ("mbit", 1_000_000), ("gbit", 1_000_000_000)];
    let text = text.to_ascii_lowercase();
    let bits =
        units.iter().find_map(|(unit, factor)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*factor));
    bits.filter(|bits| *bits > 0).ok_or_else(|| anyhow!("expected a rate such as 500kbit, 10mbit or 1gbit"))
}

/// Parses a signed duration into milliseconds.
fn shift(text: &str) -> Result<i64> {
    let (sign, magnitude) = match text.strip_prefix('-') {
        Some(magnitude) => (-1, magnitude),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };

    millis(magnitude)
        .filter(|millis| (1..=CLOCK_LIMIT * 3_600_000).contains(millis))
        .and_then(|millis| i64::try_from(millis).ok())
        .map(|millis| sign * millis)
        .ok_or_else(|| anyhow!("expected an offset such as 10m or -10m, up to {CLOCK_LIMIT}h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_offsets_rates_and_percentages_and_rejects_invalid_input() {
        let shift = |text| shift(text).ok();
        assert_eq!(
            [shift("10m"), shift("+10m"), shift("-10m"), shift("17520h")].map(Option::unwrap_or_default),
            [600_000, 600_000, -600_000, 63_072_000_000,]
        );
        assert_eq!([shift("0s"), shift("--1s"), shift("-"), shift("17521h")], [None; 4]);

        let rate = |text| rate(text).ok();
        assert_eq!([rate("500kbit"), rate("10Mbit"), rate("1gbit")], [500_000, 10_000_000, 1_000_000_000].map(Some));
        assert_eq!([rate("0mbit"), rate("10"), rate("mbit"), rate("99999999999999gbit")], [None; 4]);

        let part = |text| per_mille(text).ok();
        assert_eq!([part("5"), part("0.5"), part("100"), part("10%")], [50, 5, 1000, 100].map(Some));
        assert_eq!([part("0"), part("101"), part("x"), part("NaN")], [None; 4]);
    }
}
