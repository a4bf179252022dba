//! Upgrades a cluster from the previous release and rolls it back, with running pods, a volume with backups, and pushed
//! images. `cargo xtask upgrade-test` builds that release and names it in `MESH_PREVIOUS_BIN`.

mod additions;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Program, Sandbox, eventually, mesh, pod_on, step};
use serde_json::json;
use testkit::image::Image;

use super::pod_volumes::PodVolumes;
use super::{roll_under_load, start_callers};

/// A StatefulSet whose pod appends consecutive numbers to `/data/log`.
const COUNTER: &str = include_str!("../volumes/counter.yaml");

/// How long a volume operation may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

#[test]
fn upgrade_and_rollback_keep_pods_volumes_backups_and_images() {
    let previous = PathBuf::from(std::env::var_os("MESH_PREVIOUS_BIN").expect("run `cargo xtask upgrade-test`"));
    let sandbox = Sandbox::start_with(&previous, "release", 3).unwrap();
    let old = Release::new(&sandbox, &previous).unwrap();
    let new = Release::new(&sandbox, mesh()).unwrap();
    assert_ne!(old.version, new.version, "MESH_PREVIOUS_BIN is not another release");

    step("every node runs the previous release", || old.runs_everywhere());
    let callers = step("servers and callers run on every node", || start_callers(&sandbox));
    step("a pod writes to a volume", || old.start_counter());
    let pod_volumes = PodVolumes::new(&sandbox);

    for (from, to) in [(&old, &new), (&new, &old)] {
        step(&format!("{} stores an image", from.version), || from.push_image());
        let counted = step(&format!("{} backs up the volume", from.version), || from.back_up());
        step("a pod fills its volumes", || pod_volumes.start_pod());

        let container = step("the counter runs", || from.counter_container());
        roll_under_load(&sandbox, &callers, to.binary);
        step("the API clients' objects are removed", || to.kubectl.prints("delete namespace workload", "", &[]));

        step(&format!("every node runs {}", to.version), || to.runs_everywhere());
        step("the volume has lost nothing", || to.check_volume(counted));
        step("the pod's volumes survive, also in its next container", || pod_volumes.check_survival(&to.version));
        step("node agents see the volumes", || pod_volumes.check_exports());
        step("deleting the pod keeps its claim's data", || pod_volumes.delete_pod());
        step("every node pulls and runs the image", || to.run_image_of(from));
        step("the volume stays fenced, and its pod keeps running", || to.check_fence(&container));
        step("the backup restores", || to.restore_backup_of(from, counted));
    }
}

/// Operates the cluster with one release's command line. The image and backup that it stores contain its version.
struct Release<'a> {
    sandbox: &'a Sandbox,
    kubectl: Kubectl,
    binary: &'a Path,
    version: String,
}

impl<'a> Release<'a> {
    fn new(sandbox: &'a Sandbox, binary: &'a Path) -> Result<Self> {
        let output = Program::new(binary, "--version").run()?.prints(&[])?;
        let version = output.split_whitespace().nth(1).context("no version")?.to_owned();

        Ok(Self { sandbox, kubectl: sandbox.newest("node-1"), binary, version })
    }

    fn mesh(&self, arguments: &str) -> Program {
        Program::new(self.binary, arguments)
            .env("MESH_DATA_DIR", self.sandbox.node_dir("node-1").join("data"))
            .env("KUBECONFIG", self.sandbox.kubeconfig("node-1"))
            .limit(LIMIT)
    }

    fn runs_everywhere(&self) -> Result<()> {
        self.kubectl.until("get nodes", LIMIT, |output| {
            let nodes = output.prints(&["!NotReady"])?;
            let current = nodes.matches(&format!("+mesh.{}", self.version)).count();
            ensure!(current == self.sandbox.names().len(), "{nodes}");
            Ok(())
        })
    }

    fn push_image(&self) -> Result<()> {
        let archive = self.sandbox.root().join("app.tar");
        let image = Image::busybox(&format!("example.test/app:{}", self.version))?;
        image.file("pushed-by", self.version.as_bytes(), 0o644)?.write(&archive)?;

        self.mesh("image push -n default").arg(archive).run()?.prints(&["uploaded 1 of 1 layers"]).map(drop)
    }

