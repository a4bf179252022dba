//! Huge page limits. Each page size that the kernel supports has its own cgroup file and its own limit in the OCI spec.
//!
//! See <https://docs.kernel.org/admin-guide/cgroup-v1/hugetlb.html>.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::Settings;

/// Contains a directory for each page size, such as `hugepages-2048kB`.
const SIZES: &str = "/sys/kernel/mm/hugepages";

/// Returns the cgroup v1 or v2 settings. Both usage and reservations are limited, so that an excessive allocation fails
/// instead of killing the process later.
pub(super) fn settings(requested: &BTreeMap<u64, u64>, is_v2: bool) -> Settings {
    let suffix = if is_v2 { "max" } else { "limit_in_bytes" };

    let mut settings = Settings::new();
    for (size, bytes) in all(requested, Path::new(SIZES)) {
        settings.push((format!("hugetlb.{size}.{suffix}").into(), bytes.to_string()));
        settings.push((format!("hugetlb.{size}.rsvd.{suffix}").into(), bytes.to_string()));
    }

    settings
}

/// Returns `hugepageLimits` for the OCI spec.
pub(crate) fn limits(requested: &BTreeMap<u64, u64>) -> Value {
    let limit = |(size, bytes)| json!({ "pageSize": size, "limit": bytes });
    all(requested, Path::new(SIZES)).into_iter().map(limit).collect()
}

/// Returns the limit for each page size that the kernel supports. It is zero for sizes that were not requested.
fn all(requested: &BTreeMap<u64, u64>, dir: &Path) -> Vec<(String, u64)> {
    let size_in_kib = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse::<u64>().ok()
    };
    let mut sizes: Vec<u64> = fs::read_dir(dir).into_iter().flatten().flatten().filter_map(size_in_kib).collect();
    sizes.sort_unstable();

    sizes.into_iter().map(|kib| (name(kib), requested.get(&(kib * 1024)).copied().unwrap_or(0))).collect()
}

/// Returns the kernel's name for a page size given in KiB.
fn name(kib: u64) -> String {
    const KIB_PER_MIB: u64 = 1024;
    const KIB_PER_GIB: u64 = 1024 * KIB_PER_MIB;

    match kib {
        kib if kib.is_multiple_of(KIB_PER_GIB) => format!("{}GB", kib / KIB_PER_GIB),
        kib if kib.is_multiple_of(KIB_PER_MIB) => format!("{}MB", kib / KIB_PER_MIB),
        kib => format!("{kib}KB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_every_page_size() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["hugepages-2048kB", "hugepages-1048576kB", "hugepages-64kB", "else"] {
            fs::create_dir(dir.path().join(name)).expect("creates the directory");
        }

        let found = all(&[(2 << 20, 4 << 20), (1, 1)].into(), dir.path());
        let expected = [("64KB", 0), ("2MB", 4 << 20), ("1GB", 0)].map(|(name, bytes)| (name.to_owned(), bytes));
        assert_eq!(found, expected);
    }
}
