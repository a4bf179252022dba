//! Hard eviction thresholds. Soft thresholds and minimum reclaim are not implemented.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/#hard-eviction-thresholds>.

use std::collections::BTreeMap;

use api::quantity::{Format, Quantity};
use api_json::Value;

use crate::node::HostInfo;
use crate::resources::NANOS_PER_UNIT;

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

impl Signal {
    /// Returns whether the signal is about a disk, so that removing files helps.
    #[must_use]
    pub fn is_disk(self) -> bool {
        !matches!(self, Self::Memory | Self::Pids)
    }

    /// Returns whether the signal is about the disk with the logs and volumes of pods.
    #[must_use]
    pub fn covers_pod_files(self) -> bool {
        matches!(self, Self::Disk | Self::Inodes)
    }

    /// Returns whether the signal is about the disk with the images and writable layers.
    #[must_use]
    pub fn covers_images(self, has_image_disk: bool) -> bool {
        if has_image_disk { matches!(self, Self::ImageDisk | Self::ImageInodes) } else { self.is_disk() }
    }
}

struct SignalInfo {
    signal: Signal,
    /// Upstream's name.
    name: &'static str,
    /// The resource name used in messages.
    resource: &'static str,
    default: Threshold,
}

const SIGNALS: [SignalInfo; 6] = [
    SignalInfo {
        signal: Signal::Memory,
        name: "memory.available",
        resource: "memory",
        default: Threshold::Amount(100 << 20),
    },
    SignalInfo {
        signal: Signal::Disk,
        name: "nodefs.available",
        resource: "ephemeral-storage",
        default: Threshold::Thousandths(100),
    },
    SignalInfo {
        signal: Signal::Inodes,
        name: "nodefs.inodesFree",
        resource: "inodes",
        default: Threshold::Thousandths(50),
    },
    SignalInfo {
        signal: Signal::ImageDisk,
        name: "imagefs.available",
        resource: "ephemeral-storage",
        default: Threshold::Thousandths(150),
    },
    SignalInfo {
        signal: Signal::ImageInodes,
        name: "imagefs.inodesFree",
        resource: "inodes",
        default: Threshold::Thousandths(50),
    },
    // Upstream has no default for PIDs, but a node without free PIDs cannot be repaired.
    SignalInfo { signal: Signal::Pids, name: "pid.available", resource: "pids", default: Threshold::Thousandths(50) },
];

/// What must stay free on a shared disk, so that a runaway pod does not stop the host.
const SHARED_DISK_BYTES: Threshold = Threshold::Amount(512 << 20);
const SHARED_DISK_INODES: Threshold = Threshold::Amount(10_000);

/// The reason why `evictionHard` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    /// The setting has the wrong type.
    #[error("{0} is not a map")]
    NotMap(Value),
    /// A key names no supported signal.
    #[error("{0} is not a known eviction signal")]
    UnknownSignal(String),
    /// A threshold is malformed or out of range.
    #[error("{signal}: {value} is not a quantity or percentage")]
    Invalid {
        /// The signal's name.
        signal: &'static str,
        /// The configured threshold.
        value: Value,
    },
}

/// The minimum amount of a resource that must stay free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// An absolute amount.
    Amount(i64),
    /// A share of the capacity, in thousandths.
    Thousandths(u32),
}

impl Threshold {
    /// Returns the threshold as an absolute amount.
    #[must_use]
    pub fn of(self, capacity: i64) -> i64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Thousandths(part) => (capacity / 1_000).saturating_mul(i64::from(part)),
        }
    }

    /// Parses a threshold such as `10%` or `100Mi`.
    fn read(text: &str) -> Option<Self> {
        // As upstream, this turns the signal off instead of evicting every pod.
        if text == "100%" {
            return Some(Self::Amount(0));
        }

        let Some(percent) = text.strip_suffix('%') else {
            let amount = text.parse::<Quantity>().ok()?.value();
            return (amount >= 0).then_some(Self::Amount(amount));
        };

        let percent = percent.trim().parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent))?;
        // The value is between 0 and 1000, so the cast is safe.
        Some(Self::Thousandths((percent * 10.0).round() as u32))
    }
}

/// The threshold of each signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictionThresholds(BTreeMap<Signal, Threshold>);

impl Default for EvictionThresholds {
    fn default() -> Self {
        Self(SIGNALS.iter().map(|info| (info.signal, info.default)).collect())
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
        SIGNALS.iter().find(|info| info.signal == self.signal).map_or("", |info| info.name)
    }

