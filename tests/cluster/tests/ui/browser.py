"""Drives headless Chromium over a pair of pipes, so that no WebDriver or port is needed.

Spec: https://chromedevtools.github.io/devtools-protocol/
"""

import base64
import fcntl
import json
import os
import select
import shutil
import subprocess
import tempfile
import time

ARGUMENTS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    # The cluster has its own CA.
    "--ignore-certificate-errors",
    "--remote-debugging-pipe",
    "--window-size=1280,800",
]

# Timeout for page conditions and browser responses, in seconds. Several times what a busy machine needs.
LIMIT = 60

KEYS = {"Enter": 13, "Escape": 27, "Tab": 9, "ArrowRight": 39}


class PageReplacedError(Exception):
    """The page navigated or reloaded while it ran a script."""


class Browser:
    """One page. Its exceptions and security violations are collected in `problems`."""

    def __init__(self):
        self.profile = tempfile.mkdtemp(prefix="mesh-ui-")
        theirs, self.out = os.pipe()
        self.into, ours = os.pipe()
        root = ["--no-sandbox"] if os.getuid() == 0 else []

        def arrange():
            """Chromium reads descriptor 3 and writes 4. Duplicate the pipes first, because they may already use those numbers."""
            copies = [fcntl.fcntl(one, fcntl.F_DUPFD_CLOEXEC, 10) for one in (theirs, ours)]
            os.dup2(copies[0], 3)
            os.dup2(copies[1], 4)

        line = ["chromium", *ARGUMENTS, *root, f"--user-data-dir={self.profile}", "about:blank"]
        quiet = subprocess.DEVNULL
        self.process = subprocess.Popen(line, preexec_fn=arrange, close_fds=False, stdout=quiet, stderr=quiet)
        os.close(theirs)
        os.close(ours)
        self.rest = b""
        self.number = 0
        self.problems = []
        self.loaded = False
        self.session = None
        page = next(one for one in self.call("Target.getTargets")["targetInfos"] if one["type"] == "page")
        self.session = self.call("Target.attachToTarget", targetId=page["targetId"], flatten=True)["sessionId"]
        for part in ("Page", "Runtime", "Log"):
            self.call(f"{part}.enable")

    def call(self, method, **parameters):
        """Sends a command and returns its result. Records the events that arrive in between."""
        self.number += 1
        message = {"id": self.number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.out, json.dumps(message).encode() + b"\0")
        while True:
            response = self.read()
            if response.get("id") == self.number:
                if response.get("error", {}).get("message") == "Inspected target navigated or closed":
                    raise PageReplacedError(method)
                assert "error" not in response, f"{method}: {response['error']}"
                return response["result"]
            self.note(response)

    def read(self):
        while b"\0" not in self.rest:
            ready, _, _ = select.select([self.into], [], [], LIMIT)
            assert ready, "the browser does not respond"
            more = os.read(self.into, 1 << 20)
            assert more, "the browser exited"
            self.rest += more
        message, self.rest = self.rest.split(b"\0", 1)
        return json.loads(message)

    def note(self, event):
        about = event.get("params", {})
        self.loaded = self.loaded or event.get("method") == "Page.loadEventFired"
        if event.get("method") == "Runtime.exceptionThrown":
            thrown = about["exceptionDetails"]
            self.problems.append(thrown.get("exception", {}).get("description") or thrown["text"])
        # API errors are expected, but a Content-Security-Policy violation is a bug.
        if event.get("method") == "Log.entryAdded" and about["entry"]["source"] == "security":
            self.problems.append(about["entry"]["text"])

    def open(self, address):
        """Navigates to a URL and waits for the load event."""
        self.loaded = False
        self.call("Page.navigate", url=address)
        while not self.loaded:
            self.note(self.read())

    def run(self, script):
        """Evaluates an expression and returns its value."""
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in result, f"{script}: {result['exceptionDetails']}"
        return result["result"].get("value")

    def until(self, script):
        """Waits until an expression is true."""
        end = time.monotonic() + LIMIT
        while not self.poll(script):
            assert time.monotonic() < end, f"not in {LIMIT} s: {script}\nthe page says:\n{self.run('document.body.innerText')}"

    def poll(self, script: str) -> bool:
        """Returns whether an expression is true, and pauses if it is not."""
        try:
            if self.run(f"Boolean(document.body && ({script}))"):
                return True

            # Wait in the browser, so that its events keep being read.
            self.run("new Promise((then) => setTimeout(then, 20))")
        except PageReplacedError:
            # The dashboard reloads if a change of the node's interfaces makes the browser drop a script's download.
            pass

        return False

    def shows(self, text):
        """Waits until the page contains this text."""
        self.until(f"document.body.innerText.includes({json.dumps(text)})")

    def click(self, text, within="body"):
        """Clicks the link or button whose text starts with this."""
        found = f"[...document.querySelector({json.dumps(within)}).querySelectorAll('a, button')]"
        usable = f"{found}.find((one) => one.innerText.startsWith({json.dumps(text)}) && !one.disabled)"
        self.until(usable)
        self.run(f"{usable}.click()")

    def write(self, text):
        """Types into the focused element. A newline presses Enter."""
        for number, line in enumerate(text.split("\n")):
            if number:
                self.key("Enter")
            if line:
                self.call("Input.insertText", text=line)

    def key(self, name):
        about = {"key": name, "windowsVirtualKeyCode": KEYS[name], "text": "\r" if name == "Enter" else ""}
        self.call("Input.dispatchKeyEvent", type="keyDown", **about)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=name)

    def has(self, selector: str, text: str = "") -> None:
        """Waits until an element matches the selector and contains the text."""
        found = f"[...document.querySelectorAll({json.dumps(selector)})]"
        self.until(f"{found}.some((element) => element.textContent.includes({json.dumps(text)}))")

    def counts(self, selector: str, number: int) -> None:
        """Waits until exactly this many elements match the selector."""
        self.until(f"document.querySelectorAll({json.dumps(selector)}).length === {number}")

    def emulate(self, width: int, height: int, scheme: str = "light") -> None:
        """Sets the size of the screen and its color scheme, and waits until the network map's ring has adapted."""
        features = {"prefers-color-scheme": scheme, "prefers-reduced-motion": "reduce"}
        self.call("Emulation.setEmulatedMedia", features=[{"name": name, "value": features[name]} for name in features])
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.until("[...document.querySelectorAll('.ring')].every((svg) => svg.viewBox.baseVal.width === svg.clientWidth)")

    def screenshot(self, name: str) -> None:
        """Saves a screenshot if UI_SCREENSHOTS names a directory."""
        if directory := os.environ.get("UI_SCREENSHOTS"):
            with open(os.path.join(directory, f"{name}.png"), "wb") as file:
                file.write(base64.b64decode(self.call("Page.captureScreenshot")["data"]))

    def fits_every_screen(self, name: str) -> None:
        """Checks that nothing scrolls sideways on a phone or a laptop, and saves screenshots in both color schemes."""
        screens = {"phone-dark": (390, 800, "dark"), "phone": (390, 800), "dark": (1280, 800, "dark"), "light": (1280, 800)}
        for label, screen in screens.items():
            self.emulate(*screen)
            self.screenshot(f"{name}-{label}")
            self.until("[...document.querySelectorAll('main, .outage')].every((one) => one.scrollWidth <= one.clientWidth)")

    def close(self):
        self.process.terminate()
        self.process.wait()
        shutil.rmtree(self.profile, ignore_errors=True)
