//! Parses the usage counters of a cgroup.
//!
//! See <https://docs.kernel.org/admin-guide/cgroup-v2.html>, and `cgroup-v1/memory.html` and `cgroup-v1/cpuacct.html`
//! in the same guide.

use crate::CgroupUsage;

const NANOS_PER_MICRO: u64 = 1000;

/// The contents of a cgroup's stats files. A missing file is empty.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// `cpu.stat`.
    pub(crate) cpu: String,
    /// `cpuacct.usage`, only on cgroup v1.
    pub(crate) cpu_nanos: String,
    /// The memory usage in bytes.
    pub(crate) memory: String,
    /// `memory.stat`.
    pub(crate) memory_stat: String,
    /// `memory.events`, or `memory.oom_control` on cgroup v1.
    pub(crate) memory_events: String,
    /// `pids.current`.
    pub(crate) pids: String,
}

impl Files {
    /// Parses the contents of a cgroup's files. `unified` means cgroup v2. Returns `None` if memory accounting is
    /// unavailable.
    pub(crate) fn read(&self, unified: bool) -> Option<CgroupUsage> {
        let cpu = |name| stat_value(&self.cpu, name);
        // On cgroup v1, the counters that include descendants have a `total_` prefix.
        let stat = |name: &str| {
            if unified {
                stat_value(&self.memory_stat, name)
            } else {
                stat_value(&self.memory_stat, &format!("total_{name}"))
            }
        };
        let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);

        let sum = |names: [&str; 3]| signed(names.into_iter().map(stat).fold(0, u64::saturating_add));

        // The kernel counts tmpfs and shared memory as `file` or `cache`, but keeps them on the anonymous lists.
        let memory: i64 = self.memory.trim().parse().ok()?;
        let unreclaimable = if unified {
            memory.saturating_sub(sum(["active_file", "inactive_file", "slab_reclaimable"])).max(0)
        } else {
            // cgroup v1 does not report how much kernel memory is a cache, so none of it counts.
            sum(["active_anon", "inactive_anon", "unevictable"])
        };

        Some(CgroupUsage {
            cpu_nanos: if unified {
                cpu("usage_usec").saturating_mul(NANOS_PER_MICRO)
            } else {
                self.cpu_nanos.trim().parse().unwrap_or(0)
            },
            periods: cpu("nr_periods"),
            throttled: cpu("nr_throttled"),
            throttled_nanos: if unified {
                cpu("throttled_usec").saturating_mul(NANOS_PER_MICRO)
            } else {
                cpu("throttled_time")
            },
            memory,
            working_set: memory.saturating_sub(signed(stat("inactive_file"))).max(0),
            resident: signed(stat(if unified { "anon" } else { "rss" })),
            unreclaimable,
            pids: self.pids.trim().parse().unwrap_or(0),
            page_faults: (stat("pgfault"), stat("pgmajfault")),
            oom_kills: oom_kills(&self.memory_events),
        })
    }
}

/// Returns the number of OOM kills in [`Files::memory_events`].
pub(crate) fn oom_kills(memory_events: &str) -> u64 {
    stat_value(memory_events, "oom_kill")
}

/// Returns a value from a file of `name number` lines, or 0.
fn stat_value(text: &str, name: &str) -> u64 {
    let rows = text.lines().filter_map(|line| line.split_once(' '));
    rows.filter(|(key, _)| *key == name).find_map(|(_, number)| number.trim().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tmpfs_is_unreclaimable_but_caches_are_not() {
        // 100 bytes of heap, 600 in tmpfs, 10 locked, 250 of page cache and 40 of cached directory entries.
        let lists = ["active_anon 300", "inactive_anon 400", "unevictable 10", "active_file 200", "inactive_file 50"];
        let v2 = format!("anon 100\nfile 860\nslab_reclaimable 40\n{}", lists.join("\n"));
        let v1 = format!("total_rss 100\ntotal_cache 860\ntotal_{}", lists.join("\ntotal_"));

        for (memory_stat, unified) in [(v2, true), (v1, false)] {
            let files = Files { memory: "1000".to_owned(), memory_stat, ..Files::default() };
            assert_eq!(files.read(unified).unwrap().unreclaimable, 710, "{files:?}");
        }
    }

    #[test]
    fn v1_and_v2_report_the_same_usage() {
        let expected = CgroupUsage {
            cpu_nanos: 5_000_000,
            periods: 9,
            throttled: 2,
            throttled_nanos: 7000,
            memory: 4096,
            working_set: 3096,
            resident: 2048,
            unreclaimable: 3096,
            pids: 3,
            page_faults: (11, 1),
            oom_kills: 2,
        };

        let unified = Files {
            cpu: "usage_usec 5000\nuser_usec 1\nnr_periods 9\nnr_throttled 2\nthrottled_usec 7\n".to_owned(),
            memory: "4096\n".to_owned(),
            memory_stat: "anon 2048\nfile 2048\ninactive_file 1000\npgfault 11\npgmajfault 1\n".to_owned(),
            memory_events: "oom 3\noom_kill 2\noom_group_kill 1\n".to_owned(),
            pids: "3\n".to_owned(),
            ..Files::default()
        };
        assert_eq!(unified.read(true), Some(expected));

        let v1 = Files {
            cpu: "nr_periods 9\nnr_throttled 2\nthrottled_time 7000\n".to_owned(),
            cpu_nanos: "5000000\n".to_owned(),
            memory: "4096\n".to_owned(),
            memory_stat: "rss 1\ninactive_file 1\ntotal_rss 2048\ntotal_inactive_file 1000\n\
                          total_active_anon 3096\ntotal_pgfault 11\ntotal_pgmajfault 1\n"
                .to_owned(),
            memory_events: "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n".to_owned(),
            pids: "3\n".to_owned(),
        };
        assert_eq!(v1.read(false), Some(expected));

        assert_eq!(Files::default().read(true), None);
    }
}
