//! Runs the scripts in `ui/` against the dashboard in a real browser, with objects that attempt HTML injection.

mod sign_in;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster::{BUSYBOX, Direction, Program, Sandbox, mesh};

/// The timeout for all steps on a busy machine. Some wait a minute for a measurement.
const LIMIT: Duration = Duration::from_secs(300);

/// A pod with HTML in an annotation and in each colored log line.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata:
  name: talker
  labels: { mood: calm }
  annotations:
    about: &words <img src=x onerror="document.title='owned'">
spec:
  containers:
  - name: talker
    image: IMAGE
    env: [{ name: WORDS, value: *words }]
    command: [sh, -c, 'while true; do printf "\033[32mINFO\033[0m %s\n" "$WORDS"; sleep 1; done']
"#;

/// A Secret with an encoded copy of its value. `kubectl apply` adds a plain one.
const SECRET: &str = "
apiVersion: v1
kind: Secret
metadata: { name: login, annotations: { example.com/copy: c3dvcmRmaXNo } }
stringData: { password: swordfish }
";

#[test]
fn dashboard_works_in_browser() {
    let sandbox = Sandbox::start("ui", 1).unwrap();
    let kubectl = sandbox.newest("node-1");
    kubectl.prints("apply -f -", &POD.replace("IMAGE", BUSYBOX), &["talker created"]).unwrap();
    kubectl.prints("apply -f -", SECRET, &["login created"]).unwrap();
    kubectl.prints("wait --for=condition=Ready pod/talker --timeout=60s", "", &["condition met"]).unwrap();
    let address = sandbox.on("node-1", "ui").run().unwrap().prints(&["/ui/#token="]).unwrap();
    let server = address.split("/ui/").next().unwrap_or_default();
    let head = Program::new(Path::new("curl"), "-sSkI --http2").arg(format!("{server}/ui/")).run().unwrap();
    head.prints(&["HTTP/2 200", "content-length: "]).unwrap();

    run_script(&sandbox, "steps.py", &[&address, "talker"]).unwrap();
}

#[test]
fn summaries_show_routes_backups_rules_and_runs() {
    // The second node stores the backup.
    let sandbox = Sandbox::start("ui-kinds", 2).unwrap();
    let client = sandbox.newest("node-1");
    let kubectl = |arguments: &str, input: &str| client.prints(arguments, input, &[]).unwrap();

    let issued = rcgen::generate_simple_self_signed(["*.shop.test".to_owned()]).unwrap();
    let secret = serde_json::json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "shop" }, "type": "kubernetes.io/tls",
        "stringData": { "tls.crt": issued.cert.pem(), "tls.key": issued.signing_key.serialize_pem() },
    });
    kubectl("create -f -", &secret.to_string());
    kubectl("create -f -", &include_str!("ui/shop.yaml").replace("IMAGE", BUSYBOX));
    kubectl("create job good --from=cronjob/report", "");
    kubectl("create job bad --from=cronjob/report", "");

    kubectl("wait --for=condition=Ready pod/web --timeout=60s", "");
    kubectl("annotate pvc data local.mesh.dev/backup=peer", "");
    sandbox.on("node-1", "volume backup default/data").limit(LIMIT).run().unwrap().prints(&["saved backup"]).unwrap();

    let address = sandbox.on("node-1", "ui").run().unwrap().prints(&["/ui/#token="]).unwrap();
    run_script(&sandbox, "summaries.py", &[&address, &kubectl("create token default", ""), &issued.cert.pem()])
        .unwrap();
}

