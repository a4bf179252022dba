//! `cargo xtask demo`: three local nodes run a Deployment behind a Service and survive the loss of their leader.
//!
//! Each step runs for real and is timed. The nodes are a `mesh dev` cluster and keep running for the user to explore.
//! `--down` stops them and removes their data.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};

use crate::kubectl::{self, KUBECTL};
use crate::test::PACKAGES;
use crate::workspace::{Features, Workspace};
use crate::{build, system};

mod calls;
mod images;
mod progress;
mod sandbox;

use progress::Progress;
use sandbox::Sandbox;

/// The name of the client pod.
const CALLER: &str = "caller";

/// The rollout timeout, for a busy machine.
const ROLLOUT: &str = "--timeout=120s";

/// Runs the demo, or removes a previous one.
///
/// # Errors
/// Names the step that failed and includes the node's error message.
pub(crate) fn run(down: bool) -> Result<()> {
    let workspace = Workspace::load(Features::Default)?;
    ensure!(system::is_root(), "nodes need network namespaces and containerd: run this as root");
    system::install(PACKAGES)?;
    let tools = kubectl::dir(&workspace.root.join("target/tools"))?;
    let kubectl = tools.map_or_else(|| PathBuf::from(KUBECTL.program), |dir| dir.join(KUBECTL.program));
    let progress = Progress::start();
    let mut mesh = PathBuf::new();
    progress.verbose_step("Build mesh (the first build takes about 15 minutes on two cores)", || {
        mesh = build::build(&workspace.root, "fast", &["-p", "mesh"])?
            .remove("mesh")
            .context("cargo did not build mesh")?;
        Ok(String::new())
    })?;
    let demo = Demo { sandbox: Sandbox::new(mesh, kubectl), root: workspace.root };
    progress.step("Remove any previous demo", || demo.sandbox.down())?;
    if down {
        return Ok(());
    }
    demo.run_steps(&progress).context("the demo failed; run `cargo xtask demo --down` to clean up")?;
    demo.print_next_steps(&progress);
    Ok(())
}

struct Demo {
    sandbox: Sandbox,
    root: PathBuf,
}

impl Demo {
    fn run_steps(&self, progress: &Progress) -> Result<()> {
        progress.verbose_step("Start three voter nodes", || self.sandbox.up())?;
        progress.step("Build the example image and import it on every node", || {
            images::import(&self.root, &self.sandbox)
        })?;
        progress.step("Apply examples/hello with kubectl", || self.apply())?;
        progress.step("Wait for three ready pods", || self.rolled_out())?;
        let leader = self.sandbox.leader()?;
        let (caller, other) = self.sandbox.others(&leader)?;
        progress.step(&format!("Start a client pod on {caller}"), || self.start_caller(&caller))?;
        progress.step("Call the Service by cluster IP, DNS name and NodePort", || self.call_all())?;
        progress.step(&format!("Power off the leader, {leader}"), || self.sandbox.kill(&leader))?;
        let killed = Instant::now();
        self.sandbox.talk_to(&other)?;
        progress.step("Check that the Service still responds", || calls::settle(&self.sandbox, killed, 2))?;
        progress.step("Check that the API still accepts writes", || self.write(killed))?;
        progress.step(&format!("Restart {leader}"), || self.sandbox.start(&leader))?;
        let back = Instant::now();
        progress.step("Wait until three pods respond again", || calls::settle(&self.sandbox, back, 3))?;
        progress.step("Call the Service again by cluster IP, DNS name and NodePort", || self.call_all())
    }

    fn apply(&self) -> Result<String> {
        let dir = self.root.join("examples/hello");
        let output = self.sandbox.kubectl(&["apply", "-f", &dir.to_string_lossy()])?;
        Ok(format!("{} objects", output.lines().count()))
    }

    fn rolled_out(&self) -> Result<String> {
        self.sandbox.kubectl(&["-n", "hello", "rollout", "status", "deployment/hello", ROLLOUT])?;
        let columns = r#"jsonpath={range .items[*]}{.metadata.name} on {.spec.nodeName}{"\n"}{end}"#;
        let pods = self.sandbox.kubectl(&["-n", "hello", "get", "pods", "-l", "app=hello", "-o", columns])?;
        Ok(pods.lines().collect::<Vec<_>>().join(", "))
    }

    fn start_caller(&self, node: &str) -> Result<String> {
        let overrides = format!(r#"{{"spec":{{"nodeSelector":{{"kubernetes.io/hostname":"{node}"}}}}}}"#);
        let image = format!("--image={}", images::BUSYBOX);
        let run = ["-n", "hello", "run", CALLER, &image, "--restart=Always", "--overrides", &overrides];
        self.sandbox.kubectl(&[&run[..], &["--", "sleep", "1000000"]].concat())?;
        self.sandbox.kubectl(&["-n", "hello", "wait", "--for=condition=Ready", "pod/caller", ROLLOUT])?;
        Ok(String::new())
    }

    fn call_all(&self) -> Result<String> {
        let address =
            self.sandbox.kubectl(&["-n", "hello", "get", "service", "hello", "-o", "jsonpath={.spec.clusterIP}"])?;
        let mut results = Vec::new();
        for (what, host) in
            [("address", address.as_str()), ("name", "hello"), ("FQDN", "hello.hello.svc.cluster.local")]
        {
            let calls = calls::from_pod(&self.sandbox, host)?;
            ensure!(calls.failed == 0, "{} of {} calls to {host} failed", calls.failed, calls::CALLS);
            results.push(format!("{what} {}", calls.pods.len()));
        }
        for node in self.sandbox.addresses()? {
            let response = calls::from_outside(&node)?;
            if !response.contains("hello from") {
                bail!("port {} of {node} responded with {response:?}", calls::NODE_PORT);
            }
        }
        Ok(format!("pods reached by {}; NodePort works on every node", results.join(", ")))
    }

    fn write(&self, killed: Instant) -> Result<String> {
        self.sandbox.kubectl(&["-n", "hello", "create", "configmap", "after", "--from-literal=leader=gone"])?;
        Ok(format!("write succeeded {:.1} s after the power-off", killed.elapsed().as_secs_f32()))
    }

    fn print_next_steps(&self, progress: &Progress) {
        println!("\nDone in {:.1} s. The three nodes are still running. Try:\n", progress.seconds());
        println!("  export KUBECONFIG={}", self.sandbox.kubeconfig().display());
        println!("  {} get pods -A -o wide", self.sandbox.kubectl.display());
        println!("  {} dev status --name {}", self.sandbox.mesh.display(), sandbox::NAME);
        println!("\nTo stop them and remove their data:\n\n  cargo xtask demo --down");
    }
}
