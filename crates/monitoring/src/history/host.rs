//! Samples the machine's metrics from `/proc`, with node-exporter's names. See proc(5).

use std::collections::BTreeMap;
use std::path::Path;

/// The labels of a metric, including `__name__`, and its value.
pub(super) type Sample = (BTreeMap<String, String>, f64);

/// The unit of the times in `/proc/stat` is a hundredth of a second on every architecture that Mesh supports.
const USER_HZ: f64 = 100.0;

/// The most words that are read from a line. One line of `/proc/stat` has a word for every interrupt.
const WORDS_MAX: usize = 24;

const CPU_MODES: [&str; 8] = ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal"];

/// The fields of `/proc/meminfo` that dashboards use. The kubelet samples the total and the available memory.
const MEMORY: &str = "MemFree Buffers Cached SwapCached Active Inactive SwapTotal SwapFree Dirty Writeback AnonPages Mapped Shmem \
                      Slab SReclaimable SUnreclaim KernelStack PageTables CommitLimit Committed_AS HardwareCorrupted";

const VMSTAT: &str = "pgpgin pgpgout pswpin pswpout pgfault pgmajfault oom_kill";

const SNMP: &str = "Tcp_CurrEstab Tcp_ActiveOpens Tcp_PassiveOpens Tcp_InSegs Tcp_OutSegs Tcp_RetransSegs Tcp_InErrs \
                    Udp_InDatagrams Udp_OutDatagrams Udp_InErrors Udp_RcvbufErrors";

/// The columns of `/proc/diskstats` after the device's name, and the factor that gives the metric's unit.
const DISK: [(usize, &str, f64); 9] = [
    (0, "reads_completed_total", 1.0),
    (2, "read_bytes_total", 512.0),
    (3, "read_time_seconds_total", 0.001),
    (4, "writes_completed_total", 1.0),
    (6, "written_bytes_total", 512.0),
    (7, "write_time_seconds_total", 0.001),
    (8, "io_now", 1.0),
    (9, "io_time_seconds_total", 0.001),
    (10, "io_time_weighted_seconds_total", 0.001),
];

/// Files of numbers: the file, the column and the metric.
const NUMBERS: [(&str, usize, &str); 7] = [
    ("loadavg", 0, "load1"),
    ("loadavg", 1, "load5"),
    ("loadavg", 2, "load15"),
    ("sys/fs/file-nr", 0, "filefd_allocated"),
    ("sys/fs/file-nr", 2, "filefd_maximum"),
    ("sys/net/netfilter/nf_conntrack_count", 0, "nf_conntrack_entries"),
    ("sys/net/netfilter/nf_conntrack_max", 0, "nf_conntrack_entries_limit"),
];

/// Pressure stall information: file, line prefix and metric name.
const PRESSURES: [(&str, &str, &str); 5] = [
    ("cpu", "some", "waiting"),
    ("memory", "some", "waiting"),
    ("memory", "full", "stalled"),
    ("io", "some", "waiting"),
    ("io", "full", "stalled"),
];

/// The samples so far, and where to read more.
struct Collector<'a> {
    root: &'a Path,
    samples: Vec<Sample>,
}

/// Returns the metrics of the machine whose `/proc` and `/sys` are in `root`. A missing file yields no samples.
pub(super) fn samples(root: &Path) -> Vec<Sample> {
    let mut collector = Collector { root, samples: Vec::new() };

    collector.cpus();
    collector.memory();
    collector.disks();
    collector.interfaces();
    collector.protocols();
    collector.numbers();
    collector.pressures();
    collector.system();
    collector.samples
}