#[test]
fn map_shows_a_failover_and_only_what_the_viewer_may_read() {
    let sandbox = Sandbox::start("ui-failover", 3).unwrap();
    let client = sandbox.newest("node-1");
    let kubectl = |arguments: &str, input: &str| client.prints(arguments, input, &[]).unwrap();

    let node_address = sandbox.address("node-1").unwrap();
    let (subnet, _) = node_address.rsplit_once('.').unwrap();
    kubectl("annotate storageclass local-failover local.mesh.dev/failover-after=45s", "");

    // The database's node is killed, so it must not be the one that serves the dashboard.
    kubectl("cordon node-1", "");
    kubectl("create -f -", &include_str!("ui/failover.yaml").replace("IMAGE", BUSYBOX).replace("SUBNET", subnet));
    client.becomes("get statefulset/db deployment/web", &["1/1", "4/4"], LIMIT).unwrap();
    kubectl("uncordon node-1", "");

    let address = sandbox.on("node-1", "ui").run().unwrap().prints(&["/ui/#token="]).unwrap();
    let (_, admin_token) = address.split_once('=').unwrap();
    let signed_in = |token: &str| format!("https://{node_address}:6443/ui/#token={token}");
    for (viewer, namespace) in [("tenant", "default"), ("node-viewer", "kube-public")] {
        let token = kubectl(&format!("create token default -n {namespace}"), "");
        run_script(&sandbox, "failover.py", &[viewer, &signed_in(&token)]).unwrap();
    }

    let admin = signed_in(admin_token);
    let arguments = ["power-cut", &admin, &admin, mesh().to_str().unwrap(), "dev", "kill", "--name", "t-ui-failover"];
    run_script(&sandbox, "failover.py", &arguments).unwrap();
}

#[test]
fn incident_is_followed_to_the_logs_and_past_the_serving_node() {
    let sandbox = Sandbox::start("ui-incident", 3).unwrap();
    let client = sandbox.newest("node-1");
    client.prints("create -f -", &include_str!("ui/incident.yaml").replace("IMAGE", BUSYBOX), &[]).unwrap();
    client.becomes("get daemonset/talker -n shop -o jsonpath={.status.numberReady}", &["3"], LIMIT).unwrap();
    let tenant_token = client.prints("create token default -n shop", "", &[]).unwrap();

    let ui = format!("ui --server https://{}:6443", sandbox.address("node-1").unwrap());
    let address = sandbox.on("node-1", &ui).run().unwrap().prints(&["/ui/#token="]).unwrap();

    // The script kills node-1, so the browser must run elsewhere.
    let mesh = mesh().to_str().unwrap();
    let arguments = [address.as_str(), &tenant_token, mesh, "t-ui-incident"];
    run_script_on(&sandbox, "node-3", "incident.py", &arguments).unwrap();
}

#[test]
fn map_shows_relayed_and_broken_links_on_a_lan() {
    let sandbox = Sandbox::start("ui-links", 3).unwrap();
    let address = sandbox.on("node-1", "ui").run().unwrap().prints(&["/ui/#token="]).unwrap();

    sandbox.cut("node-2", &["node-3".to_owned()], Direction::Both).unwrap();
    run_script(&sandbox, "failover.py", &["link", &address, "relay", "via node-1"]).unwrap();

    sandbox.block_relays().unwrap();
    run_script(&sandbox, "failover.py", &["link", &address, "down", "broken"]).unwrap();
}

#[test]
fn map_is_readable_with_50_nodes_and_on_a_phone() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));

    // See `run_script_on` for why the browser needs a network namespace.
    let program = Program::new(Path::new("unshare"), "--net sh -c")
        .arg(r#"ip link set lo up && exec python3 -B "$0" "$1""#)
        .arg(package.join("tests/ui/large_map.py"))
        .arg(package.join("../../crates/dashboard/ui"));

    program.limit(LIMIT).run().unwrap().prints(&["all done"]).unwrap();
}

fn run_script(sandbox: &Sandbox, name: &str, arguments: &[&str]) -> Result<()> {
    run_script_on(sandbox, "node-1", name, arguments)
}

fn run_script_on(sandbox: &Sandbox, node: &str, name: &str, arguments: &[&str]) -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ui").join(name);

    // A browser drops its connections whenever a network interface appears or disappears, which other tests cause. That
    // does not happen in the node's namespace.
    let network = format!("--net=/run/netns/{} python3", sandbox.namespace(node));
    let mut program = Program::new(Path::new("nsenter"), &network).arg(script);
    for argument in arguments {
        program = program.arg(argument.trim());
    }

    let output = program.env("PYTHONDONTWRITEBYTECODE", "1").limit(LIMIT).run()?.prints(&["all done"])?;
    eprint!("{output}");
    Ok(())
}