    /// Returns the resource name used in messages.
    #[must_use]
    pub fn resource(&self) -> &'static str {
        SIGNALS.iter().find(|info| info.signal == self.signal).map_or("", |info| info.resource)
    }
}

/// Formats an amount as a binary quantity.
#[must_use]
pub fn amount(count: i64) -> String {
    Quantity::from_nanos(i128::from(count) * NANOS_PER_UNIT, Format::BinarySi).to_string()
}

impl EvictionThresholds {
    /// Returns the defaults for a disk that mostly holds other data. Pods are evicted only if it is about to fill up.
    pub(crate) fn for_shared_disk() -> Self {
        let mut thresholds = Self::default();
        thresholds.0.extend([
            (Signal::Disk, SHARED_DISK_BYTES),
            (Signal::ImageDisk, SHARED_DISK_BYTES),
            (Signal::Inodes, SHARED_DISK_INODES),
            (Signal::ImageInodes, SHARED_DISK_INODES),
        ]);
        thresholds
    }

    /// Parses `evictionHard`. As upstream, signals that are not listed have no threshold.
    ///
    /// # Errors
    /// Fails if a signal is unknown or a value is malformed.
    pub fn read(setting: &Value) -> Result<Self, ThresholdError> {
        let entries = setting.as_object().ok_or_else(|| ThresholdError::NotMap(setting.clone()))?;

        let mut thresholds = BTreeMap::new();
        for (name, value) in entries {
            let Some(info) = SIGNALS.iter().find(|info| info.name == name) else {
                return Err(ThresholdError::UnknownSignal(name.clone()));
            };
            let Some(threshold) = value.as_str().and_then(Threshold::read) else {
                return Err(ThresholdError::Invalid { signal: info.name, value: value.clone() });
            };
            thresholds.insert(info.signal, threshold);
        }

        Ok(Self(thresholds))
    }

    /// Returns a signal's threshold as an absolute amount.
    #[must_use]
    pub fn threshold(&self, signal: Signal, capacity: i64) -> i64 {
        self.0.get(&signal).map_or(0, |threshold| threshold.of(capacity))
    }

    /// Returns a signal's shortage if its threshold is crossed.
    #[must_use]
    pub fn shortage(&self, host: &HostInfo, signal: Signal) -> Option<Shortage> {
        self.shortages(host).into_iter().find(|shortage| shortage.signal == signal)
    }

    /// Returns the crossed thresholds. Memory comes first, because it runs out fastest.
    #[must_use]
    pub fn shortages(&self, host: &HostInfo) -> Vec<Shortage> {
        let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let mut shortages = Vec::new();
        let mut check = |signal, free, capacity| {
            let threshold = self.threshold(signal, capacity);
            if free < threshold {
                shortages.push(Shortage { signal, threshold, free });
            }
        };

        check(Signal::Memory, host.memory_bytes_free, host.memory_bytes);
        check(Signal::Disk, host.disk_bytes_free, host.disk_bytes);
        if let Some(inodes) = host.inodes {
            check(Signal::Inodes, signed(inodes.free), signed(inodes.total));
        }
        if let Some(disk) = host.image_disk {
            check(Signal::ImageDisk, disk.bytes_free, disk.bytes);
            if let Some(inodes) = disk.inodes {
                check(Signal::ImageInodes, signed(inodes.free), signed(inodes.total));
            }
        }
        if let Some(pids) = host.pids {
            check(Signal::Pids, signed(pids.limit.saturating_sub(pids.used)), signed(pids.limit));
        }

        shortages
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
        assert_eq!(found.map_err(|error| error.to_string()), expect.map(<[_]>::to_vec).map_err(str::to_owned), "{all}");
    }

    #[test]
    fn reports_signals_below_their_threshold() {
        check(json!({}), Ok(&[]));
        check(json!({"nodefs.available": "100%"}), Ok(&[]));
        check(json!({"memory.available": "2Gi", "nodefs.available": "5%"}), Ok(&[(Signal::Memory, 2 << 30)]));
        check(json!({"memory.available": "500Mi", "nodefs.available": "7.5%"}), Ok(&[(Signal::Disk, 75)]));
        check(json!({"memory.free": "1"}), Err("memory.free is not a known eviction signal"));
        check(json!({"memory.available": "lots"}), Err("memory.available: \"lots\" is not a quantity or percentage"));
        check(json!({"memory.available": "101%"}), Err("memory.available: \"101%\" is not a quantity or percentage"));
        assert_eq!(amount(100 << 20), "100Mi");
    }
}