impl Collector<'_> {
    /// Returns the words of each line that has any.
    fn rows(&self, file: &str) -> Vec<Vec<String>> {
        let text = std::fs::read_to_string(self.root.join("proc").join(file)).unwrap_or_default();
        let words = |line: &str| -> Vec<String> {
            let words = line.split([' ', '\t', ':']).filter(|word| !word.is_empty());
            words.take(WORDS_MAX).map(str::to_owned).collect()
        };

        text.lines().map(words).filter(|words| !words.is_empty()).collect()
    }

    /// Adds the sample `node_<name>`, unless `value` is missing or not a number.
    fn add(&mut self, name: &str, labels: &[(&str, &str)], value: Option<&String>, factor: f64) {
        let Some(value) = value.and_then(|value| value.parse::<f64>().ok()) else { return };

        let mut labels: BTreeMap<_, _> =
            labels.iter().map(|&(label, value)| (label.to_owned(), value.to_owned())).collect();
        labels.insert("__name__".to_owned(), format!("node_{name}"));
        self.samples.push((labels, value * factor));
    }

    fn cpus(&mut self) {
        for row in self.rows("stat") {
            // The row `cpu`, without a number, is the sum of the others.
            if let Some(cpu) = row[0].strip_prefix("cpu")
                && !cpu.is_empty()
            {
                for (mode, ticks) in CPU_MODES.into_iter().zip(&row[1..]) {
                    self.add("cpu_seconds_total", &[("cpu", cpu), ("mode", mode)], Some(ticks), 1.0 / USER_HZ);
                }
                continue;
            }

            let name = match row[0].as_str() {
                "btime" => "boot_time_seconds",
                "ctxt" => "context_switches_total",
                "intr" => "intr_total",
                "processes" => "forks_total",
                name @ ("procs_running" | "procs_blocked") => name,
                _ => continue,
            };
            self.add(name, &[], row.get(1), 1.0);
        }
    }

    fn memory(&mut self) {
        for row in self.rows("meminfo").iter().filter(|row| MEMORY.split(' ').any(|name| name == row[0])) {
            self.add(&format!("memory_{}_bytes", row[0]), &[], row.get(1), 1024.0);
        }

        for row in self.rows("vmstat").iter().filter(|row| VMSTAT.split(' ').any(|name| name == row[0])) {
            self.add(&format!("vmstat_{}", row[0]), &[], row.get(1), 1.0);
        }
    }

    /// Adds the I/O counters of each disk. Leaves out partitions and loop devices, which have no `device` link.
    fn disks(&mut self) {
        for row in self.rows("diskstats") {
            let [_, _, device, columns @ ..] = &row[..] else { continue };
            if !self.root.join("sys/block").join(device).join("device").exists() {
                continue;
            }

            for (column, name, factor) in DISK {
                self.add(&format!("disk_{name}"), &[("device", device)], columns.get(column), factor);
            }
        }
    }

    /// Adds the traffic counters of each interface. Leaves out the links to pods, whose traffic is sampled for each
    /// pod.
    fn interfaces(&mut self) {
        for row in self.rows("net/dev").iter().filter(|row| !row[0].starts_with(net_pod::pod::HOST_LINK_PREFIX)) {
            // A row is the interface's name, eight columns about receiving, and eight about transmitting.
            for (direction, first_column) in [("receive", 1), ("transmit", 9)] {
                for (column, name) in (first_column..).zip(["bytes", "packets", "errs", "drop"]) {
                    self.add(
                        &format!("network_{direction}_{name}_total"),
                        &[("device", &row[0])],
                        row.get(column),
                        1.0,
                    );
                }
            }
        }
    }

    fn protocols(&mut self) {
        // Each protocol has a row of names followed by a row of values.
        for [names, values] in self.rows("net/snmp").as_chunks().0 {
            let protocol = &names[0];
            for (name, value) in names.iter().zip(values) {
                let name = format!("{protocol}_{name}");
                if SNMP.split(' ').any(|wanted| wanted == name) {
                    self.add(&format!("netstat_{name}"), &[], Some(value), 1.0);
                }
            }
        }
    }

    fn numbers(&mut self) {
        for (file, column, name) in NUMBERS {
            let rows = self.rows(file);
            self.add(name, &[], rows.first().and_then(|row| row.get(column)), 1.0);
        }
    }

    fn pressures(&mut self) {
        for (file, prefix, name) in PRESSURES {
            let rows = self.rows(&format!("pressure/{file}"));
            let Some(row) = rows.iter().find(|row| row[0] == prefix) else { continue };

            let microseconds = row.last().map(|total| total.replace("total=", ""));
            self.add(&format!("pressure_{file}_{name}_seconds_total"), &[], microseconds.as_ref(), 1e-6);
        }
    }

    fn system(&mut self) {
        let nodename = self.rows("sys/kernel/hostname").concat().concat();
        let release = self.rows("sys/kernel/osrelease").concat().concat();
        let labels = [
            ("nodename", &*nodename),
            ("release", &release),
            ("sysname", "Linux"),
            ("machine", std::env::consts::ARCH),
        ];

        self.add("uname_info", &labels, Some(&"1".to_owned()), 1.0);
        self.add("time_seconds", &[], Some(&clock::unix_seconds().to_string()), 1.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_proc_files_to_the_units_of_node_exporter() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("proc/stat", "cpu  9 9 9\ncpu0 250 0 1\nbtime 17\n"),
            ("proc/meminfo", "MemTotal: 8 kB\nCached:   2 kB\n"),
            ("proc/diskstats", " 8 0 vda 1 0 4 1500\n 8 1 vda1 1 0 4 1500\n"),
            ("sys/block/vda/device", ""),
            ("proc/net/dev", "Inter-| Receive\n face |bytes packets\n  eth0:7 1 0 0 0 0 0 0 9\n"),
            ("proc/net/snmp", "Tcp: MaxConn CurrEstab\nTcp: -1 3\n"),
            ("proc/pressure/io", "some avg10=0.00 total=2500000\nfull avg10=0.00 total=1000000\n"),
            ("proc/loadavg", "0.5 0.25 0.1 1/2 3\n"),
        ] {
            std::fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(file), text).unwrap();
        }
        let line = |(labels, value): Sample| format!("{} {value}", Vec::from_iter(labels.into_values()).join(" "));
        let found: Vec<String> = samples(root.path()).into_iter().map(line).collect();
        for expect in [
            "node_cpu_seconds_total 0 user 2.5",
            "node_boot_time_seconds 17",
            "node_memory_Cached_bytes 2048",
            "node_disk_read_bytes_total vda 2048",
            "node_disk_read_time_seconds_total vda 1.5",
            "node_network_receive_bytes_total eth0 7",
            "node_network_transmit_bytes_total eth0 9",
            "node_netstat_Tcp_CurrEstab 3",
            "node_pressure_io_waiting_seconds_total 2.5",
            "node_pressure_io_stalled_seconds_total 1",
            "node_load5 0.25",
        ] {
            assert!(found.iter().any(|line| line == expect), "{expect}: {found:#?}");
        }
        assert!(
            !found.iter().any(|line| ["vda1", "MemTotal", "face"].iter().any(|word| line.contains(word))),
            "{found:#?}"
        );
    }
}
