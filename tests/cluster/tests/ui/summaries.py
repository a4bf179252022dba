"""Tests the pages of the objects in shop.yaml.

Arguments: the dashboard's URL with an administrator's token, a token with the role `view`, and the certificate in the
Secret `shop`.
"""

import http.client
import json
import sys
import urllib.parse

from browser import Browser

INGRESS = "networking.k8s.io/ingresses/default/shop"
CLAIM = "core/persistentvolumeclaims/default/data"


def visit(browser, page, *texts):
    browser.run(f"location.hash = '#/k/{page}'")
    for text in texts:
        browser.shows(text)


def has_row(browser, pattern):
    rows = "[...document.querySelectorAll('.details tr')].map((row) => row.innerText.replace(/\\s+/g, ' ').trim())"
    browser.until(f"{rows}.some((row) => new RegExp({json.dumps(pattern)}).test(row))")


def send_requests(node):
    for host, path, status in [("plain.test", "/", 200)] * 6 + [
        ("plain.test", "/api/a", 503),
        *[("a.wild.test", "/api/", 503)] * 2,
        *[("unknown.test", "/api/", 503)] * 3,
    ]:
        connection = http.client.HTTPConnection(node)
        connection.request("GET", path, headers={"Host": host})
        assert connection.getresponse().status == status, (host, path)
        connection.close()


def shows_an_ingress(browser):
    visit(browser, INGRESS, "Expires on 4096-01-01", "self-signed, for *.shop.test", "Does not cover this host")
    browser.shows("The Secret does not exist")

    links = browser.run("[...document.querySelectorAll('.host h2 a')].map((link) => link.href)")
    assert links == ["https://www.shop.test/", "http://plain.test/", "https://other.test/", "https://new.test/"], links

    browser.shows("12 requests in the last 5 minutes")
    browser.shows("50%")
    has_row(browser, "^/ Prefix web:80 6 0%$")
    for requests in (1, 2, 3):
        has_row(browser, f"^/api/ Prefix api:http {requests} 100%$")


def reads_certificates(browser, pem):
    def run(body):
        return browser.run(f"""(async (pem) => {{
            const {{ parseCertificate }} = await import('/ui/certificate.js');
            const {{ validityOf }} = await import('/ui/ingress.js');
            {body}
        }})({json.dumps(pem)})""")

    for host, year, expected in [
        ("a.shop.test", 1974, "Not valid before 1975-01-01"),
        ("a.shop.test", 4095, "Renew before 4096-01-01"),
        ("a.shop.test", 4097, "Expired on 4096-01-01"),
        ("a.b.shop.test", 2030, "Does not cover this host"),
        ("shop.test", 2030, "Does not cover this host"),
    ]:
        certificate = r"parseCertificate('\ufeff' + pem.replaceAll('\n', '\r\n').repeat(2))"
        assert run(f"return validityOf({certificate}, '{host}', Date.UTC({year})).textContent") == expected

    # Every truncation is rejected, and every value of every byte is rejected or can be rendered.
    run("""
        const der = atob(pem.split('-----')[2]);
        const parse = (bytes) => parseCertificate(`-----BEGIN CERTIFICATE-----${btoa(bytes)}-----END`);
        for (let at = 0; at < der.length; at += 1) {
            if (parse(der.slice(0, at))) throw new Error(`accepted ${at} bytes`);
            for (let byte = 0; byte < 256; byte += 1) {
                const certificate = parse(der.slice(0, at) + String.fromCharCode(byte) + der.slice(at + 1));
                if (certificate) validityOf(certificate, 'a.shop.test', Date.now());
            }
        }""")


def shows_a_claim(browser):
    visit(browser, "core/persistentvolumeclaims/default/unused", "1Gi requested", "None.")
    visit(browser, CLAIM, "web on node-", " of 20.0 Mi")
    has_row(browser, r"^[0-9a-f]{8} \w+ ago 5.0 Mi node node-")


def shows_a_policy(browser):
    visit(
        browser,
        "networking.k8s.io/networkpolicies/default/web",
        "Pods with app=web in namespace default",
        "Pods with app=probe in namespaces with team=ops\nAll pods in namespace default",
        "192.0.2.0/24 except 192.0.2.8/29",
        "TCP 9000–9100, All UDP ports",
        "Denied, unless another policy allows it.",
    )
    has_row(browser, "^Anywhere TCP 80$")
    has_row(browser, "^web Running")


def follows_a_change(browser):
    browser.run("""import('/ui/api.js').then(({ json }) =>
        json('/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/web', {
            method: 'PATCH',
            type: 'application/merge-patch+json',
            body: { spec: { policyTypes: ['Ingress'], podSelector: { matchLabels: null } } },
        }))""")
    browser.shows("Not restricted by this policy.")
    has_row(browser, "^good-.* Completed")


def shows_a_cron_job(browser):
    visit(browser, "batch/cronjobs/default/report", "Suspended", "0 3 * * * in Europe/Berlin")
    has_row(browser, r"^good manual Complete \w+ ago \d+s$")
    has_row(browser, "^bad manual Failed .*backoff limit")


def shows_whole_messages(browser):
    for width in (390, 1280):
        browser.call("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False)

        for page, selector in [("#/", ".events .message"), ("#/k/core/events", ".row .cell")]:
            browser.run(f"location.hash = '{page}'")
            browser.until(f"""[...document.querySelectorAll('{selector}')].some((cell) =>
                /^<b>A long.*the fix.$/.test(cell.textContent) && cell.clientWidth > 0
                && cell.scrollWidth <= cell.clientWidth && cell.getBoundingClientRect().right <= innerWidth
                && cell.parentElement.scrollHeight <= cell.parentElement.clientHeight)""")


def shows_history_that_arrives_first(browser: Browser) -> None:
    shows_a_cron_job(browser)
    browser.run("""{
        const original = window.fetch;
        const event = { metadata: { uid: 'old', name: 'old' }, involvedObject: {}, message: 'From the history' };

        window.fetch = async (path, options) => {
            if (path.startsWith('/mesh/v1/events')) return new Response(JSON.stringify(event) + '\\n');

            // The page needs two frames to draw what it has.
            for (let frame = 0; frame < 10; frame += 1) await new Promise(requestAnimationFrame);
            return original(path, options);
        };
    }""")

    visit(browser, "core/events", "From the history")


def explains_missing_permissions(browser, address):
    browser.open("about:blank")
    browser.open(address)
    browser.shows("Workloads")

    visit(browser, INGRESS, "https://www.shop.test", "You do not have permission to list Secrets.")
    visit(browser, CLAIM, "You do not have permission to list volumes.mesh.dev.", "on its filesystem")


def main(address, viewer_token, pem):
    send_requests(urllib.parse.urlsplit(address).hostname)

    browser = Browser()
    try:
        browser.open(address)
        browser.shows("2 nodes")
        shows_a_cron_job(browser)
        shows_a_policy(browser)
        follows_a_change(browser)
        shows_whole_messages(browser)
        reads_certificates(browser, pem)
        shows_an_ingress(browser)
        shows_a_claim(browser)
        shows_history_that_arrives_first(browser)
        explains_missing_permissions(browser, f"{address.split('#')[0]}#token={viewer_token}")
        assert not browser.problems, browser.problems
    finally:
        browser.close()
    print("all done")


if __name__ == "__main__":
    main(*sys.argv[1:])
