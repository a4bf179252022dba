"""Watches the network map of three real nodes, which node-1 serves. All scenarios except `link` need failover.yaml.

Arguments: the name of a scenario, the dashboard's URL with a token, and the scenario's own arguments.
"""

import subprocess
import sys
import time

from browser import Browser

# How soon a dead node must be shown, in seconds. An idle machine needs about three.
DETECTION_LIMIT = 15

DATABASE = '[data-key="pod/default/db-0"]'


def node_of(browser, selector):
    browser.has(f".card {selector}")
    return browser.run(f"document.querySelector('.card {selector}').closest('.card').dataset.key")


def tenant(browser):
    browser.has(f".card {DATABASE}")
    browser.shows("You do not have permission to list nodes and volumes")
    browser.shows("The timeline needs permission")
    browser.counts(".item.volume, .item.address, .ring .link, .traits span, .notice", 0)
    browser.screenshot("tenant")


def node_viewer(browser):
    browser.shows("3 members at 1 site")
    browser.shows("You do not have permission to list pods, volumes and services")
    browser.counts(".item", 0)

    network = browser.run("import('./api.js').then(({ json }) => json('/mesh/v1/network'))")
    assert "addresses" not in network, network


def link(browser, kind, label):
    browser.has(f".ring .label.{kind}", label)
    browser.has(".paths tr", f"node-2node-3pods{label}")
    browser.screenshot(f"link-{kind}")


def shows_the_outage_on_other_pages(address, victim):
    # A second browser, so that the first keeps watching the map.
    browser = Browser()
    try:
        browser.open(address)
        browser.has(".applications li", "down 0/1")
        browser.has(".applications .cause", victim)
        browser.screenshot("overview")

        for page in ("All workloads", "StatefulSets"):
            browser.click(page, "nav")
            browser.has("nav [aria-current]", page)
            browser.has(".row .state.bad", "down 0/1")
            browser.screenshot(page.split()[-1].lower())

        browser.click("db", ".grid")
        browser.has(".cause", victim)
        browser.shows("Running, not ready")
        browser.screenshot("workload")
        assert not browser.problems, browser.problems
    finally:
        browser.close()


def power_cut(browser, address, *kill):
    """`kill` is a command that takes the name of a node."""
    browser.has(".ring[aria-label='3 nodes, 3 links direct']")
    browser.shows("No application is down")
    for purpose in ("API", "Ingress public", "db"):
        browser.has(".item.address", purpose)

    victim = node_of(browser, f"{DATABASE}.ok")
    successor = node_of(browser, ".replica")
    browser.has(f".card[data-key={victim}] .volume", "data-db-0")
    browser.screenshot("healthy")

    started = time.monotonic()
    with subprocess.Popen([*kill, victim]):
        browser.has(f".card.bad[data-key={victim}]", "unreachable")
        elapsed = time.monotonic() - started
    print(f"{victim} was shown as unreachable after {elapsed:.1f} s")
    assert elapsed < DETECTION_LIMIT

    browser.has(".ring[aria-label='3 nodes, 1 link direct, 2 links broken'] .vertex.bad", victim)
    browser.has(".timeline [data-kind=lost]", victim)
    browser.has(f"{DATABASE}.bad")
    shows_the_outage_on_other_pages(address, victim)

    browser.has(".pod.ok.arrived", "web-")
    for item in (".volume", f"{DATABASE}.ok", ".address"):
        browser.has(f".card[data-key={successor}] {item}", f"from {victim}")
    browser.has(".timeline [data-kind=moved]", "data-db-0")
    browser.shows("No application is down")

    for name, screen in {"phone": (390, 1300), "dark": (1280, 800, "dark"), "light": (1280, 800)}.items():
        browser.emulate(*screen)
        browser.screenshot(f"failover-{name}")
        assert browser.run("main.scrollWidth <= main.clientWidth"), name

    subprocess.run([*kill, "node-2" if victim == "node-3" else "node-3"], check=True)
    browser.shows("node-2 and node-3 unreachable")
    browser.shows("Without a leader")
    browser.counts(".leader", 0)
    browser.has(".headline", "down 0/1")
    browser.screenshot("no-quorum")


SCENARIOS = {"tenant": tenant, "node-viewer": node_viewer, "link": link, "power-cut": power_cut}


def main(scenario, address, *arguments):
    browser = Browser()
    try:
        browser.emulate(1280, 800)
        browser.open(address)
        browser.shows("Network map")
        browser.click("Network map", "nav")
        SCENARIOS[scenario](browser, *arguments)
        assert not browser.problems, browser.problems
    finally:
        browser.close()
    print("all done")


if __name__ == "__main__":
    main(*sys.argv[1:])
