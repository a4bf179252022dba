//! Tests `mesh image load` with archives, a real Docker daemon and real Podman.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Program, Sandbox, eventually, mesh, step};
use serde_json::json;
use testkit::image::Image;

/// How long a daemon or a failure detector may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The name of the images in the archives.
const BUILT: &str = "example.test/built:1";

/// Writes an archive whose image has its version in `/etc/version`.
fn archive(sandbox: &Sandbox, version: &str) -> Result<PathBuf> {
    let path = sandbox.root().join(format!("{version}.tar"));
    Image::busybox(BUILT)?.file("etc/version", version.as_bytes(), 0o644)?.write(&path)?;
    Ok(path)
}

fn load(sandbox: &Sandbox, arguments: &str) -> Program {
    Program::new(mesh(), &format!("image load {arguments}")).env("KUBECONFIG", sandbox.kubeconfig("node-2"))
}

/// Starts a pod on each node, and checks which version of an image it runs.
fn all_nodes_run(sandbox: &Sandbox, kubectl: &Kubectl, image: &str, version: &str) -> Result<()> {
    for node in sandbox.names() {
        let container = json!({ "name": "c", "image": image, "command": ["cat", "/etc/version"] });
        let spec = json!({ "nodeName": node, "restartPolicy": "Never", "containers": [container] });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": node }, "spec": spec });
        kubectl.prints("create -f -", &pod.to_string(), &["created"])?;
    }

    for node in sandbox.names() {
        kubectl.becomes(&format!("get pod {node}"), &["Completed"], LIMIT)?;
        kubectl.prints(&format!("logs {node}"), "", &[version])?;
    }
    kubectl.prints("delete pods --all", "", &["deleted"]).map(drop)
}

