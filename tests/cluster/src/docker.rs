//! Runs the cluster from `docker-compose.yml` on a private Docker daemon.
//!
//! The daemon comes from Debian's packages, and the base image is built from them too, so no registry is needed. Other
//! container engines are not supported.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::{Program, ProgramOutput, eventually, mesh};

/// The base image of both Dockerfile stages.
const BASE: &str = "debian:bookworm-slim";

/// How long the daemon may take to start. It sets up a network first.
const ENGINE_LIMIT: Duration = Duration::from_secs(60);

/// The timeout for building an image, which downloads packages.
const BUILD_LIMIT: Duration = Duration::from_secs(480);

/// A Docker daemon and its Compose project. Both are removed on drop.
#[derive(Debug)]
pub struct Compose {
    root: TempDir,
    engine: Child,
    project: String,
}

impl Compose {
    /// Starts the daemon and builds the node image from the binary under test.
    ///
    /// # Errors
    /// Fails if a required tool is missing or fails.
    pub fn start(project: &str) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("mesh-").tempdir()?;
        let engine = engine(root.path())?;
        let compose = Self { root, engine, project: project.into() };
        eventually("the Docker daemon responds", ENGINE_LIMIT, || compose.docker("version").run()?.prints(&[]))?;
        compose.import_base()?;
        compose.build()?;
        Ok(compose)
    }

    /// Returns a `docker` command.
    pub fn docker(&self, arguments: &str) -> Program {
        self.program("docker", arguments)
    }

    /// Runs a `docker-compose` command on the project.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub fn run(&self, arguments: &str) -> Result<String> {
        let program = self.program("docker-compose", "--project-name").arg(&self.project).arg("--file");
        let command = arguments.split(' ').fold(program.arg(workspace().join("docker-compose.yml")), Program::arg);
        command.limit(BUILD_LIMIT).run()?.prints(&[])
    }

    /// Returns a `mesh chaos <arguments>` command for a project on this daemon.
    pub fn chaos(&self, project: &str, arguments: &str) -> Program {
        let program = Program::new(mesh(), &format!("chaos {arguments} --compose {project}"));
        program.env("DOCKER_HOST", format!("unix://{}", socket(self.root.path()).display()))
    }

    /// Runs a command in a node's container.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn exec(&self, node: &str, arguments: &str) -> Result<ProgramOutput> {
        self.docker(&format!("exec {} {arguments}", self.container(node))).run()
    }

    /// Returns the name of a node's container.
    pub fn container(&self, node: &str) -> String {
        format!("{}_{node}_1", self.project)
    }

    /// Returns a directory for the test's files.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    fn program(&self, name: &str, arguments: &str) -> Program {
        let socket = format!("unix://{}", socket(self.root.path()).display());
        Program::new(Path::new(name), arguments).env("DOCKER_HOST", socket).env("BUILDER", BASE).limit(BUILD_LIMIT)
    }

    fn import_base(&self) -> Result<()> {
        let dir = self.root.path().join("base");
        let tar = self.root.path().join("base.tar");
        let made = Program::new(Path::new("debootstrap"), "--variant=minbase bookworm").arg(&dir);
        // As in Debian's official image, dpkg skips fsync. An interrupted image is simply rebuilt.
        made.env("DPKG_FORCE", "unsafe-io").limit(BUILD_LIMIT).run()?.prints(&[])?;
        fs::write(dir.join("etc/dpkg/dpkg.cfg.d/image"), "force-unsafe-io\n")?;
        let packed = Program::new(Path::new("tar"), "-c -C").arg(&dir).arg("-f").arg(&tar).arg(".");
        packed.limit(BUILD_LIMIT).run()?.prints(&[])?;
        self.docker("import").arg(&tar).arg(BASE).run()?.prints(&["sha256:"])?;
        Ok(fs::remove_dir_all(&dir)?)
    }

    fn build(&self) -> Result<()> {
        let source = mesh();
        let destination = workspace().join("target/image/mesh");
        fs::create_dir_all(destination.parent().context("the path has a parent")?)?;
        Program::new(Path::new("strip"), "-o").arg(&destination).arg(source).run()?.prints(&[])?;
        let build = self.docker(&format!("build --tag mesh --build-arg BUILDER={BASE}")).arg(workspace());
        build.run()?.prints(&[]).map(drop)
    }
}

impl Drop for Compose {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.run("logs --tail 60").unwrap_or_else(|error| format!("no logs: {error:#}")));
        }
        if let Err(error) = self.run("down --volumes --timeout 10") {
            println!("cannot stop the project: {error:#}");
        }
        let end = Command::new("kill").arg(self.engine.id().to_string()).status();
        if let Err(error) = end.and_then(|_| self.engine.wait()) {
            println!("the Docker daemon did not exit: {error}");
        }
    }
}

fn engine(root: &Path) -> Result<Child> {
    let log = fs::File::create(root.join("engine.log"))?;
    let mut command = Command::new("dockerd");
    command.arg("--data-root").arg(root.join("data")).arg("--exec-root").arg(root.join("exec"));
    command.arg("--pidfile").arg(root.join("pid")).arg("--host").arg(format!("unix://{}", socket(root).display()));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn().context("cannot run dockerd")
}

fn socket(root: &Path) -> PathBuf {
    root.join("docker.sock")
}

fn workspace() -> &'static Path {
    const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    Path::new(DIR)
}
