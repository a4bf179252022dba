"""Signs in with `mesh ui` and each kubeconfig that sign_in.rs has written. Arguments: the binary, and their directory.

Every user has the role `view` in the namespace `default`, and nothing else.
"""

import http.server
import json
import ssl
import subprocess
import sys
import threading
from pathlib import Path

from browser import Browser

USERS = {
    "certificate": "ann",
    "token": "system:serviceaccount:default:default",
    "plugin": "system:serviceaccount:default:default",
    "sign-on-plugin": "sso:sue",
    "sign-on-provider": "sso:sue",
}

FORBIDDEN = [
    ("/api/v1/namespaces/default/secrets", {}),
    ("/api/v1/namespaces/kube-system/configmaps", {}),
    ("/api/v1/nodes", {}),
    ("/api/v1/namespaces/default/configmaps/visible", {"method": "DELETE"}),
    ("/mesh/v1/logs?namespace=kube-system", {}),
    ("/mesh/v1/admin/manage-kubeconfigs", {"method": "POST", "body": {}}),
]


def serve_provider(directory):
    document = (directory / "provider.json").read_bytes()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Length", str(len(document)))
            self.end_headers()
            self.wfile.write(document)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "provider.pem")
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 8443), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def signs_in(browser, mesh, kubeconfig, user):
    output = subprocess.run([mesh, "ui", "--kubeconfig", kubeconfig], capture_output=True, text=True, check=False)
    assert output.returncode == 0 and "full access" not in output.stderr, output

    browser.open("about:blank")
    browser.open(output.stdout.strip())
    browser.has(".who .sheet", user)
    browser.shows("You do not have permission to list nodes")
    browser.click("ConfigMaps", "nav")
    browser.has(".grid", "visible")
    browser.counts("nav [data-kind='/secrets']", 0)

    for path, options in FORBIDDEN:
        call = f"request({json.dumps(path)}, {json.dumps(options)})"
        code = browser.run(f"import('./api.js').then(({{ request }}) => {call}).catch((error) => error.code)")
        assert code == 403, (user, path, code)


def main(mesh, directory):
    browser = Browser()
    try:
        serve_provider(Path(directory))
        for name, user in USERS.items():
            signs_in(browser, mesh, Path(directory) / name, user)

        browser.run("document.querySelector('.who .sheet button').click()")
        browser.shows("signs you in as the user of your kubeconfig")
        browser.fits_every_screen("sign-in")
        assert not browser.problems, browser.problems
    finally:
        browser.close()
    print("all done")


if __name__ == "__main__":
    main(*sys.argv[1:])
