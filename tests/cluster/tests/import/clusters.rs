//! The two clusters of the import test, and a shell that reaches both.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::{Sandbox, Session, clients, mesh};
use serde_json::json;
use testkit::image::Image;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/import");

/// How long a command may print nothing.
const IDLE_LIMIT: Duration = Duration::from_secs(400);

/// A process that is killed on drop.
pub(super) struct Background(Child);

impl Background {
    /// Runs a shell script, and returns once it has printed a line that starts with `prefix`.
    fn until_line(directory: &Path, script: &str, prefix: &str) -> Result<Self> {
        let child = Command::new("sh").args(["-c", script]).current_dir(directory).stdout(Stdio::piped()).spawn()?;
        let mut process = Self(child);

        let output = BufReader::new(process.0.stdout.as_mut().context("no output")?);
        if !output.lines().map_while(Result::ok).any(|line| line.starts_with(prefix)) {
            bail!("`{script}` exited before it printed {prefix:?}");
        }

        Ok(process)
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Both fail only if the process is already gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// In the shell, `old` is kubectl for upstream (`k3s.yaml`) and `new` for Mesh (`mesh.yaml`), both in `shop`.
pub(super) struct Clusters {
    shell: Session,
    // It stops before the sandbox removes its directory.
    _upstream: Background,
    sandbox: Sandbox,
}

impl Clusters {
    pub(super) fn start() -> Result<Self> {
        let sandbox = Sandbox::start("import", 1)?;
        let root = sandbox.root();

        // Upstream loads the same archives.
        sandbox.import("helper", Image::busybox("docker.io/library/busybox:1.37")?)?;
        sandbox.import("postgres", testkit::databases::image("docker.io/library/postgres:17")?)?;
        Image::busybox("mesh.test/pause:1")?.set("Cmd", json!(["sleep", "99999"])).write(&root.join("pause.tar"))?;

        let bin = root.join("bin");
        fs::create_dir(&bin)?;
        symlink(mesh(), bin.join("mesh"))?;
        symlink(&clients().last().context("no kubectl")?.path, bin.join("kubectl"))?;
        symlink(FIXTURES, root.join("fixtures"))?;
        symlink("admin.yaml", root.join("k3s.yaml"))?;
        symlink(sandbox.kubeconfig("node-1"), root.join("mesh.yaml"))?;

        let upstream = Background::until_line(root, "exec bash fixtures/upstream.sh .", "ready")?;
        let data = sandbox.node_dir("node-1").join("data").display().to_string();
        let shell = Session::start(root, &bin, false, &[("MESH_DATA_DIR", data), ("KUBECONFIG", "mesh.yaml".into())])?;

        let mut clusters = Self { shell, _upstream: upstream, sandbox };
        clusters.run(r#"old() { kubectl --kubeconfig k3s.yaml -n shop "$@"; }; new() { kubectl -n shop "$@"; }"#)?;
        Ok(clusters)
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn run(&mut self, line: &str) -> Result<String> {
        let (code, output) = self.shell.run(line, IDLE_LIMIT)?;
        ensure!(code == 0, "`{line}` exited with {code}: {output}");
        Ok(output)
    }

    pub(super) fn prints(&mut self, line: &str, expected: &str) -> Result<()> {
        let output = self.run(line)?;
        ensure!(output == expected, "`{line}` printed {output:?} instead of {expected:?}");
        Ok(())
    }

    pub(super) fn fails_with(&mut self, line: &str, parts: &[&str]) -> Result<()> {
        let (code, output) = self.shell.run(line, IDLE_LIMIT)?;
        ensure!(code != 0 && parts.iter().all(|part| output.contains(part)), "`{line}` exited with {code}: {output}");
        Ok(())
    }

    /// Starts a script outside the shell, and waits for a line of its output.
    pub(super) fn background(&self, script: &str, prefix: &str) -> Result<Background> {
        Background::until_line(self.sandbox.root(), script, prefix)
    }
}
