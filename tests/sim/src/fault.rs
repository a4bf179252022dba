//! The faults that the simulation injects. A [`Fault`] is a kind, and a [`FaultAction`] is an instance with random
//! parameters.

use std::time::Duration;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node's process is killed and restarts. Its writes are kept, synced or not.
    Kill,
    /// A node loses power during one of its next disk changes, and restarts.
    TornWrite,
    /// Two nodes cannot reach each other, but all others can.
    PartialPartition,
    /// The path between two nodes fails and recovers several times.
    Flap,
    /// All messages of one node are held back and then delivered at once.
    Stall,
    /// Messages between two nodes are delayed.
    Delay,
    /// A node loses power and its unsynced data, and restarts.
    Crash,
    /// All nodes lose power at once and restart.
    Blackout,
    /// One node is isolated from all others.
    Isolate,
    /// The nodes are partitioned into two groups.
    Partition,
    /// Messages from one node to another are lost, but not the reverse.
    OneWayPartition,
    /// The network is healed.
    Heal,
    /// A disk syncs slowly.
    SlowDisk,
    /// A disk is full for some time.
    FullDisk,
    /// A process is paused: no messages pass, and afterwards all its timers fire at once.
    Pause,
    /// A node's clock jumps ahead.
    ClockJump,
    /// A node's clock runs fast for some time.
    ClockDrift,
    /// Streams break, which is how packet loss appears above a reliable transport.
    Loss,
    /// Calls are reordered.
    Reorder,
    /// Some Raft calls are delivered again later.
    Duplicate,
    /// A disk is lost. The machine comes back as a new node that replaces the old one.
    Wipe,
    /// A disk ignores syncs until the power fails.
    IgnoreSyncs,
    /// A disk is rolled back to an earlier state, like a VM snapshot.
    RollBack,
    /// Like [`Fault::RollBack`], and all nodes lose power at that moment.
    RollBackAll,
    /// A bit on a disk flips while the power is off. The node refuses to start and is replaced as if wiped.
    BitRot,
}

/// A fault with its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FaultAction {
    /// Kill these processes for this long.
    Kill(Vec<u64>, Duration),
    /// Cut this node's power after this many more disk changes, for this long.
    TornWrite(u64, u64, Duration),
    /// Cut and restore the path between two nodes with this period, this many times.
    Flap(u64, u64, Duration, u32),
    /// Hold back this node's messages for this long.
    Stall(u64, Duration),
    /// Delay messages between two nodes by this much.
    Delay(u64, u64, Duration),
    /// Cut these nodes' power for this long.
    Crash(Vec<u64>, Duration),
    /// Drop the messages from the first to the second node of each pair.
    Cut(Vec<(u64, u64)>),
    /// Heal the network.
    Heal,
    /// Add this delay to each sync of this node's disk.
    SlowDisk(u64, Duration),
    /// Fill this node's disk for this long.
    FullDisk(u64, Duration),
    /// Pause this node for this long.
    Pause(u64, Duration),
    /// Advance this node's clock by this much.
    ClockJump(u64, Duration),
    /// Run this node's clock fast by this percentage, until healed.
    ClockDrift(u64, u32),
    /// Break a stream in this many of 1,000 reads, until healed.
    Loss(u32),
    /// Delay opening each call by up to this much, until healed.
    Reorder(Duration),
    /// Duplicate this many of 1,000 calls, until healed.
    Duplicate(u32),
    /// Wipe this machine's disk and keep it down for this long. Skipped while another disk awaits replacement.
    Wipe(u64, Duration),
    /// Make this machine's disk ignore syncs for the first duration, then cut its power for the second. Skipped while
    /// another disk awaits replacement or a follower lags.
    IgnoreSyncs(u64, Duration, Duration),
    /// Copy this machine's disk now, roll it back after the first duration, and keep it down for the second, with all
    /// other nodes if the flag is set. Skipped while another disk awaits replacement or a follower lags.
    RollBack(u64, Duration, Duration, bool),
    /// Corrupt this machine's disk and keep it down for this long. Skipped while another disk awaits replacement.
    BitRot(u64, Duration),
}

impl FaultAction {
    /// Returns the fault's name for the statistics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Kill(..) => "kill",
            Self::TornWrite(..) => "torn write",
            Self::Flap(..) => "flapping",
            Self::Stall(..) => "stall",
            Self::Delay(..) => "delay",
            Self::Crash(nodes, _) if nodes.len() > 1 => "blackout",
            Self::Crash(..) => "power cut",
            Self::Cut(pairs) if pairs.len() == 1 => "one-way",
            Self::Cut(_) => "partition",
            Self::Heal => "heal",
            Self::SlowDisk(..) => "slow disk",
            Self::FullDisk(..) => "full disk",
            Self::Pause(..) => "pause",
            Self::ClockJump(..) => "clock jump",
            Self::ClockDrift(..) => "clock drift",
            Self::Loss(_) => "loss",
            Self::Reorder(_) => "reorder",
            Self::Duplicate(_) => "duplicate",
            Self::Wipe(..) => "wipe",
            Self::IgnoreSyncs(..) => "fsync lie",
            Self::BitRot(..) => "bit rot",
            Self::RollBack(.., false) => "rewound disk",
            Self::RollBack(.., true) => "blackout with a rewound disk",
        }
    }
}
