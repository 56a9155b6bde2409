"""`gravenctl console`, and a tab of the browser that shows it or the console of a member."""

import base64
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from graven_harness.arguments import GRAVENCTL
from graven_harness.browser import TIMEOUT_SECONDS
from graven_harness.member import TIMEOUTS, b64
from graven_harness.processes import ProcessGroup

# Resolves to the first truthy value of a condition, or to null after the timeout.
WAIT_SCRIPT = """
new Promise(done => {
  const $ = selector => document.querySelector(selector);
  const texts = selector => [...document.querySelectorAll(selector)].map(element => element.textContent);
  const text = selector => texts(selector).join(' ');
  const check = () => {
    const value = (CONDITION);
    if (!value) return;
    observer.disconnect();
    done(value instanceof Node || value);
  };
  const observer = new MutationObserver(check);
  observer.observe(document, {subtree: true, childList: true, characterData: true, attributes: true});
  setTimeout(() => done(null), TIMEOUT);
  check();
})
"""
KEY_CODES = {"Enter": 13, "Tab": 9, "Escape": 27}
SHIFT = 8


@dataclass
class LocalConsole:
    endpoint: str
    path: str


@contextmanager
def local_console(*flags: str) -> Iterator[LocalConsole]:
    """Runs `gravenctl console`."""
    with ProcessGroup() as programs:
        program = programs.start("gravenctl console", [str(GRAVENCTL), "console", *TIMEOUTS, *flags])
        address = re.compile(r"^http://(127\.0\.0\.1:\d+)(/[0-9a-f]{32}/console/)$", re.M)
        yield LocalConsole(*programs.wait("it prints its address", lambda: address.search(program.tail())).groups())
    assert program.child.returncode == 0, program.tail()


def put(member, pairs):
    """Writes in transactions of 100 keys, and returns the last revision."""
    puts = [{"request_put": {"key": b64(key), "value": b64(value)}} for key, value in pairs.items()]
    responses = [member.request("kv/txn", success=puts[at : at + 100]) for at in range(0, len(puts), 100)]
    return int(responses[-1]["header"]["revision"])


def prefix_range(prefix):
    return {"key": b64(prefix), "range_end": b64(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


class Tab:
    """Conditions are JavaScript, with `$(selector)`, `text(selector)` and `texts(selector)`."""

    def __init__(self, browser, member, route=""):
        self.browser, self.target = browser, None
        self.visit(member, route)

    def visit(self, member, route):
        """Replaces the tab with a new one."""
        if self.target:
            assert self.errors() == [], self.errors()
            self.browser.close(self.target)
        self.url = f"http://{member.endpoint}" + (member.path if isinstance(member, LocalConsole) else "/console/")
        self.target, _ = self.browser.open(self.url + route, 1440, "light")

    def leave(self):
        """Closes the tab. The member may have rejected or missed its requests."""
        assert [error for error in self.errors() if "Failed to load resource" not in error] == [], self.errors()
        self.browser.close(self.target)
        self.browser.events.clear()
        self.target = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.target:
            self.browser.close(self.target)

    def wait(self, condition):
        script = WAIT_SCRIPT.replace("TIMEOUT", str(1000 * (TIMEOUT_SECONDS - 10))).replace("CONDITION", condition)
        value = self.browser.evaluate(script)
        assert value, f"never true: {condition}\n{self.browser.evaluate('document.body.innerText')}\n{self.errors()}"
        return value

    def wait_for_text(self, selector, *parts):
        self.wait(f"{json.dumps(parts)}.every(part => text({json.dumps(selector)}).includes(part))")

    def wait_until_loaded(self):
        self.wait("$('main') && !$('[aria-busy]')")

    def texts(self, selector):
        return self.wait(f"texts({json.dumps(selector)})") if self.has(selector) else []

    def has(self, selector):
        return self.browser.evaluate(f"document.querySelector({json.dumps(selector)}) !== null")

    def go(self, route):
        """Follows a link, and returns when the page has drawn it."""
        self.browser.evaluate(
            "new Promise(done => { addEventListener('hashchange', () => setTimeout(done), {once: true});"
            f" location.hash = {json.dumps(route)}; }})"
        )

    def route(self):
        return self.browser.evaluate("location.hash")

    def click(self, selector, label=""):
        elements = f"[...document.querySelectorAll({json.dumps(selector)})]"
        found = f"{elements}.find(element => element.textContent.includes({json.dumps(label)}))"
        self.wait(f"{found} && ({found}.click(), true)")

    def press(self, *keys, modifiers=0):
        for key in keys:
            text = "\r" if key == "Enter" else key if len(key) == 1 else ""
            event = {"key": key, "windowsVirtualKeyCode": KEY_CODES.get(key, 0), "modifiers": modifiers}
            self.browser.call("Input.dispatchKeyEvent", type="keyDown", text=text, **event)
            self.browser.call("Input.dispatchKeyEvent", type="keyUp", **event)

    def mouse(self, action, selector, share, buttons=0):
        """`action` is Moved, Pressed or Released, at this share of the element's width."""
        box = self.wait(f"$({json.dumps(selector)})?.getBoundingClientRect().toJSON()")
        place = {"x": box["x"] + share * box["width"], "y": box["y"] + box["height"] / 2}
        button = "left" if buttons or action == "Released" else "none"
        self.browser.call("Input.dispatchMouseEvent", type=f"mouse{action}", button=button, buttons=buttons, **place)

    def drag(self, selector, start, end):
        self.mouse("Pressed", selector, start, buttons=1)
        self.mouse("Moved", selector, end, buttons=1)
        self.mouse("Released", selector, end)

    def type(self, text):
        self.browser.call("Input.insertText", text=text)

    def requests(self):
        events = (event for event in self.browser.events if event.get("method") == "Network.requestWillBeSent")
        return [event["params"]["request"] for event in events]

    def errors(self):
        return self.browser.page_errors(self.url)

    def screenshot(self):
        return base64.b64decode(self.browser.call("Page.captureScreenshot", format="png")["data"])
