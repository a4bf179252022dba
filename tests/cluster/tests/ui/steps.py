"""Tests the dashboard in a browser. Arguments: its URL with a token, and the name of a pod in `default`.

The pod writes HTML to its log every second and has HTML in an annotation.
"""

import json
import ssl
import sys
import urllib.error
import urllib.request

from browser import Browser

# Maximum download size of the dashboard, in bytes.
SIZE = 200 << 10

# The markup that the pod tries to inject into the page.
HOSTILE = "<img src=x onerror=\"document.title='owned'\">"


def headers(server):
    """Checks the security headers, without signing in."""
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with urllib.request.urlopen(f"{server}/ui/", context=context) as response:
        policy = response.headers["content-security-policy"]
        for part in ("default-src 'none'", "script-src 'self';", "frame-ancestors 'none'", "require-trusted-types-for"):
            assert part in policy, policy
        assert "unsafe" not in policy, policy
    # A request for `/` is not redirected to the dashboard.
    try:
        urllib.request.urlopen(f"{server}/", context=context)
    except urllib.error.HTTPError as error:
        assert error.code == 403, error


def signs_in(browser, address):
    # Cached files would not count toward the size below.
    browser.call("Network.enable")
    browser.call("Network.setCacheDisabled", cacheDisabled=True)

    # The dashboard must recover from a script that fails to load, without losing the token.
    browser.call("Network.setBlockedURLs", urls=["*/main.js"])
    browser.open(address)
    browser.call("Network.setBlockedURLs", urls=[])
    browser.shows("1 node, all ready")
    browser.shows("Leader node-1, 1 voter")
    browser.shows("problem")
    assert "token" not in browser.run("location.href"), "the token leaves the address bar"
    loaded = "performance.getEntriesByType('resource').filter((one) => one.name.includes('/ui/'))"
    size = browser.run(f"{loaded}.reduce((sum, one) => sum + one.encodedBodySize, 0)")
    assert 10000 < size < SIZE, size
    foreign = "performance.getEntriesByType('resource').filter((one) => !one.name.startsWith(location.origin))"
    assert browser.run(f"{foreign}.length") == 0


def shows_the_network_map(browser):
    browser.click("Network map", "nav")
    browser.shows("1 member at 1 site")
    browser.click("node-1", ".map")
    browser.shows("node-1: voter and leader at site default")


def shows_the_history_of_the_node(browser):
    browser.click("node-1", ".about")
    # The node records its first sample when it starts. CPU and network are rates, which need a second one.
    browser.until("document.querySelector('[aria-label=Memory] .line')")
    axis = "document.querySelector('.chart .axis').innerText"
    hour = browser.run(axis)
    browser.click("7d", ".history")
    browser.until(f"{axis}.length > {len(hour) + 10}")


def hides_a_secret_until_asked(browser):
    # Includes collapsed elements, tooltips and text areas, and the value in base64.
    content = "document.body.outerHTML + [...document.querySelectorAll('textarea')].map((area) => area.value)"
    has_value = f"/swordfish|c3dvcmRmaXNo/.test({content})"

    def reveals(label, within="body"):
        browser.shows(label)
        assert not browser.run(has_value), f"the value is in the page before a click on {label}"
        browser.click(label, within)
        browser.until(has_value)

    browser.click("Secrets", "nav")
    browser.shows("login")
    browser.click("New Secret")
    manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login"}, "stringData": {"user": "ann"}}
    browser.run(f"document.querySelector('textarea.code').value = {json.dumps(json.dumps(manifest))}")
    browser.click("Review")
    reveals("Show the changes")
    browser.click("Cancel")
    browser.until(f"!{has_value}")

    browser.click("login", ".grid")
    browser.shows("last-applied-configuration")
    reveals("Show", ".annotation")
    browser.click("Hide")
    reveals("Show", ".data")

    browser.click("YAML", ".tabs")
    reveals("Show YAML")


def finds_the_pod(browser, pod):
    browser.click("Pods", "nav")
    browser.until(f"document.querySelector('.grid').innerText.includes({json.dumps(pod)})")
    browser.click(pod, ".grid")
    browser.shows("Running")
    browser.has(".placement a", "node-1")
    browser.until(r"/Address\s+\d+\.\d+\./.test(document.querySelector('.placement').innerText)")
    # The annotation is shown as text.
    browser.shows(HOSTILE)


def reads_its_log(browser):
    browser.click("Logs", ".tabs")
    browser.until(f"document.querySelector('.log')?.textContent.includes({json.dumps(HOSTILE)})")
    # The escape sequence is rendered as a color.
    browser.until("document.querySelector('.log .f-2')?.textContent === 'INFO'")


def runs_a_command(browser):
    browser.click("Terminal", ".tabs")
    browser.until("document.querySelector('.terminal .text')?.textContent.includes(' #')")
    browser.write("echo answer $((6 * 7))\n")
    browser.until("document.querySelector('.terminal .text').textContent.includes('answer 42')")


def edits_with_a_dry_run(browser, pod):
    stored = f"""fetch('/api/v1/namespaces/default/pods/{pod}', {{ headers: {{
        Authorization: `Bearer ${{sessionStorage.getItem('mesh.token')}}` }} }}).then((response) => response.json())
        .then((pod) => pod.metadata.labels.mood)"""
    change = """(() => {
        const area = document.querySelector('textarea.code');
        area.value = area.value.replace('mood: calm', 'mood: merry');
        area.dispatchEvent(new Event('input'));
    })()"""
    browser.click("YAML", ".tabs")
    browser.until("document.querySelector('textarea.code')?.value.includes('mood: calm')")
    browser.run(change)
    browser.click("Review changes")
    browser.until("document.querySelector('.diff .added')?.textContent.includes('mood: merry')")
    assert browser.run(stored) == "calm", "a dry run changes nothing"
    browser.click("Apply")
    browser.shows(f"Pod {pod} changed.")
    assert browser.run(stored) == "merry"


def main(address, pod):
    headers(address.split("/ui/")[0])
    browser = Browser()
    try:
        signs_in(browser, address)
        shows_the_network_map(browser)
        shows_the_history_of_the_node(browser)
        hides_a_secret_until_asked(browser)
        finds_the_pod(browser, pod)
        reads_its_log(browser)
        runs_a_command(browser)
        edits_with_a_dry_run(browser, pod)
        assert browser.run("document.title") == f"{pod} – Mesh", "user content stays text"
        assert not browser.problems, browser.problems
    finally:
        browser.close()
    print("all done")


main(*sys.argv[1:])
