"""Serves the dashboard's files and the API of an invented cluster, for sizes and faults that real nodes cannot have here."""

import functools
import http.server
import json
import threading
import time

HOSTILE = "<img src=x onerror=\"document.title='owned'\">"

# The longest name that a Deployment gives its pods.
LONG_NAME = "a-kube-prometheus-stack-state-metrics-exporter-7d9f8b6c5d-x7k2p"

KINDS = {
    "": ["Node", "Namespace", "PersistentVolume", "Pod", "Service", "Event"],
    "apps": ["Deployment", "StatefulSet", "DaemonSet"],
    "batch": ["Job", "CronJob"],
}
CLUSTER_SCOPED = ("Node", "Namespace", "PersistentVolume")

# Runs in the page. Real watches would occupy all six connections that HTTP/1 allows.
IDLE_WATCHES = """{
    const original = window.fetch;
    window.fetch = async (path, options) =>
        path.includes('watch=1') && !window.isOffline ? new Response(new ReadableStream()) : original(path, options);
}"""


def discovery(*groups):
    def resource(kind):
        scope = "Cluster" if kind in CLUSTER_SCOPED else "Namespaced"
        return {"resource": f"{kind.lower()}s", "responseKind": {"kind": kind}, "scope": scope, "verbs": ["list", "watch"]}

    def group(name):
        return {"metadata": {"name": name}, "versions": [{"version": "v1", "resources": list(map(resource, KINDS[name]))}]}

    return {"items": list(map(group, groups))}


def listing(items):
    return {"kind": "List", "metadata": {"resourceVersion": "1"}, "items": items}


def pod_table(names):
    def row(name, node):
        metadata = {"name": name, "uid": name, "namespace": "shop", "creationTimestamp": "2026-01-01T00:00:00Z"}
        return {"object": {"metadata": metadata}, "cells": [name, "1/1", "Running", "1d", node]}

    rows = [row(LONG_NAME, names[0])]
    for index, node in enumerate(names):
        rows += [row(f"web-{index}-{number}", node) for number in range(3 + index * 7 % 11)]

    columns = [{"name": name} for name in ("Name", "Ready", "Status", "Age", "Node")]
    return {**listing([]), "kind": "Table", "columnDefinitions": columns, "rows": rows}


def node_object(name, number):
    addresses = [{"type": "InternalIP", "address": f"192.0.2.{number}"}]
    return {"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": "True"}], "addresses": addresses}}


def network(names, sites):
    """The fourth member is lost, and three paths are not direct."""
    members = []
    for index, name in enumerate(names):
        site = sites[index * len(sites) // len(names)]
        role = "voter" if index < 3 else "worker"
        barrier = "nat" if site == "home" else None
        members.append({"name": name, "site": site, "role": role, "reachable": index != 3, "relay": index == 0, "barrier": barrier})

    paths = [
        {"from": names[-1], "to": names[len(names) // 3], "via": "relay", "relay": names[0], "roundTripMicros": 41000, "reason": HOSTILE},
        {"from": names[-2], "to": names[0], "via": "tcp", "roundTripMicros": 23000, "reason": "UDP gets no response"},
        {"from": names[1], "to": names[len(names) * 2 // 3], "via": "down", "roundTripMicros": None},
    ]
    return {
        "leader": names[0],
        "members": members,
        "paths": [{**path, "traffic": "pods"} for path in paths],
        "addresses": [{"address": "192.0.2.240", "node": names[1]}],
        "warnings": [],
    }


def documents(size, sites):
    """Returns the responses by the last segment of their path. A test can replace one with an error code."""
    names = [f"node-{number}" for number in range(1, size + 1)]
    annotations = {"local.mesh.dev/node": names[3], "local.mesh.dev/replica": names[2]}
    volume = {"metadata": {"name": "pv", "annotations": annotations}, "spec": {"claimRef": {"name": "data"}}}
    cause = {"layer": "node", "object": f"Node {names[3]}", "message": HOSTILE, "suggestedFix": f"`{HOSTILE}`"}
    verdict = {"namespace": "shop", "kind": "StatefulSet", "name": "db", "state": "down", "serving": 0, "desired": 1}
    messages = {"began": HOSTILE, "lost": f"{names[3]} is unreachable"}
    entries = [{"time": int(time.time()), "kind": kind, "node": names[3], "message": messages[kind]} for kind in messages]

    return {
        "api": discovery(""),
        "apis": discovery("apps", "batch"),
        "selfsubjectreviews": {"status": {"userInfo": {"username": "admin"}}},
        "selfsubjectrulesreviews": {"status": {"incomplete": True}},
        "nodes": listing([node_object(name, number) for number, name in enumerate(names, 1)]),
        "pods": pod_table(names),
        "persistentvolumes": listing([volume]),
        "network": network(names, sites),
        "problems": {"problems": []},
        "timeline": {"entries": entries},
        "applications": {"applications": [{**verdict, "cause": cause}]},
    }


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/ui/"):
            self.path = self.path.removeprefix("/ui")
            super().do_GET()
            return

        document = self.server.documents.get(self.path.split("?")[0].split("/")[-1], listing([]))
        is_error = isinstance(document, int)
        self.send_response(document if is_error else 200)
        self.end_headers()
        self.wfile.write(json.dumps({} if is_error else document).encode())

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()

    def log_message(self, *_):
        """Keeps requests out of the test's output."""


def serve(directory):
    """Starts a server on a free port. The caller sets its `documents`."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Handler, directory=directory))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server
