"""Tests install.sh against a local server. `installer.rs` and `cargo xtask vm-test` run it inside a fresh machine.

The argument is one of the STAGES, which must run in order. The script's directory must have install.sh, https.md,
mesh.deb, kubectl, pebble, busybox.tar, and a file `disposable` to confirm that the machine may be changed.
"""

import contextlib
import hashlib
import http.server
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import textwrap
import threading
import time
from pathlib import Path

os.chdir(Path(__file__).parent)
assert Path("disposable").exists(), "this test installs and purges Mesh, so it runs only in a test machine"

PORT = 8099
URL = f"http://127.0.0.1:{PORT}"

# How long a pod, a certificate or a node may take, in seconds.
LIMIT = 180

FOREIGN_TOKEN = "mesh1.utylbb4ad2uhox5d2rq33iea6a.bpr3p4vz.3pyxwjyh2niuh5xq3bftu5tfh4"


def run(line, succeeds=True):
    """Runs a shell command and returns all its output."""
    result = subprocess.run(line, shell=True, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert (result.returncode == 0) == succeeds, f"`{line}` exited with {result.returncode}:\n{result.stdout}"
    return result.stdout.strip()


def eventually(line):
    deadline = time.monotonic() + LIMIT
    while time.monotonic() < deadline:
        with contextlib.suppress(AssertionError):
            return run(line)
        time.sleep(0.5)
    return run(line)


@contextlib.contextmanager
def background(line):
    with subprocess.Popen(f"exec {line}", shell=True) as process:
        try:
            yield
        finally:
            process.kill()


def checksum(name):
    return hashlib.sha256(Path(name).read_bytes()).hexdigest()


ARCHITECTURE = run("dpkg --print-architecture")
PACKAGE = f"mesh_{run('dpkg-deb --field mesh.deb Version')}_{ARCHITECTURE}.deb"
KUBECTL = f"bin/linux/{ARCHITECTURE}/kubectl"
SUMS = f"{checksum('mesh.deb')}  {PACKAGE}\n"

RELEASE = {
    "install.sh": Path("install.sh").read_bytes(),
    "SHA256SUMS": f"{'0' * 64}  mesh_1.0.0_riscv64.deb\n{SUMS}".encode(),
    PACKAGE: Path("mesh.deb").read_bytes(),
    KUBECTL: Path("kubectl").read_bytes(),
    f"{KUBECTL}.sha256": checksum("kubectl").encode(),
}


class CutShort(bytes):
    """A body whose connection closes before the announced length."""


class Handler(http.server.BaseHTTPRequestHandler):
    files = RELEASE

    def do_GET(self):
        body = self.files.get(self.path[1:])
        if body is None:
            # The server is also apt's proxy, and reports that the package lists have not changed.
            self.send_error(304 if self.path.startswith("http:") else 404)
            return

        self.send_response(200)
        self.send_header("Content-Length", len(body) + isinstance(body, CutShort))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def install(arguments, expected, changes=None, succeeds=True):
    """Runs the one line against the release, with `changes` to its files."""
    Handler.files = RELEASE | (changes or {})
    shell = f"TMPDIR=/tmp/installer sh -s -- --from {URL}/ --kubectl-from {URL} {arguments}"
    output = run(f"curl -fsSL {URL}/install.sh | {shell}", succeeds)

    print(output)
    assert expected in output, f"the output lacks {expected!r}"
    assert "To set up kubectl" not in output, "the installer writes the kubeconfig itself"
    assert not os.listdir("/tmp/installer"), "downloads were left behind"


def rejects():
    """Bad arguments and bad downloads change nothing."""
    script = RELEASE["install.sh"]
    cases = [
        ("upp", "unknown argument upp", {}),
        ("--from", "--from needs", {}),
        ("--from /missing up", "nor a directory", {}),
        (f"--from http://127.0.0.2:{PORT} up", "not an HTTPS URL", {}),
        ("up", "cannot download", {"SHA256SUMS": None}),
        ("up", "lists 0 .deb packages", {"SHA256SUMS": b"<html>Sign in</html>\n"}),
        ("up", "lists 0 .deb packages", {"SHA256SUMS": SUMS.encode("utf-16")}),
        ("up", "lists 2 .deb packages", {"SHA256SUMS": SUMS.encode() * 2}),
        ("up", "wrong checksum", {"SHA256SUMS": f"{'0' * 64}  {PACKAGE}\r\n".encode()}),
        ("up", "cannot download", {PACKAGE: CutShort(RELEASE[PACKAGE][:100_000])}),
        ("up", "wrong checksum", {PACKAGE: RELEASE[PACKAGE][:100_000]}),
        ("up", "kubectl has the wrong checksum", {KUBECTL: b"other"}),
        ("up", "--no-kubectl", {f"{KUBECTL}.sha256": None}),
        ("up", "Syntax error", {"install.sh": CutShort(script[: script.rindex(b"    start_node")])}),
    ]
    for length in range(script.rindex(b"{ main") + 1, script.rindex(b"}") + 1):
        cases.append(("up", "Syntax error", {"install.sh": CutShort(script[:length])}))

    for arguments, expected, changes in cases:
        install(arguments, expected, changes, succeeds=False)
        assert not shutil.which("mesh") and not shutil.which("kubectl"), expected

    assert "pass --from" in run("sh install.sh --no-kubectl up", succeeds=False)
    assert "needs root" in run(f"setpriv --reuid 65534 sh -s -- --from {URL} --no-kubectl < install.sh", succeeds=False)


def creates():
    """The first run creates a cluster, and later runs leave it alone."""
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind(("0.0.0.0", 7444))
        install("up", "--pods-listen", succeeds=False)

    install("up --name first", "Node first created a cluster")
    eventually("kubectl wait --for=condition=Ready node/first")
    assert run("stat -c %a /root/.kube/config") == "600"

    state = "systemctl show -P MainPID mesh containerd && sha256sum /root/.kube/config /etc/default/mesh"
    before = run(state)
    install("up --name first", "is already running", {PACKAGE: None, KUBECTL: None})
    install("up --name other", "cannot be renamed", succeeds=False)
    install(f"join 127.0.0.1 --token {FOREIGN_TOKEN}", "the token is for another cluster", succeeds=False)
    newer = f"{'0' * 64}  mesh_99.0.0_{ARCHITECTURE}.deb\n".encode()
    install("up", "does not change versions", {"SHA256SUMS": newer}, succeeds=False)
    assert run(state) == before

    # An interrupted installation counts as its version, and a second run finishes it.
    Path(PACKAGE).write_bytes(RELEASE[PACKAGE])
    run(f"dpkg --unpack {PACKAGE}")
    install("up", "does not change versions", {"SHA256SUMS": newer}, succeeds=False)
    install("up --name first", "Installing Mesh")
    assert run("dpkg-query --show --showformat '${db:Status-Status}' mesh") == "installed"

    run("mount -t tmpfs -o size=4k full /root/.kube && head -c 4096 /dev/zero > /root/.kube/filler")
    install("up --name first", "No space left", succeeds=False)
    run("rm /root/.kube/filler")
    install("up --name first", "Wrote an administrator kubeconfig")
    run("umount /root/.kube")


def serves():
    """The manual's manifest gets a trusted certificate. Pebble stands in for Let's Encrypt, and /etc/hosts for DNS."""
    address = run("kubectl get node first -o 'jsonpath={.status.addresses[0].address}'")
    run(f"echo '{address} app.example.com' >> /etc/hosts")
    run("mesh image import busybox.tar")

    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=acme -keyout acme.key"
        " -out acme.crt -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    )
    pebble = {
        "listenAddress": "127.0.0.1:14000",
        "managementListenAddress": "127.0.0.1:15000",
        "certificate": "acme.crt",
        "privateKey": "acme.key",
        "httpPort": 80,
    }
    Path("pebble.json").write_text(json.dumps({"pebble": pebble}))

    manifest = textwrap.dedent(re.search(r"```yaml\n(.*?) *```", Path("https.md").read_text(), re.DOTALL)[1])
    terms = '{ accept-terms: "true" }'
    assert terms in manifest
    local = {"accept-terms": "true", "directory": "https://127.0.0.1:14000/dir", "ca.crt": Path("acme.crt").read_text()}
    Path("app.yaml").write_text(manifest.replace(terms, json.dumps(local)))

    with background("env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 ./pebble -config pebble.json"):
        eventually("curl -fsS --cacert acme.crt -o root.crt https://127.0.0.1:15000/roots/0")
        run("kubectl apply -f app.yaml")
        assert eventually("curl -fsS --cacert root.crt https://app.example.com") == "welcome"


def joins():
    """After a purge, the machine installs from a directory, and joins a member without pods that also runs here."""
    run("cp /usr/bin/mesh seed && dpkg --purge mesh && rm -r /root/.kube")

    Path("a release").mkdir()
    for name in ("SHA256SUMS", PACKAGE):
        Path("a release", name).write_bytes(RELEASE[name])
    install("--from 'a release' --no-kubectl", "Next, run", {PACKAGE: None})
    run("systemctl is-active mesh", succeeds=False)

    data = "--data-dir /root/seed-data"
    with background(f"./seed up {data} --name seed --no-pods --listen 0.0.0.0:17443 --api-listen 0.0.0.0:16443"):
        join = re.search("mesh (join .*)", eventually(f"./seed token create {data}"))[1]
        install(f"{join} --name seed", "--replace", succeeds=False)

        install(f"{join} --name worker --voter never", "Wrote no kubeconfig")
        assert not os.listdir("/root/.kube")
        run("mesh uninstall --yes")

        install(f"{join} --service --name second", "Node second joined the cluster")
        eventually("kubectl get node second")
        install(join, "already a member")


STAGES = {stage.__name__: stage for stage in (rejects, creates, serves, joins)}


def main(stage):
    os.makedirs("/tmp/installer", exist_ok=True)
    Path("/etc/apt/apt.conf.d/99proxy").write_text(f'Acquire::http::Proxy "{URL}";\n')

    server = http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    STAGES[stage]()


main(*sys.argv[1:])
