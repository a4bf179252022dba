"""Tests the network map with 50 nodes, on a phone, and with a failing API. Argument: the dashboard's directory."""

import json
import sys

from browser import Browser
from fake_cluster import HOSTILE, IDLE_WATCHES, LONG_NAME, documents, serve

SITES = ["cloud", "garage", "home"]

# Nothing scrolls sideways, no node covers another, and every name is inside the picture.
IS_READABLE = """(() => {
    const boxes = (selector) => [...document.querySelectorAll(selector)].map((element) => element.getBoundingClientRect());
    const [frame] = boxes('.picture figure');
    const discs = boxes('.ring .disc');
    return main.scrollWidth <= main.clientWidth
        && discs.every((a) => discs.every((b) => a === b || Math.hypot(a.x - b.x, a.y - b.y) >= a.width))
        && boxes('.ring text').every((box) => box.left >= frame.left && box.right <= frame.right && box.top >= frame.top);
})()"""


def load(browser, server, responses):
    server.documents = responses
    browser.open("about:blank")
    browser.open(f"http://127.0.0.1:{server.server_port}/ui/#/network")


def stays_readable(browser, server, size, sites):
    load(browser, server, documents(size, sites))
    browser.counts(".ring .vertex", size)
    browser.counts(".map .card", size)
    browser.has(".card.bad[data-key=node-4]", "unreachable")
    browser.has(".card .mark.bad")
    browser.has(".headline", "down 0/1")

    for name, screen in {"phone": (360, 900), "dark": (1280, 1000, "dark"), "light": (1280, 1000)}.items():
        browser.emulate(*screen)
        browser.screenshot(f"{size}-nodes-{len(sites)}-sites-{name}")
        browser.until(IS_READABLE)


def explains_paths(browser):
    browser.has(".ring .label.relay", "via node-1, 41 ms")
    browser.has(".ring .label.down", "broken")
    browser.has(".paths tr", "cloud – homeTCP23 ms")
    browser.has(".paths", "UDP gets no response")
    browser.has(".map h2", "behind a NAT")

    browser.has(".paths", HOSTILE)
    browser.has(".timeline", HOSTILE)
    browser.counts("main img", 0)


def works_by_keyboard(browser, server):
    browser.run("document.querySelector('.map button').focus()")
    for key in ("Tab", "ArrowRight", "Enter"):
        browser.key(key)
    browser.shows("Paths of node-2")
    browser.has(".card.selected", "web-1-0")
    browser.counts(".ring .link.relay", 0)
    browser.screenshot("50-nodes-selected")

    server.documents["network"]["addresses"][0]["node"] = "node-3"
    browser.has(".card[data-key=node-3] .address", "from node-2")
    assert browser.run("document.activeElement.innerText") == "node-2", "an update keeps the focus"

    browser.key("Escape")
    browser.counts(".ring .link.relay", 1)


def admits_stale_data(browser, server):
    working = server.documents
    server.documents = {**working, "network": 503, "applications": 503}
    browser.shows("Out of date: members. The picture is from")
    browser.counts(".outdated .ring .vertex", 50)
    browser.counts(".card.ok, .card .ok, .leader", 0)
    browser.screenshot("stale")

    server.documents = working
    browser.counts(".notice, .outdated", 0)


def resumes_after_an_outage(browser):
    def set_offline(is_offline):
        # The idle watches never reach the network, so they must be notified.
        browser.run(f"window.isOffline = {json.dumps(is_offline)}")
        browser.call("Network.emulateNetworkConditions", offline=is_offline, latency=0, downloadThroughput=-1, uploadThroughput=-1)

    browser.call("Network.enable")
    set_offline(True)
    browser.shows("No other node is known")
    assert "ready" not in browser.run("document.body.innerText")

    set_offline(False)
    browser.shows("50 members")
    browser.counts(".outage:not([hidden]), .notice", 0)


def lists_whole_names_on_a_phone(browser):
    browser.click("Pods", "nav")
    browser.has(".row .lead", LONG_NAME)
    browser.emulate(360, 740)
    browser.until("""[...document.querySelectorAll('.grid .row, .row .cell:not(.wide)')].every((cell) =>
        cell.scrollWidth <= cell.clientWidth && cell.scrollHeight <= cell.clientHeight)""")
    browser.until("""(([first, second]) => first.getBoundingClientRect().bottom === second.getBoundingClientRect().top)(
        document.querySelectorAll('.grid .row'))""")
    browser.screenshot("pods-phone")
    browser.emulate(1280, 800)


def shows_a_cause_as_text(browser):
    browser.click("Overview", "nav")
    browser.has(".applications .cause code", HOSTILE)
    browser.counts("main img", 0)


def links_only_to_named_objects(browser, server):
    command = "run `kubectl -n shop describe pod {}`"
    cases = [
        ("pod", "Pod shop/db-0", command.format("db-0"), ["#/k/core/pods/shop/db-0"]),
        ("pod", "Job shop/a", "run `kubectl -n shop events --types Warning`", ["#/k/core/events/shop"]),
        ("pod", "Pod shop/a", "create Service shop/b, or correct the reference to it", ["#/k/core/services/shop"]),
        ("listener", "Pod shop/a", "make it listen", ["#/k/core/pods/shop/a/logs", "#/k/core/services/shop"]),
        ("node", "Node n1", "start n1, or see `mesh volume list`", ["#/k/core/nodes/-/n1", "#/k/core/persistentvolumes"]),
        # A user chooses these parts: the text of a route's fix, and the kind and name of a pod's owner.
        ("route", "Service shop/a", command.format("other"), ["#/k/core/services/shop/a/yaml"]),
        ("pod", "Pod shop/../../x", command.format("../../x"), []),
        ("pod", "Unknown shop/a", "see https://example.test/ or [this](javascript:alert(1))", []),
    ]
    application = server.documents["applications"]["applications"][0]
    for layer, subject, fix, links in cases:
        application["cause"] = {"layer": layer, "object": subject, "message": command.format("message"), "suggestedFix": fix}
        browser.has(".cause .step", fix.replace("`", ""))
        found = browser.run("[...document.querySelectorAll('.cause a')].map((link) => link.getAttribute('href'))")
        assert found == links, (fix, found)


def shows_a_tenant_the_failing_node(browser, server):
    forbidden = dict.fromkeys(["network", "nodes", "persistentvolumes", "problems", "timeline"], 403)
    load(browser, server, {**documents(6, SITES), **forbidden})
    browser.has(".card.bad[data-key=node-4] .pod.bad")
    browser.has(".headline", "down 0/1")


def main(directory):
    server = serve(directory)
    browser = Browser()
    try:
        browser.call("Page.addScriptToEvaluateOnNewDocument", source=IDLE_WATCHES)
        for size, sites in [(6, SITES), (50, ["default"]), (50, SITES)]:
            stays_readable(browser, server, size, sites)

        explains_paths(browser)
        works_by_keyboard(browser, server)
        admits_stale_data(browser, server)
        resumes_after_an_outage(browser)
        lists_whole_names_on_a_phone(browser)
        shows_a_cause_as_text(browser)
        links_only_to_named_objects(browser, server)
        shows_a_tenant_the_failing_node(browser, server)
        assert not browser.problems, browser.problems
    finally:
        browser.close()
    print("all done")


if __name__ == "__main__":
    main(*sys.argv[1:])
