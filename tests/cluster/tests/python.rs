//! Runs `python/client.py` with the Python client against a cluster with pods. kubectl-specific behavior is tested
//! elsewhere.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{BUSYBOX, Program, Sandbox};

/// The timeout for all steps on a busy machine. An idle one needs ten seconds.
const LIMIT: Duration = Duration::from_secs(180);

/// Returns where `cargo xtask test` installs the client, apart from the system's Python packages.
fn packages() -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/tools/python");
    assert!(dir.join("kubernetes").is_dir(), "no Python client in {}; run `cargo xtask test`", dir.display());
    dir
}

#[test]
fn the_python_client_works() {
    let packages = packages();
    let sandbox = Sandbox::start("python", 1).unwrap();
    let kubeconfig = sandbox.root().join("python.kubeconfig");
    fs::write(&kubeconfig, sandbox.dev("kubeconfig node-1").unwrap()).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/python/client.py");
    let program = Program::new(Path::new("python3"), "").arg(script).arg(kubeconfig).arg(BUSYBOX);
    let ended = program.env("PYTHONPATH", packages).env("PYTHONDONTWRITEBYTECODE", "1").limit(LIMIT).run();
    println!("{}", ended.unwrap().prints(&["all done"]).unwrap());
}
