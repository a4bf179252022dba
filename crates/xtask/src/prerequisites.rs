//! Test prerequisites that xtask cannot provide on every machine.
//!
//! A test always fails if its prerequisite is missing. On a developer's machine, `cargo xtask test` filters such tests
//! out, so that nextest reports them as skipped. In CI a missing prerequisite is an error.

use std::path::Path;

use anyhow::{Result, ensure};
use testkit::system;

/// How to run cargo as root if Rust is installed in the user's home directory.
pub(crate) const ROOT_ADVICE: &str = r#"put `sudo env "PATH=$PATH" "HOME=$HOME"` before the command"#;

/// Something that a group of tests cannot run without.
pub(crate) struct Prerequisite {
    pub(crate) name: &'static str,
    /// How to provide it.
    pub(crate) advice: &'static str,
    /// The tests that need it, as a nextest filterset.
    pub(crate) tests: &'static str,
    is_met: fn() -> bool,
}

const PREREQUISITES: &[Prerequisite] = &[
    Prerequisite {
        name: "root",
        advice: ROOT_ADVICE,
        tests: "test(/_as_root$/) | binary(contract) | binary(nodes) | binary(references) | package(kube-rs) \
                | (package(net-pod) & test(/^(announce|overlay|pod|policies|services)::tests::/))",
        is_met: system::is_root,
    },
    Prerequisite {
        name: "bindfs and /dev/fuse",
        advice: "install bindfs and run `modprobe fuse`",
        tests: "test(/_on_bindfs_/)",
        is_met: || system::find("bindfs").is_some() && Path::new("/dev/fuse").exists(),
    },
    Prerequisite {
        name: "/dev/net/tun",
        advice: "run `modprobe tun`",
        tests: "binary(nodes) | binary(references) | package(kube-rs) | (package(net-pod) & test(/^overlay::tests::/))",
        is_met: || Path::new("/dev/net/tun").exists(),
    },
    Prerequisite {
        name: "ping",
        advice: "install `iputils-ping`",
        tests: "test(/::load_balancer_address_serves_only_its_ports_and_ping$/)",
        is_met: || system::find("ping").is_some(),
    },
    Prerequisite {
        name: "docker-registry",
        advice: "put CNCF Distribution's `registry` on the PATH under that name",
        tests: "(binary(nodes) & test(/^images::/)) | (binary(contract) & test(/^pulls::/))",
        is_met: || system::find("docker-registry").is_some(),
    },
    Prerequisite {
        name: "Pebble",
        advice: "put the ACME test server `pebble` on the PATH",
        tests: "binary(nodes) & test(/^ingress::/)",
        is_met: || system::find("pebble").is_some(),
    },
    Prerequisite {
        name: "Helm",
        advice: "put `helm` on the PATH",
        tests: "binary(nodes) & test(/^(helm|import)::/)",
        is_met: || system::find("helm").is_some(),
    },
    Prerequisite {
        name: "upstream Kubernetes",
        advice: "put conda-forge's `kubernetes-server` 1.34 and `etcd` on the PATH, and install Debian's \
                 `containernetworking-plugins`",
        tests: "binary(nodes) & test(/^import::/)",
        is_met: has_upstream_kubernetes,
    },
    Prerequisite {
        name: "SeaweedFS",
        advice: "put `weed` on the PATH",
        tests: "binary(nodes) & test(/^volumes::s3::/)",
        is_met: || system::find("weed").is_some(),
    },
    Prerequisite {
        name: "Patroni",
        advice: "install Debian's `patroni`",
        tests: "binary(nodes) & test(/^volumes::patroni::/)",
        is_met: || system::find("patroni").is_some(),
    },
];

fn has_upstream_kubernetes() -> bool {
    let programs = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"];
    programs.into_iter().all(|program| system::find(program).is_some()) && Path::new("/usr/lib/cni/ptp").exists()
}

/// Returns the prerequisites that this machine lacks.
pub(crate) fn missing() -> impl Iterator<Item = &'static Prerequisite> {
    PREREQUISITES.iter().filter(|prerequisite| !(prerequisite.is_met)())
}

/// Reports that a check is skipped.
///
/// # Errors
/// Fails in CI, where nothing may be skipped.
pub(crate) fn skip(reason: &str) -> Result<()> {
    skip_unless(std::env::var_os("CI").is_some_and(|value| !value.is_empty()), reason)
}

fn skip_unless(is_ci: bool, reason: &str) -> Result<()> {
    ensure!(!is_ci, "{reason}, and nothing may be skipped in CI");
    println!("skipped: {reason}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_fails_only_in_ci() {
        assert!(skip_unless(false, "some tests need Helm").is_ok());
        let error = skip_unless(true, "some tests need Helm").unwrap_err();
        assert!(error.to_string().starts_with("some tests need Helm"), "{error}");
    }
}
