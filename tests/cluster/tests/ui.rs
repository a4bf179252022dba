//! Runs the scripts in `ui/` against the dashboard in a real browser, with objects that attempt HTML injection.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster::{BUSYBOX, Program, Sandbox};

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

fn run_script(sandbox: &Sandbox, name: &str, arguments: &[&str]) -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ui").join(name);

    // A browser drops its connections whenever a network interface appears or disappears, which other tests cause. That
    // does not happen in the node's namespace.
    let network = format!("--net=/run/netns/{} python3", sandbox.namespace("node-1"));
    let mut program = Program::new(Path::new("nsenter"), &network).arg(script);
    for argument in arguments {
        program = program.arg(argument.trim());
    }

    program.env("PYTHONDONTWRITEBYTECODE", "1").limit(LIMIT).run()?.prints(&["all done"]).map(drop)
}