/// Every permission on `images`, in every namespace, does not allow a user to replace an arbitrary image.
fn own_names_need_their_own_permission(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let rule = json!({ "apiGroups": ["mesh.dev"], "resources": ["images"], "verbs": ["*"] });
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": { "name": "images" },
        "rules": [rule],
    });
    kubectl.prints("create -f -", &role.to_string(), &["created"])?;
    kubectl.prints("create clusterrolebinding images --clusterrole images --user jane", "", &["created"])?;

    let jane = sandbox.root().join("jane.kubeconfig");
    fs::write(&jane, sandbox.on("node-1", "kubeconfig --user jane").run()?.prints(&[])?)?;
    let file = archive(sandbox, "by-jane")?;

    let as_jane = |arguments: &str| load(sandbox, arguments).env("KUBECONFIG", &jane).arg(&file).run();
    as_jane("-n default")?.prints(&["mesh.internal/default/built:1"])?;
    as_jane("")?.fails_with(&[r#"User "jane" cannot import resource "nodeimages""#])?;
    all_nodes_run(sandbox, kubectl, BUILT, "second")
}

#[test]
fn reloaded_tag_runs_on_every_node() {
    let sandbox = Sandbox::start("load", 2).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("a rebuilt tag replaces the image on every node", || {
        ["first", "second"].into_iter().try_for_each(|version| {
            load(&sandbox, "").arg(archive(&sandbox, version)?).run()?.prints(&[BUILT, "updated 2 nodes"])?;
            all_nodes_run(&sandbox, &kubectl, BUILT, version)
        })
    });
    step("in a namespace, it replaces the copies that nodes have", || {
        for (version, updated) in [("first", "!updated"), ("second", "updated 2 nodes")] {
            let input = fs::read(archive(&sandbox, version)?)?;
            load(&sandbox, "- -n default --name app:dev").input(input).run()?.prints(&[updated])?;
            all_nodes_run(&sandbox, &kubectl, "mesh.internal/default/app:dev", version)?;
        }
        Ok(())
    });
    step("any other name needs its own permission", || own_names_need_their_own_permission(&sandbox, &kubectl));
    step("an import on one node warns of the others", || {
        let import = sandbox.on("node-1", "image import").arg(archive(&sandbox, "imported")?).run()?;
        ensure!(import.code == Some(0) && import.stderr.contains("`mesh image load` updates all nodes"), "{import}");
        Ok(())
    });
    step("a node that is down fails the command, and a second run updates it", || {
        let third = archive(&sandbox, "third")?;
        sandbox.dev("kill node-2")?;
        let through_first = load(&sandbox, "").env("KUBECONFIG", sandbox.kubeconfig("node-1"));
        through_first.arg(&third).run()?.fails_with(&["older image", "node-2: ", "!node-1"])?;

        sandbox.dev("start node-2")?;
        kubectl.becomes("get nodes", &["!NotReady"], LIMIT)?;
        load(&sandbox, "").arg(&third).run()?.prints(&["uploaded 0 of", "updated 2 nodes"])?;
        all_nodes_run(&sandbox, &kubectl, BUILT, "third")
    });
}

/// A Docker daemon and a Podman store in a directory. The daemon has no network, and is stopped on drop.
struct Engines {
    dir: PathBuf,
    dockerd: Child,
}

impl Engines {
    fn start(dir: &Path) -> Result<Self> {
        let storage =
            format!("[storage]\ndriver = 'vfs'\ngraphroot = '{0}/podman'\nrunroot = '{0}/run'\n", dir.display());
        fs::write(dir.join("storage.conf"), storage)?;

        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "dockerd", "--bridge=none", "--iptables=false", "--storage-driver=vfs"]);
        command.arg("--data-root").arg(dir.join("docker")).arg("--exec-root").arg(dir.join("exec"));
        command.arg("--pidfile").arg(dir.join("pid")).arg(format!("--host=unix://{}/docker.sock", dir.display()));
        let dockerd = command.stdin(Stdio::null()).spawn().context("cannot run dockerd")?;

        let engines = Self { dir: dir.to_owned(), dockerd };
        eventually("the Docker daemon responds", LIMIT, || engines.command("docker", "version").run()?.prints(&[]))?;
        Ok(engines)
    }

    /// Points a program at these engines.
    fn select(&self, program: Program) -> Program {
        let program = program.env("DOCKER_HOST", format!("unix://{}/docker.sock", self.dir.display()));
        program.env("CONTAINERS_STORAGE_CONF", self.dir.join("storage.conf"))
    }

    fn command(&self, engine: &str, arguments: &str) -> Program {
        self.select(Program::new(Path::new(engine), arguments))
    }

    /// Builds an image that has `cat`, and its version in `/etc/version`.
    fn build(&self, engine: &str, name: &str, version: &str) -> Result<()> {
        let context = self.dir.join("context");
        fs::create_dir_all(&context)?;
        fs::copy("/bin/busybox", context.join("cat"))?;
        fs::write(context.join("version"), version)?;
        fs::write(context.join("Dockerfile"), "FROM scratch\nCOPY cat /bin/\nCOPY version /etc/\n")?;

        self.command(engine, &format!("build --tag {name}")).arg(context).run()?.prints(&[]).map(drop)
    }
}

impl Drop for Engines {
    fn drop(&mut self) {
        let signalled = Command::new("kill").arg(self.dockerd.id().to_string()).status();
        if let Err(error) = signalled.and_then(|_| self.dockerd.wait()) {
            println!("the Docker daemon did not exit: {error}");
        }
    }
}

#[test]
fn images_come_from_docker_and_podman() {
    let sandbox = Sandbox::start("engines", 2).unwrap();
    let kubectl = sandbox.newest("node-1");
    let engines = Engines::start(sandbox.root()).unwrap();
    let run = |arguments: &str| engines.select(load(&sandbox, arguments)).run();

    step("each engine's image runs under the name that the user typed", || {
        for (engine, name) in [("docker", "app:dev"), ("podman", "other:dev")] {
            engines.build(engine, name, engine)?;
            run(name)?.prints(&[name, "!localhost", "updated 2 nodes"])?;
            all_nodes_run(&sandbox, &kubectl, name, engine)?;
        }
        Ok(())
    });
    step("the user chooses if the engines have different images", || {
        engines.build("podman", "app:dev", "rebuilt")?;
        run("app:dev")?.fails_with(&["--from podman"])?;

        run("app:dev --from podman")?.prints(&["updated 2 nodes"])?;
        all_nodes_run(&sandbox, &kubectl, "app:dev", "rebuilt")
    });
    step("a missing image shows each engine's reason", || run("none:1")?.fails_with(&["docker: ", "podman: "]));
}
