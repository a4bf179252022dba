//! Hashes the data plane's sources into a build ID, so that a running data plane is replaced only when they change.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

/// The code that runs in the data plane process, excluding dependencies.
const SOURCES: &[&str] = &[
    "src",
    "../../actors/src/dataplane",
    "../../actors/src/dns.rs",
    "../../actors/src/proxy",
    "../../net/cluster/src/router",
    "../../net/cluster/src/router.rs",
    "../../net/pod/src/announce",
    "../../net/pod/src/dataplane",
    "../../net/pod/src/overlay",
    "../../net/pod/src/policies",
    "../../net/pod/src/services",
    "../../dns/src",
    // It writes a format that the data plane reads.
    "../network-policy/src",
    "../ingress/src",
    "../ingress-core/src",
];

fn main() {
    let mut hasher = DefaultHasher::new();
    for source in SOURCES {
        println!("cargo:rerun-if-changed={source}");
        for file in files(Path::new(source)) {
            file.hash(&mut hasher);
            std::fs::read(&file).unwrap_or_default().hash(&mut hasher);
        }
    }
    println!("cargo:rustc-env=DATAPLANE_BUILD={:016x}", hasher.finish());
}

/// Test-only code, which is no reason to replace a running data plane.
const TESTS: &[&str] = &["tests", "tests.rs", "fuzz.rs"];

/// Returns the non-test files at or below `path`, in order.
fn files(path: &Path) -> BTreeSet<PathBuf> {
    if path.is_file() {
        return BTreeSet::from([path.to_owned()]);
    }
    // A source that was moved must fail the build. Otherwise its changes would no longer replace the data plane.
    let entries = std::fs::read_dir(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    let entries = entries.flatten().filter(|entry| !TESTS.iter().any(|name| entry.file_name() == *name));
    entries.flat_map(|entry| files(&entry.path())).collect()
}
