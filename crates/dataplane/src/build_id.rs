//! Identifies the code of the data plane.

/// Returns the data plane's build ID, which changes only when its sources change. A running data plane with another ID
/// is replaced.
///
/// The ID is read from the executable at run time and never constant-folded, so a copy with a patched ID counts as
/// another build.
#[must_use]
pub fn build() -> &'static str {
    std::hint::black_box(concat!(env!("CARGO_PKG_VERSION"), "-", env!("DATAPLANE_BUILD")))
}

// Cargo does not run the tests of a build script.
#[cfg(test)]
#[expect(dead_code, reason = "only Cargo calls its `main`")]
#[path = "../build.rs"]
mod script;
