"""Controls a headless browser with the DevTools protocol over a pipe, using only the standard library."""

import json
import os
import select
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Self

# Disable the browser's background traffic, so that every network request comes from the page.
FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--remote-debugging-pipe",
]
TIMEOUT_SECONDS = 60


def url_of(page: str | Path) -> str:
    return str(page) if str(page).startswith("http://") else Path(page).resolve().as_uri()


class Browser:
    def __init__(self, program: str, *flags: str) -> None:
        # The browser's child processes may still write there after it has exited.
        self.profile = tempfile.TemporaryDirectory(prefix="graven-pages-", ignore_cleanup_errors=True)
        requests_read, self.requests = os.pipe()
        self.responses, responses_write = os.pipe()

        def set_up_pipes() -> None:
            # The protocol uses descriptors 3 and 4. Move both ends away first so that neither overwrites the other.
            one, two = os.dup(requests_read), os.dup(responses_write)
            high_one, high_two = os.dup2(one, 100), os.dup2(two, 101)
            os.dup2(high_one, 3)
            os.dup2(high_two, 4)

        self.process = subprocess.Popen(
            [program, *FLAGS, *flags, f"--user-data-dir={self.profile.name}", "about:blank"],
            preexec_fn=set_up_pipes,
            close_fds=False,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(requests_read)
        os.close(responses_write)
        self.buffer = b""
        self.number = 0
        self.session: str | None = None
        self.events: list[Any] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.call("Browser.close", session=False)
            self.process.wait(timeout=TIMEOUT_SECONDS)
        except (OSError, RuntimeError, subprocess.TimeoutExpired):
            self.process.kill()
            self.process.wait()
        os.close(self.requests)
        os.close(self.responses)
        self.profile.cleanup()

    def call(self, method: str, session: bool = True, **params: object) -> Any:
        """Sends a request and waits for its response. Events received meanwhile are added to `events`."""
        self.number += 1
        request = {"id": self.number, "method": method, "params": params}
        if session and self.session:
            request["sessionId"] = self.session
        os.write(self.requests, json.dumps(request).encode() + b"\0")
        while True:
            message = self.receive()
            if message.get("id") == self.number:
                if "error" in message:
                    raise RuntimeError(f"{method}: {message['error']}")
                return message["result"]
            self.events.append(message)

    def receive(self) -> Any:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while b"\0" not in self.buffer:
            if not select.select([self.responses], [], [], max(0, deadline - time.monotonic()))[0]:
                raise RuntimeError(f"the browser sent nothing for {TIMEOUT_SECONDS} s")
            part = os.read(self.responses, 1 << 20)
            if not part:
                raise RuntimeError("the browser has exited")
            self.buffer += part
        message, self.buffer = self.buffer.split(b"\0", 1)
        return json.loads(message)

    def wait_for(self, method: str) -> Any:
        while True:
            for number, event in enumerate(self.events):
                if event.get("method") == method:
                    return self.events.pop(number)
            self.events.append(self.receive())

    def open(self, page: str | Path, width: int, scheme: str) -> tuple[str, list[str]]:
        """Opens a file or URL in a new tab. Returns the tab's id, and the page's network requests and errors."""
        target = self.call("Target.createTarget", session=False, url="about:blank")["targetId"]
        attached = self.call("Target.attachToTarget", session=False, targetId=target, flatten=True)
        self.session = attached["sessionId"]
        for domain in ["Page", "Runtime", "Log", "Network"]:
            self.call(f"{domain}.enable")
        self.emulate(width, scheme)
        self.events.clear()
        self.call("Page.navigate", url=url_of(page))
        self.wait_for("Page.loadEventFired")
        # After two frames, layout is complete and all of its requests have been sent.
        self.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => done(1))))")
        return target, self.page_errors(page)

    def emulate(self, width: int, scheme: str, height: int = 844) -> None:
        size: dict[str, Any] = {"width": width, "height": height, "deviceScaleFactor": 1}
        self.call("Emulation.setDeviceMetricsOverride", **size, mobile=width < 600)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def page_errors(self, page: str | Path) -> list[str]:
        """The errors so far, and the requests for anything but the page and what is below its URL."""
        own = url_of(page).partition("#")[0]
        found = []
        for event in self.events:
            # A tab that was just closed may still send events, such as the request for its icon.
            if self.session and event.get("sessionId") != self.session:
                continue
            params = event.get("params", {})
            match event.get("method"):
                case "Network.requestWillBeSent":
                    url = params["request"]["url"]
                    if not url.startswith((own, "data:")):
                        found.append(f"requests from the network: {url}")
                case "Runtime.exceptionThrown":
                    found.append(f"throws {params['exceptionDetails']['text']}")
                case "Runtime.consoleAPICalled" if params["type"] in ("error", "warning"):
                    found.append(f"console: {params['args']}")
                case "Log.entryAdded" if params["entry"]["level"] in ("error", "warning"):
                    found.append(f"log: {params['entry']['text']}")
        return found

    def evaluate(self, expression: str) -> Any:
        response = self.call("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in response:
            raise RuntimeError(response["exceptionDetails"])
        return response["result"].get("value")

    def close(self, target: str) -> None:
        self.session = None
        self.call("Target.closeTarget", session=False, targetId=target)
