//! Hashes the data plane's sources into a build ID, so that a running data plane is replaced only when they change.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

/// The workspace's code that runs in the data plane process, relative to the root. An entry names a crate's `src`, or a
/// module, which is both `foo.rs` and `foo/`.
const SOURCES: &[&str] = &[
    "actors/src/dataplane",
    "actors/src/dns",
    "actors/src/proxy",
    "crates/api-json/src",
    "crates/api-views/src",
    "crates/clock/src",
    "crates/connection-budget/src",
    "crates/controllers/src/service/metrics_services",
    "crates/dataplane/src",
    "crates/host-fs/src",
    "crates/http-client/src",
    "crates/ingress/src",
    "crates/ingress-core/src",
    "crates/membership-core/src/fitness",
    "crates/membership-core/src/ranges",
    // It writes a format that the data plane reads.
    "crates/network-policy/src",
    "crates/node-base/src/chaos",
    "crates/node-base/src/data_dir",
    "crates/node-base/src/errors",
    "crates/node-base/src/host_networks",
    "crates/progress/src",
    "crates/supervisor/src",
    "crates/tls-compat/src",
    "dns/src",
    "net/cluster/src",
    "net/pod/src",
];

/// The workspace's root. Cargo runs build scripts and tests in their package's directory.
const ROOT: &str = "../..";

/// Test-only code, which is no reason to replace a running data plane.
const TESTS: &[&str] = &["tests", "tests.rs", "testing", "testing.rs", "fuzz.rs"];

fn main() {
    let mut hasher = DefaultHasher::new();
    for source in SOURCES.iter().flat_map(|source| locate(source)) {
        println!("cargo:rerun-if-changed={}", source.display());
        for file in files(&source) {
            file.hash(&mut hasher);
            std::fs::read(&file).unwrap_or_default().hash(&mut hasher);
        }
    }

    println!("cargo:rustc-env=DATAPLANE_BUILD={:016x}", hasher.finish());
}

/// Returns the file and the directory of an entry of [`SOURCES`], as far as they exist.
fn locate(source: &str) -> Vec<PathBuf> {
    let directory = Path::new(ROOT).join(source);
    let mut paths = vec![directory.with_extension("rs"), directory];
    paths.retain(|path| path.exists());

    // A source that was moved must fail the build. Otherwise its changes would no longer replace the data plane.
    assert!(!paths.is_empty(), "{source} does not exist; update SOURCES in crates/dataplane/build.rs");
    paths
}

/// Returns the non-test files at or below `path`, in order.
fn files(path: &Path) -> BTreeSet<PathBuf> {
    if path.is_file() {
        return BTreeSet::from([path.to_owned()]);
    }

    let entries = std::fs::read_dir(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    let entries = entries.flatten().filter(|entry| !TESTS.iter().any(|name| entry.file_name() == *name));
    entries.flat_map(|entry| files(&entry.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_both_halves_of_a_module_but_no_tests() {
        let paths = SOURCES.iter().flat_map(|source| locate(source));
        let hashed: BTreeSet<PathBuf> = paths.flat_map(|path| files(&path)).collect();

        for (file, expected) in [
            ("actors/src/dataplane.rs", true),
            ("actors/src/dataplane/process.rs", true),
            ("actors/src/dns.rs", true),
            ("actors/src/dns/metrics.rs", true),
            ("net/pod/src/overlay.rs", true),
            ("net/pod/src/netlink.rs", true),
            ("actors/src/dataplane/tests.rs", false),
            ("actors/src/scheduler.rs", false),
        ] {
            assert_eq!(hashed.contains(&Path::new(ROOT).join(file)), expected, "{file}");
        }
    }
}
