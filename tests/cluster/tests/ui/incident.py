"""Follows the failures in incident.yaml to their logs, and then kills node-1, which serves the page.

Arguments: the dashboard's URL with an administrator's token, the token of a viewer of `shop`, the binary, and the name
of the cluster.
"""

import json
import subprocess
import sys
import time

from browser import Browser

# How soon the page must admit that its server is dead, in seconds. It usually takes about ten.
DETECTION_LIMIT = 20

TALKER_LOG = "#/k/apps/daemonsets/shop/talker/logs"

SOURCES = "new Set([...document.querySelectorAll('.log .source')].map((link) => link.textContent))"


def visit(browser, page):
    browser.run(f"location.hash = {json.dumps(page)}")


def is_at(browser, page):
    browser.until(f"location.hash === {json.dumps(page)}")


def paste_token(browser, token):
    browser.until("document.activeElement.id === 'token'")
    browser.write(f"{token}\n")


def follows_next_steps(browser):
    browser.has(".problems .step a", "Edit Ingress front")
    browser.has(".applications .step a", "Open ConfigMaps in shop")
    browser.has(".applications .step a", "Read the log of the last crash")
    browser.fits_every_screen("next-steps")

    browser.click("Read the log of the last crash")
    browser.has(".log", "panic: no database")
    browser.has(".tools label:has(:checked)", "Previous")

    visit(browser, "#/")
    browser.click("Edit Ingress front")
    browser.until("document.querySelector('textarea.code')?.value.includes('name: missing')")

    visit(browser, "#/")
    browser.click("Open ConfigMaps in shop")
    browser.shows("New ConfigMap")
    is_at(browser, "#/k/core/configmaps")
    assert browser.run("document.querySelector('input.namespace').value") == "shop"


def merges_the_logs_of_a_workload(browser):
    visit(browser, TALKER_LOG.removesuffix("/logs"))
    browser.click("Logs", ".tabs")
    browser.until(f"{SOURCES}.size === 3")
    for node in ("node-1", "node-2", "node-3"):
        browser.has(".log", f"GET /cart 200 from {node}")

    browser.has(".log", "<img src=x>")
    browser.counts("main img", 0)
    assert "panic" not in browser.run("document.querySelector('.log').textContent")


def keeps_the_log_of_a_deleted_pod(browser):
    link = "document.querySelector('.log .source[title$=node-2]')"
    pod = browser.run(f"{link}.title").split("/")[0]
    browser.run(f"{link}.click()")
    browser.has(".title .state", "Running")

    browser.click("Delete…")
    browser.click("Delete", "dialog")
    browser.has(".title .state", "deleted")
    browser.has(".log:has(.source)", f"started {pod}")

    # The page works without ever having seen the pod.
    visit(browser, f"#/k/core/pods/shop/{pod}")
    browser.click("Read its retained log")
    browser.has(".log", f"started {pod}")
    browser.fits_every_screen("deleted-pod")

    visit(browser, TALKER_LOG)
    browser.until(f"{SOURCES}.size === 4")
    browser.has(".log", f"started {pod}")
    browser.fits_every_screen("workload-log")


def shows_the_deleted_runs_of_a_cron_job(browser):
    visit(browser, "#/k/batch/jobs/shop/report-2/logs")
    browser.has(".log", "unrelated")

    visit(browser, "#/k/batch/cronjobs/shop/report/logs")
    browser.has(".log", "report sent")
    assert "unrelated" not in browser.run("document.querySelector('.log').textContent")

    browser.run("document.querySelector('.log .source').click()")
    browser.has(".title .state", "deleted")
    browser.has(".log", "report sent")


def admits_the_outage(browser):
    browser.shows("node-1 does not respond")
    text = browser.run("document.body.innerText").lower()
    assert "ready" not in text and "leader" not in text and "running" not in text, text

    links = browser.run("[...document.querySelectorAll('.servers a')].map((link) => [link.firstChild.textContent, link.href])")
    assert [name for name, _ in links] == ["node-2", "node-3"], links
    assert not any("token" in address for _, address in links), links


def continues_on_a_survivor(admin, tenant, kill):
    visit(admin, "#/network")
    admin.counts(".card.ok, .card.wait", 3)
    tenant.has(".log", "GET /cart 200 from node-1")

    started = time.monotonic()
    with subprocess.Popen(kill):
        admits_the_outage(admin)
        elapsed = time.monotonic() - started
    print(f"the outage was shown after {elapsed:.1f} s")
    assert elapsed < DETECTION_LIMIT
    admin.fits_every_screen("outage")

    admin.click("Show the outdated page")
    admin.has(".card", "state unknown")
    admin.counts(".card.ok", 0)
    admin.fits_every_screen("outdated")
    admin.click("Hide the outdated page")

    admin.click("node-2", ".servers")
    admin.has(".card.bad[data-key=node-1]", "unreachable")
    is_at(admin, "#/network")
    assert admin.run("location.search + document.querySelector('input.namespace').value") == "shop"

    visit(admin, "#/")
    admin.shows("2 of 3 nodes ready")
    admin.has(".nodes .state.bad", "unreachable")
    admin.has(".problems a", "node-1")
    admin.fits_every_screen("survivor")

    visit(admin, TALKER_LOG)
    admin.has(".log-warnings", 'data from node "node-1" is missing')
    admin.has(".log", "GET /cart 200 from node-3")
    admin.fits_every_screen("incomplete-log")


def asks_again_for_a_pasted_token(tenant, token):
    admits_the_outage(tenant)
    tenant.click("node-3", ".servers")
    paste_token(tenant, token)
    tenant.has(".log", "GET /cart 200 from node-2")
    is_at(tenant, TALKER_LOG)


def main(address, tenant_token, mesh, cluster):
    admin = Browser()
    tenant = Browser()
    try:
        admin.open(address)
        follows_next_steps(admin)
        merges_the_logs_of_a_workload(admin)
        keeps_the_log_of_a_deleted_pod(admin)
        shows_the_deleted_runs_of_a_cron_job(admin)

        tenant.open(address.split("#")[0] + TALKER_LOG)
        paste_token(tenant, tenant_token)
        continues_on_a_survivor(admin, tenant, [mesh, "dev", "kill", "node-1", "--name", cluster])
        asks_again_for_a_pasted_token(tenant, tenant_token)
        assert not admin.problems + tenant.problems, admin.problems + tenant.problems
    finally:
        admin.close()
        tenant.close()
    print("all done")


if __name__ == "__main__":
    main(*sys.argv[1:])
