//! Runs `ui/steps.py` against the dashboard in a real browser, with a pod that attempts HTML injection.

use std::path::Path;
use std::time::Duration;

use cluster::{BUSYBOX, Program, Sandbox};

/// The timeout for all steps on a busy machine. An idle one needs ten seconds.
const LIMIT: Duration = Duration::from_secs(180);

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
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ui/steps.py");
    // A browser drops its connections whenever a network interface appears or disappears, which other tests cause. That
    // does not happen in the node's namespace.
    let network = format!("--net=/run/netns/{} python3", sandbox.namespace("node-1"));
    let program = Program::new(Path::new("nsenter"), &network).arg(script).arg(address.trim()).arg("talker");
    let ended = program.env("PYTHONDONTWRITEBYTECODE", "1").limit(LIMIT).run();
    println!("{}", ended.unwrap().prints(&["all done"]).unwrap());
}
