"""Serves custom and external metrics like the Prometheus adapter. Accepts only requests proxied by the API server.

Usage: adapter.py ADDRESS FOLDER KUBECTL...
FOLDER contains the certificate `adapter.pem` and the metric values in the files `requests` and `queue`.
"""

import json
import ssl
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

ADDRESS, FOLDER, KUBECTL = sys.argv[1], Path(sys.argv[2]), sys.argv[3:]
CUSTOM, EXTERNAL = "custom.metrics.k8s.io/v1beta2", "external.metrics.k8s.io/v1beta1"


def ask(*arguments):
    """Runs kubectl and returns its output."""
    return subprocess.run([*KUBECTL, *arguments], check=True, capture_output=True, text=True).stdout


def number(name):
    return (FOLDER / name).read_text().strip()


def custom(namespace, what, name, metric, query):
    """Returns the requests per second of a Service, or an equal share for each of its pods."""
    if what == "pods":
        selector = query.get("labelSelector", [""])[0]
        pods = ask("get", "pods", "-n", namespace, "-l", selector, "-o", "name").split()
        names, kind = [pod.removeprefix("pod/") for pod in pods], "Pod"
    else:
        names, kind = [name], "Service"
    share = int(number(metric)) * 1000 // max(len(names), 1)
    values = [
        {
            "describedObject": {"kind": kind, "namespace": namespace, "name": name, "apiVersion": "v1"},
            "metric": {"name": metric},
            "timestamp": "2026-01-01T00:00:00Z",
            "value": f"{share}m",
        }
        for name in names
    ]
    return {"kind": "MetricValueList", "apiVersion": CUSTOM, "metadata": {}, "items": values}


def external(metric, query):
    """Returns the number of messages in a queue."""
    labels = dict(pair.split("=") for pair in query.get("labelSelector", [""])[0].split(",") if pair)
    value = {"metricName": metric, "metricLabels": labels, "timestamp": "2026-01-01T00:00:00Z", "value": number(metric)}
    return {"kind": "ExternalMetricValueList", "apiVersion": EXTERNAL, "metadata": {}, "items": [value]}


def answer(path, query):
    parts = [part for part in path.split("/") if part]
    if parts[:1] != ["apis"]:
        return None
    version, rest = "/".join(parts[1:3]), parts[3:]
    if not rest:
        return {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": []}
    if version == CUSTOM:
        _, namespace, what, name, metric = rest
        return custom(namespace, what, name, metric, query)
    return external(rest[2], query)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        url = urlsplit(self.path)
        found = answer(url.path, parse_qs(url.query)) if self.headers["X-Remote-User"] else None
        body = json.dumps(found or {"kind": "Status", "apiVersion": "v1", "code": 404}).encode()
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


believed = json.loads(ask("get", "configmap", "-n", "kube-system", "extension-apiserver-authentication", "-o", "json"))
tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=believed["data"]["requestheader-client-ca-file"])
tls.verify_mode = ssl.CERT_REQUIRED
tls.load_cert_chain(FOLDER / "adapter.pem")
server = ThreadingHTTPServer((ADDRESS, 8443), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
