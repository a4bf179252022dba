//! Tests that Helm installs, upgrades, rolls back and uninstalls a chart with a CRD and hooks.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster::{Cluster, Program, step};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/helm/chart");

/// Helm with a kubeconfig.
struct Helm(PathBuf);

impl Helm {
    fn run(&self, arguments: &str) -> Program {
        let program = Program::new(Path::new("helm"), arguments).arg("--kubeconfig").arg(&self.0);
        // Keep Helm's caches and settings out of the user's home directory.
        ["HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME"]
            .into_iter()
            .fold(program, |program, name| program.env(name, self.0.with_extension("helm")))
    }

    fn prints(&self, arguments: &str, parts: &[&str]) -> Result<()> {
        self.run(arguments).run()?.prints(parts).map(drop)
    }
}

#[test]
fn helm_manages_chart_with_crd() {
    let cluster = Cluster::start(1).unwrap();
    let kubectl = cluster.newest(0);
    let helm = Helm(cluster.kubeconfig(&cluster.nodes[0]));
    let size =
        |size: &str| kubectl.prints("get tabs,configmaps web -o yaml", "", &[&format!("size: {size}")]).map(drop);

    step("install: the CRD is created before its objects", || {
        helm.prints(&format!("install web {CHART}"), &["STATUS: deployed", "REVISION: 1"])?;
        kubectl.prints("get configmap web-hook-1 -o name", "", &["web-hook-1"])?;
        size("1")
    });
    step("upgrade", || {
        helm.prints(&format!("upgrade web {CHART} --set size=2"), &["REVISION: 2"])?;
        size("2")
    });
    step("an upgrade that violates the CRD's rules fails with the reason", || {
        let refused = helm.run(&format!("upgrade web {CHART} --set size=9")).run()?;
        refused.fails_with(&["at most 5"])?;
        helm.prints("history web", &["failed", "deployed"])?;
        size("2")
    });
    step("rollback", || {
        helm.prints("rollback web 1", &["Rollback was a success"])?;
        size("1")
    });
    step("uninstall: Helm leaves the CRD", || {
        helm.prints("uninstall web", &["uninstalled"])?;
        kubectl.prints("get tabs,configmap -o name", "", &["!tabs.helm.example.com/web", "!configmap/web\n"]).map(drop)
    });
}
