//! Tests `mesh dev`. Nodes can be killed and restarted, and `down` removes everything from any state.

mod laptop;

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Program, ProgramOutput, Sandbox, eventually, mesh, row, step};

/// The supervisor's restart delay, as in `packaging/mesh-dataplane.service`.
const RESTART: Duration = Duration::from_secs(1);

/// How long a process may take to start and be detected on a busy machine.
const DETECT_LIMIT: Duration = Duration::from_secs(60);

/// Returns everything of a sandbox that exists on this machine.
fn traces(name: &str) -> Result<Vec<String>> {
    // Another sandbox's name may have this one as a prefix.
    let is_ours =
        |line: &&str| line.split_whitespace().any(|word| word.ends_with(name) || word.contains(&format!("{name}-")));
    let mut traces = Vec::new();
    for dir in ["/var/lib/mesh-dev", "/run/mesh-dev"] {
        let path = Path::new(dir).join(name);
        traces.extend(path.exists().then(|| path.display().to_string()));
    }
    for (program, arguments) in [("ip", &["netns"][..]), ("nft", &["list", "tables"])] {
        let listed = Command::new(program).args(arguments).output()?.stdout;
        traces.extend(String::from_utf8_lossy(&listed).lines().filter(is_ours).map(Into::into));
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    traces.extend(mounts.lines().filter(|line| line.contains(&format!("/{name}/"))).map(Into::into));
    Ok(traces)
}

fn refused(arguments: &str, parts: &[&str]) -> Result<()> {
    Program::new(mesh(), &format!("dev {arguments}")).run()?.fails_with(parts).map(drop)
}

/// Returns the runtime directory that a node's processes share.
fn state_dir(sandbox: &Sandbox, node: &str) -> PathBuf {
    Path::new("/run/mesh-dev").join(&sandbox.name).join(node).join("mesh")
}

/// Starts a node's data plane as its systemd unit would, and waits until it accepts connections.
fn start_as_supervisor(sandbox: &Sandbox, node: &str) -> Result<Child> {
    let state = state_dir(sandbox, node);
    let program = Program::new(Path::new("nsenter"), &format!("--net=/run/netns/{}", sandbox.namespace(node)));
    let program = program.arg(mesh()).arg("dataplane").arg("--data-dir").arg(sandbox.node_dir(node).join("data"));
    let mut child = program.arg("--state-dir").arg(&state).spawn()?;
    eventually("the supervised data plane listens", DETECT_LIMIT, || {
        ensure!(child.try_wait()?.is_none(), "the data plane exited");
        ensure!(
            std::os::unix::net::UnixStream::connect(state.join("dataplane.sock")).is_ok(),
            "the socket does not accept connections"
        );
        Ok(())
    })?;
    Ok(child)
}

/// Checks that the node configures this data plane process and that the process is running.
fn feeds(sandbox: &Sandbox, node: &str, child: &mut Child) -> Result<()> {
    eventually(&format!("{node} configures process {}", child.id()), DETECT_LIMIT, || {
        let output = sandbox.on(node, "status -o json").run()?.prints(&[])?;
        let status: serde_json::Value = serde_json::from_str(&output)?;
        let dataplane = &status["dataplane"]["up"];
        ensure!(dataplane["pid"] == child.id() && dataplane["fed"] == true, "{}", status["dataplane"]);
        Ok(())
    })?;
    ensure!(child.try_wait()?.is_none(), "the data plane exited");
    Ok(())
}

/// Returns how many times `mesh` itself has started a data plane.
fn starts(sandbox: &Sandbox, node: &str) -> Result<usize> {
    let log = std::fs::read_to_string(sandbox.node_dir(node).join("mesh.log"))?;
    Ok(log.matches("the data plane was started").count())
}

/// Checks that `mesh` adopts a supervised data plane and leaves restarts to the supervisor.
fn supervised(sandbox: &Sandbox, node: &str) -> Result<()> {
    sandbox.dev(&format!("kill {node} --only mesh"))?;
    sandbox.dev(&format!("kill {node} --only dataplane"))?;
    let before = starts(sandbox, node)?;
    let mut first = start_as_supervisor(sandbox, node)?;
    sandbox.dev(&format!("start {node}"))?;
    feeds(sandbox, node, &mut first)?;
    first.kill()?;
    first.wait()?;
    // awaited: the supervisor's restart delay, during which mesh could start its own data plane
    sleep(RESTART);
    let mut second = start_as_supervisor(sandbox, node)?;
    feeds(sandbox, node, &mut second)?;
    ensure!(starts(sandbox, node)? == before, "mesh also started a data plane");
    second.kill()?;
    second.wait()?;
    Ok(())
}

fn overlay_modes(sandbox: &Sandbox, node: &str) -> Result<()> {
    let logs = |text: &str| {
        eventually(text, DETECT_LIMIT, || {
            let log = std::fs::read_to_string(sandbox.node_dir(node).join("data/dataplane.log"))?;
            ensure!(log.contains(text), "{log}");
            Ok(())
        })
    };
    logs("mode=quic")?;

    let mistyped = sandbox.on(node, "up").env("MESH_OVERLAY_MODE", "gos");
    mistyped.run()?.fails_with(&["MESH_OVERLAY_MODE=\"gos\"", "quic, gso or single"])?;

    sandbox.dev(&format!("kill {node}"))?;
    let start = Program::new(mesh(), &format!("dev start {node} --name {}", sandbox.name));
    start.env("MESH_OVERLAY_MODE", "gso").run()?.prints(&["is ready"])?;
    logs("mode=gso")
}

/// Runs a shell script in which `$MESH` is the binary, `$NAME` the sandbox and `$DIR` its directory. `as UID COMMAND`
/// runs a command as another account.
fn shell(sandbox: &Sandbox, script: &str) -> Result<ProgramOutput> {
    let functions = r#"as() { id=$1; shift; setpriv --reuid "$id" --regid "$id" --clear-groups "$@"; }"#;
    let program = Program::new(Path::new("sh"), "-ec").arg(format!("{functions}\n{script}")).limit(DETECT_LIMIT);
    let program = program.env("MESH", mesh()).env("NAME", &sandbox.name);
    program.env("DIR", format!("/var/lib/mesh-dev/{}", sandbox.name)).run()
}

/// Gives the files the modes of release 0.4.0, and runs `up` as sudo does for a user with a strict umask.
fn is_private_after_up(sandbox: &Sandbox) -> Result<()> {
    let script = r#"
        echo '{}' > $DIR/config.yaml; chmod 644 $DIR/kubeconfig $DIR/config.yaml; chmod 755 $DIR/node-?
        (umask 077; SUDO_UID=4242 SUDO_GID=4242 $MESH dev up --nodes 2 --name $NAME > /dev/null)
        as 4242 grep -q client-key-data $DIR/kubeconfig

        umask 022; $MESH dev kubeconfig --name $NAME > $DIR/printed
        for command in 'backup key' 'backup -o -' 'token create'; do
            $MESH $command --data-dir $DIR/node-1/data > "$DIR/$command"
        done
        find $DIR /run/mesh-dev/$NAME -xdev -type f -size +0 -o -type s |
            as 65534 xargs -d '\n' sh -c 'for f; do if [ -f "$f" -a -r "$f" -o -w "$f" ]; then echo "$f"; fi; done' sh
    "#;

    let exposed = shell(sandbox, script)?.prints(&[])?;
    ensure!(exposed.lines().all(|path| path.ends_with("/dev.json")), "other accounts can use:\n{exposed}");
    Ok(())
}

fn other_mounts_are_named(sandbox: &Sandbox) -> Result<()> {
    for command in ["kill node-1", "kill node-1 --only mesh", "down"] {
        let hide = "umount /run/netns/mesh-$NAME-node-2";
        let script = format!("unshare --mount sh -ec '{hide}; $MESH dev {command} --name $NAME'");
        shell(sandbox, &script)?.fails_with(&["another mount namespace", "nsenter --target"])?;
    }
    ensure!(sandbox.dev("status")?.matches("ready").count() == 2, "a node was stopped");

    let script = "unshare --mount sh -ec 'umount --lazy /sys/fs/cgroup; $MESH dev up --nodes 2 --name $NAME'";
    shell(sandbox, script)?.fails_with(&["no cgroups are mounted"]).map(drop)
}

/// A file that cannot be deleted interrupts the command.
fn second_down_finishes(sandbox: &Sandbox) -> Result<()> {
    let script = "touch $DIR/node-2/stuck; chattr +i $DIR/node-2/stuck; trap 'chattr -i $DIR/node-2/stuck' EXIT
                  $MESH dev down --name $NAME";
    shell(sandbox, script)?.fails_with(&["node-2", "not permitted"])?;
    shell(sandbox, "test -f $DIR/dev.json; $MESH dev down --name $NAME")?.prints(&["all data removed"])?;

    // This is left if the command is killed between its last two steps.
    shell(sandbox, "mkdir -p $DIR; $MESH dev down --name $NAME")?.prints(&["all data removed"]).map(drop)
}

fn start_shows_the_exit_of_a_removed_node(sandbox: &Sandbox) -> Result<()> {
    sandbox.dev("kill node-3")?;
    shell(sandbox, "$MESH remove node-3 --data-dir $DIR/node-1/data")?.prints(&[])?;

    shell(sandbox, "timeout 20 $MESH dev start node-3 --name $NAME")?.fails_with(&["node-3", "removed"]).map(drop)
}

#[test]
fn sandbox_survives_node_failures_and_cleans_up() {
    let sandbox = Sandbox::start("dev", 2).unwrap();

    step("invalid commands are rejected with a suggested fix", || {
        refused("kill node-9 --name t-dev", &["no node \"node-9\"", "node-1 to node-2"])?;
        refused("start node-1 --name none-such", &["mesh dev up --name none-such"])?;
        refused("up --nodes 0 --name t-zero", &["--nodes 0: expected 1 to"])?;
        refused("up --name Bad_Name", &["Bad_Name", "lower case"])?;
        refused("down --name Bad_Name", &["Bad_Name", "lower case"])?;
        refused("up --nodes 1 --name t-dev", &["t-dev has 2 nodes"])
    });
    step("only the user who ran sudo gets the credentials", || is_private_after_up(&sandbox));
    step("a command that lacks the nodes' mounts says so", || other_mounts_are_named(&sandbox));
    step("a killed node is shown as down, and is still a member after a restart", || {
        sandbox.dev("kill node-2")?;
        let status = sandbox.dev("status")?;
        ensure!(status.lines().any(|line| line.starts_with("node-2") && line.ends_with("down")), "{status}");
        refused("kubeconfig node-2 --name t-dev", &["mesh dev start node-2 --name t-dev"])?;

        let started = sandbox.dev("start node-2")?;
        ensure!(started.contains("node-2 is ready"), "{started}");
        row("get --raw /readyz", &["ok"]).run(&sandbox.newest("node-2"), "")
    });
    step("up starts whatever is not running", || {
        sandbox.dev("kill node-1 --only mesh")?;
        sandbox.dev("up --nodes 2")?;
        row("get --raw /readyz", &["ok"]).run(&sandbox.newest("node-1"), "")
    });
    step("a new node has its addresses when up returns", || {
        sandbox.dev("up --nodes 3")?;
        row("get node node-3 -o jsonpath={.status.addresses}", &["InternalIP"]).run(&sandbox.newest("node-1"), "")
    });
    step("the overlay uses QUIC unless a node chooses a valid other mode", || overlay_modes(&sandbox, "node-3"));
    step("a supervised data plane is adopted, and its supervisor restarts it", || supervised(&sandbox, "node-1"));
    step("start shows why a node exits", || start_shows_the_exit_of_a_removed_node(&sandbox));
    step("down leaves nothing behind, even of a dead node", || {
        sandbox.dev("kill node-2")?;
        second_down_finishes(&sandbox)?;
        let left = traces(&sandbox.name)?;
        ensure!(left.is_empty(), "{left:#?}");
        ensure!(sandbox.dev("down")?.contains("nothing was removed"), "a second down found leftovers");
        Ok(())
    });
}
