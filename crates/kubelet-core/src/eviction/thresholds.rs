//! Hard eviction thresholds. Soft thresholds and minimum reclaim are not implemented.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/#hard-eviction-thresholds>.

use std::collections::BTreeMap;

use api::quantity::{Format, Quantity};
use api_json::Value;

use crate::node::HostInfo;

/// An eviction signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// `memory.available`.
    Memory,
    /// `nodefs.available`: free bytes on the filesystem that pods write to.
    Disk,
    /// `nodefs.inodesFree`.
    Inodes,
    /// `imagefs.available`: free bytes on the filesystem for images and writable layers, if it is separate.
    ImageDisk,
    /// `imagefs.inodesFree`.
    ImageInodes,
    /// `pid.available`.
    Pids,
}

/// For each signal: upstream's name, the resource name used in messages, and the default threshold. Upstream has no
/// default for PIDs, but a node without free PIDs cannot be repaired.
const SIGNALS: [(&str, Signal, &str, Threshold); 6] = [
    ("memory.available", Signal::Memory, "memory", Threshold::Amount(100 << 20)),
    ("nodefs.available", Signal::Disk, "ephemeral-storage", Threshold::Thousandths(100)),
    ("nodefs.inodesFree", Signal::Inodes, "inodes", Threshold::Thousandths(50)),
    ("imagefs.available", Signal::ImageDisk, "ephemeral-storage", Threshold::Thousandths(150)),
    ("imagefs.inodesFree", Signal::ImageInodes, "inodes", Threshold::Thousandths(50)),
    ("pid.available", Signal::Pids, "pids", Threshold::Thousandths(50)),
];

/// The minimum amount of a resource that must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// An absolute amount.
    Amount(i64),
    /// A share of the capacity, in thousandths.
    Thousandths(u32),
}

impl Threshold {
    /// Returns the threshold for a capacity of `all`.
    #[must_use]
    pub fn of(self, all: i64) -> i64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Thousandths(part) => (all / 1_000).saturating_mul(i64::from(part)),
        }
    }

    /// Parses a threshold such as `10%` or `100Mi`.
    fn read(text: &str) -> Option<Self> {
        let Some(percent) = text.strip_suffix('%') else {
            return text
                .parse::<Quantity>()
                .ok()
                .map(|amount| Self::Amount(amount.value()))
                .filter(|threshold| threshold.of(0) >= 0);
        };
        let part = percent.trim().parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent))?;
        // The value is between 0 and 1000, so the cast is safe.
        Some(Self::Thousandths((part * 10.0).round() as u32))
    }
}

/// The threshold of each signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictionThresholds(BTreeMap<Signal, Threshold>);

impl Default for EvictionThresholds {
    fn default() -> Self {
        Self(SIGNALS.iter().map(|(_, signal, _, threshold)| (*signal, *threshold)).collect())
    }
}

/// A threshold that has been crossed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The starved signal.
    pub signal: Signal,
    /// The threshold.
    pub threshold: i64,
    /// The available amount.
    pub free: i64,
}

impl Shortage {
    /// Returns upstream's name of the signal.
    #[must_use]
    pub fn signal_name(&self) -> &'static str {
        SIGNALS.iter().find(|(_, signal, ..)| *signal == self.signal).map_or("", |(name, ..)| name)
    }

    /// Returns the resource name used in messages.
    #[must_use]
    pub fn resource(&self) -> &'static str {
        SIGNALS.iter().find(|(_, signal, ..)| *signal == self.signal).map_or("", |(_, _, resource, _)| resource)
    }

    /// Returns whether the signal is about a disk, so that removing files helps.
    #[must_use]
    pub fn is_disk(&self) -> bool {
        !matches!(self.signal, Signal::Memory | Signal::Pids)
    }
}

/// Formats an amount as a binary quantity.
#[must_use]
pub fn amount(count: i64) -> String {
    Quantity::from_nanos(i128::from(count) * 1_000_000_000, Format::BinarySi).to_string()
}

impl EvictionThresholds {
    /// Parses `evictionHard`. As upstream, signals that are not listed have no threshold.
    ///
    /// # Errors
    /// Fails if a signal is unknown or a value is malformed.
    pub fn read(all: &Value) -> Result<Self, String> {
        let all = all.as_object().ok_or_else(|| format!("{all} is not a map"))?;
        let mut thresholds = BTreeMap::new();
        for (name, value) in all {
            let known = SIGNALS.iter().find(|(known, ..)| known == name);
            let (_, signal, ..) = known.ok_or_else(|| format!("{name} is not a known eviction signal"))?;
            let threshold = value
                .as_str()
                .and_then(Threshold::read)
                .ok_or_else(|| format!("{name}: {value} is not a quantity or percentage"))?;
            thresholds.insert(*signal, threshold);
        }
        Ok(Self(thresholds))
    }

    /// Returns a signal's threshold for a capacity of `all`.
    #[must_use]
    pub fn threshold(&self, signal: Signal, all: i64) -> i64 {
        self.0.get(&signal).map_or(0, |threshold| threshold.of(all))
    }

    /// Returns the crossed thresholds. Memory comes first, because it runs out fastest.
    #[must_use]
    pub fn shortages(&self, host: &HostInfo) -> Vec<Shortage> {
        let count = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let inodes = |of: Option<(u64, u64)>| of.map(|(free, all)| (count(free), count(all)));
        let images = host.image_disk.as_ref();
        let levels = [
            (Signal::Memory, Some((host.memory_bytes_free, host.memory_bytes))),
            (Signal::Disk, Some((host.disk_bytes_free, host.disk_bytes))),
            (Signal::Inodes, inodes(host.inodes)),
            (Signal::ImageDisk, images.map(|disk| (disk.bytes_free, disk.bytes))),
            (Signal::ImageInodes, images.and_then(|disk| inodes(disk.inodes))),
            (Signal::Pids, host.pids.map(|(used, all)| (count(all.saturating_sub(used)), count(all)))),
        ];
        let known = levels.into_iter().filter_map(|(signal, level)| Some((signal, level?)));
        let short =
            known.map(|(signal, (free, all))| Shortage { signal, threshold: self.threshold(signal, all), free });
        short.filter(|one| one.free < one.threshold).collect()
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(all: Value, expect: Result<&[(Signal, i64)], &str>) {
        let host = HostInfo {
            memory_bytes: 8 << 30,
            memory_bytes_free: 1 << 30,
            disk_bytes: 1000,
            disk_bytes_free: 60,
            ..HostInfo::default()
        };
        let found = EvictionThresholds::read(&all).map(|thresholds| thresholds.shortages(&host));
        let found = found.map(|all| all.iter().map(|one| (one.signal, one.threshold)).collect::<Vec<_>>());
        assert_eq!(found, expect.map(<[_]>::to_vec).map_err(str::to_owned), "{all}");
    }

    #[test]
    fn reports_signals_below_their_threshold() {
        check(json!({}), Ok(&[]));
        check(json!({"memory.available": "2Gi", "nodefs.available": "5%"}), Ok(&[(Signal::Memory, 2 << 30)]));
        check(json!({"memory.available": "500Mi", "nodefs.available": "7.5%"}), Ok(&[(Signal::Disk, 75)]));
        check(json!({"memory.free": "1"}), Err("memory.free is not a known eviction signal"));
        check(json!({"memory.available": "lots"}), Err("memory.available: \"lots\" is not a quantity or percentage"));
        check(json!({"memory.available": "101%"}), Err("memory.available: \"101%\" is not a quantity or percentage"));
        assert_eq!(amount(100 << 20), "100Mi");
    }
}