    /// No node has run the image before, so it comes from the cluster's storage instead of containerd's.
    fn run_image_of(&self, pusher: &Self) -> Result<()> {
        let image = format!("mesh.internal/default/app:{}", pusher.version);
        let app = format!("app-{}", pusher.version.replace('.', "-"));

        for node in self.sandbox.names() {
            let pod = pod_on(&node, &app, json!({ "image": image, "command": ["sleep", "10000"] }));
            self.kubectl.prints("create -f -", &pod.to_string(), &["created"])?;
            self.kubectl.becomes(&format!("get pod {app}-{node}"), &["Running"], LIMIT)?;
            self.kubectl.prints(&format!("exec {app}-{node} -- cat /pushed-by"), "", &[&pusher.version])?;
        }

        Ok(())
    }

    fn start_counter(&self) -> Result<()> {
        self.kubectl.prints("annotate storageclass local local.mesh.dev/restore-after=30s", "", &["annotated"])?;

        let manifest = COUNTER.replace("NAME", "a").replace("ANNOTATIONS", "local.mesh.dev/backup: peer");
        self.kubectl.prints("apply -f -", &manifest, &["created"])?;

        // A backup is rejected until the volume is in use and has a peer.
        eventually("the first backup", LIMIT, || self.mesh("volume backup data-a-0").run()?.prints(&["saved"]))
            .map(drop)
    }

    /// Returns a number that the backup's log has reached.
    fn back_up(&self) -> Result<usize> {
        let counted = self.count()?;

        self.in_pod(&format!("echo {} > /data/marker", self.version))?;
        self.mesh("volume backup data-a-0").run()?.prints(&["saved backup"])?;
        self.in_pod("echo after-backup > /data/marker")?;

        Ok(counted)
    }

    fn check_volume(&self, counted: usize) -> Result<()> {
        ensure!(self.count()? > counted, "the counter has not advanced");
        ensure!(self.in_pod("cat /data/marker")?.trim() == "after-backup", "a write after the backup is lost");
        Ok(())
    }

    fn counter_container(&self) -> Result<String> {
        self.kubectl.prints("get pod a-0 -o jsonpath={.status.containerStatuses[0].containerID}", "", &["://"])
    }

    /// Checks that a watchdog guards the counter, and that it has not restarted the container.
    fn check_fence(&self, container: &str) -> Result<()> {
        let node = self.kubectl.prints("get pod a-0 -o jsonpath={.spec.nodeName}", "", &[])?;

        let state_dir = Path::new("/run/mesh-dev").join(&self.sandbox.name).join(node.trim()).join("mesh");
        eventually("the lease", LIMIT, || {
            let deadlines = std::fs::read_to_string(state_dir.join("watchdog/deadlines.json"))?;
            ensure!(deadlines.contains("secs"), "{deadlines}");
            Ok(())
        })?;

        ensure!(self.counter_container()? == container, "the counter was restarted");
        Ok(())
    }

    fn restore_backup_of(&self, author: &Self, counted: usize) -> Result<()> {
        self.mesh("volume verify data-a-0").run()?.prints(&["are intact"])?;
        self.mesh("volume restore data-a-0 --force").run()?.prints(&["Restored the volume"])?;
        self.kubectl.becomes("get pod a-0", &["1/1", "Running"], LIMIT)?;

        let marker = self.in_pod("cat /data/marker")?;
        ensure!(marker.trim() == author.version, "the restored marker is {marker:?}");
        ensure!(self.count()? >= counted, "the restored log is too short");
        Ok(())
    }

    /// Checks that the counter's log has no gap, and returns its last number.
    fn count(&self) -> Result<usize> {
        let log = self.in_pod("cat /data/log")?;
        let is_consecutive = log.lines().zip(1_usize..).all(|(line, number)| line == number.to_string());
        ensure!(is_consecutive, "the log has a gap: {log}");

        Ok(log.lines().count())
    }

    fn in_pod(&self, script: &str) -> Result<String> {
        self.kubectl.program("exec a-0 -- sh -c").arg(script).run()?.prints(&[])
    }
}
