//! Tests that Helm installs, upgrades, rolls back and uninstalls a chart with a CRD and hooks.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster::{Cluster, Program, Steps};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/helm/chart");

/// Where `.ci/run` installs Helm.
const INSTALLED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/helm/bin");

fn program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain([PathBuf::from(INSTALLED)]);
    dirs.map(|dir| dir.join("helm")).find(|program| program.is_file())
}

struct Helm<'a>(&'a Path, PathBuf);

impl Helm<'_> {
    fn run(&self, arguments: &str) -> Program {
        let program = Program::new(self.0, arguments).arg("--kubeconfig").arg(&self.1);
        // Keep Helm's caches and settings out of the user's home directory.
        ["HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME"]
            .into_iter()
            .fold(program, |program, name| program.env(name, self.1.with_extension("helm")))
    }

    fn prints(&self, arguments: &str, parts: &[&str]) -> Result<()> {
        self.run(arguments).run()?.prints(parts).map(drop)
    }
}

#[test]
fn helm_manages_chart_with_crd() {
    let program = program().expect("this test needs helm");
    let cluster = Cluster::start(1).unwrap();
    let kubectl = cluster.newest(0);
    let helm = Helm(&program, cluster.kubeconfig(&cluster.nodes[0]));
    let size =
        |size: &str| kubectl.prints("get tabs,configmaps web -o yaml", "", &[&format!("size: {size}")]).map(drop);
    let mut steps = Steps::new();
    steps.step("install: the CRD is created before its objects", || {
        helm.prints(&format!("install web {CHART}"), &["STATUS: deployed", "REVISION: 1"])?;
        kubectl.prints("get configmap web-hook-1 -o name", "", &["web-hook-1"])?;
        size("1")
    });
    steps.step("upgrade", || {
        helm.prints(&format!("upgrade web {CHART} --set size=2"), &["REVISION: 2"])?;
        size("2")
    });
    steps.step("an upgrade that violates the CRD's rules fails with the reason", || {
        let refused = helm.run(&format!("upgrade web {CHART} --set size=9")).run()?;
        refused.fails_with(&["at most 5"])?;
        helm.prints("history web", &["failed", "deployed"])?;
        size("2")
    });
    steps.step("rollback", || {
        helm.prints("rollback web 1", &["Rollback was a success"])?;
        size("1")
    });
    steps.step("uninstall: Helm leaves the CRD", || {
        helm.prints("uninstall web", &["uninstalled"])?;
        kubectl.prints("get tabs,configmap -o name", "", &["!tabs.helm.example.com/web", "!configmap/web\n"]).map(drop)
    });
    steps.end();
}
