//! The Kubernetes release that Mesh implements. `docs/internals/kubernetes-releases.md` says how to move to the next.

/// The minor version. This is a macro because `concat!` accepts only literals.
macro_rules! minor {
    () => {
        37
    };
}

/// The `N` of Kubernetes `1.N`.
pub const MINOR: u32 = minor!();

/// The major and minor version, such as `1.30`.
pub const RELEASE: &str = concat!("1.", minor!());

/// The version that `/version` and Nodes report.
pub const GIT_VERSION: &str = concat!("v1.", minor!(), ".0+mesh.", env!("CARGO_PKG_VERSION"));

/// The `User-Agent` of probes.
pub const PROBE_USER_AGENT: &str = concat!("kube-probe/1.", minor!());

/// The `User-Agent` of lifecycle hooks.
pub const HOOK_USER_AGENT: &str = concat!("kube-lifecycle/1.", minor!());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_cannot_use_the_constant_name_this_release() {
        let mentions = [
            ("packaging/install.sh", format!("dl.k8s.io/release/v{RELEASE}.0")),
            ("README.md", format!("implementation of Kubernetes {RELEASE}")),
            ("docs/install/support.md", format!("| {} | {RELEASE} |", env!("CARGO_PKG_VERSION"))),
        ];

        for (file, mention) in mentions {
            let text = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).expect(file);
            assert!(text.contains(&mention), "{file} does not contain {mention:?}");
        }
    }
}
