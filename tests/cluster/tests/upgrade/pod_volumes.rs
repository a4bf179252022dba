//! Checks that one release takes over the volumes of a pod that another has started (ADR 120).

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, Sandbox, eventually};

const MANIFEST: &str = include_str!("pod_volumes.yaml");
const NODE: &str = "node-1";
const LIMIT: Duration = Duration::from_secs(120);

pub(super) struct PodVolumes {
    kubectl: Kubectl,
    node_dir: PathBuf,
}

impl PodVolumes {
    pub(super) fn new(sandbox: &Sandbox) -> Self {
        Self { kubectl: sandbox.newest(NODE), node_dir: sandbox.node_dir(NODE) }
    }

    pub(super) fn start_pod(&self) -> Result<()> {
        self.kubectl.prints("apply -f -", MANIFEST, &["pod/keeper created"])?;
        self.kubectl.becomes("get pod keeper", &["1/1"], LIMIT)?;

        self.run("echo kept | tee /disk/file /memory/file /claim/file && chmod 00750 /disk")
    }

    pub(super) fn check_survival(&self, new_value: &str) -> Result<()> {
        let patch = format!(r#"patch secret keeper -p '{{"stringData": {{"key": "{new_value}"}}}}'"#);
        self.kubectl.prints(&patch, "", &["patched"])?;
        eventually("the Secret's update", LIMIT, || self.run(&format!("grep {new_value} /secret/key")))?;

        // The file is in the container's own layer, so the next container does not have it.
        self.run("touch /restart")?;
        eventually("the next container", LIMIT, || self.run("test ! -e /restart"))?;

        self.run("cat /disk/file /memory/file /claim/file && test $(stat -c %a /disk) = 750")
    }

    pub(super) fn check_exports(&self) -> Result<()> {
        let volumes = self.export_dir()?.join("volumes");
        let claim = format!("csi/{}/mount/sub", self.volume_name()?);

        for volume in ["empty-dir/disk", "empty-dir/memory", &claim] {
            let file = volumes.join(format!("kubernetes.io~{volume}/file"));
            ensure!(file.is_file(), "{} is missing", file.display());
        }

        Ok(())
    }

    pub(super) fn delete_pod(&self) -> Result<()> {
        let export_dir = self.export_dir()?;
        self.kubectl.prints("delete pod keeper", "", &["deleted"])?;

        let file = self.node_dir.join("data/volumes").join(self.volume_name()?).join("sub/file");
        ensure!(fs::read_to_string(file)? == "kept\n", "the claim's data has changed");
        ensure!(!export_dir.exists(), "{} is left", export_dir.display());
        Ok(())
    }

    fn export_dir(&self) -> Result<PathBuf> {
        let uid = self.kubectl.prints("get pod keeper -o jsonpath={.metadata.uid}", "", &[])?;
        Ok(self.node_dir.join("kubelet/pods").join(uid.trim()))
    }

    fn volume_name(&self) -> Result<String> {
        Ok(self.kubectl.prints("get pvc keeper -o jsonpath={.spec.volumeName}", "", &[])?.trim().to_owned())
    }

    fn run(&self, script: &str) -> Result<()> {
        self.kubectl.program("exec keeper -- sh -c").arg(script).run()?.prints(&[]).map(drop)
    }
}
