"""Measures the console's first screen of keys, and what a search does to the latency of other requests.

usage: tests/release/pages/console_speed.py GRAVEN

GRAVEN_KEYS      the number of keys, by default ten million
GRAVEN_RATE      the gets and puts of the load per second, by default 5000
GRAVEN_SECONDS   the length of each load, by default 5
GRAVEN_ROUNDS    how often the load runs alone and beside a search, in turns, by default 5
"""

import os
import statistics
import sys
from concurrent.futures import ThreadPoolExecutor

from console_tab import Tab
from graven_harness.arguments import cluster
from graven_harness.browser import Browser
from graven_harness.loads import LARGE_FILL_FLAGS, p99
from graven_harness.member import b64

# A measurement uses the cores of the machine.
del os.environ["GOMAXPROCS"]

KEYS = int(os.environ.get("GRAVEN_KEYS", "10000000"))
SECONDS = int(os.environ.get("GRAVEN_SECONDS", "5"))
ROUNDS = int(os.environ.get("GRAVEN_ROUNDS", "5"))
RATE = int(os.environ.get("GRAVEN_RATE", "5000"))
GOAL_MS = 200
GOAL_RATIO = 1.3
KEY_FLAGS = ["--keys=kubernetes", f"--key-space={KEYS}", "--value-size=100"]

# Resolves to the milliseconds from a click on a link until the frame after a row appears in the tree.
CLICK_SCRIPT = """
new Promise(done => {
  const start = performance.now();
  new MutationObserver((_, observer) => {
    if (!document.querySelector('#tree [title*="ROW"]')) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => done(performance.now() - start)));
  }).observe(document.body, {subtree: true, childList: true, attributes: true});
  location.hash = 'ROUTE';
})
"""


def first_screens(member):
    """Each round has a new tab, which starts on a screen that shows nothing of the keys."""
    screens = {"#/keys": "namespace-96", "#/keys?prefix=/registry/pods/namespace-50/": "pod-"}
    worst = 0
    with Browser("chromium") as browser:
        for route, row in screens.items():
            times = []
            for _ in range(ROUNDS):
                with Tab(browser, member, "#/keys?filter=none&key=none") as tab:
                    tab.wait_until_loaded()
                    times.append(browser.evaluate(CLICK_SCRIPT.replace("ROW", row).replace("ROUTE", route)))
            print(f"{route}: first {times[0]:.0f} ms, median {statistics.median(times):.0f} ms (goal: {GOAL_MS} ms)")
            worst = max(worst, statistics.median(times))
    return worst < GOAL_MS


def beside_a_search(member):
    def load():
        pace = [f"--rate={RATE}", "--connections=8", f"--duration={SECONDS}s", "--warm-up=1s"]
        table = member.bench("mixed", *KEY_FLAGS, *pace)
        return p99(table, "range"), p99(table, "put")

    alone, beside, searched = [], [], 0
    for _ in range(ROUNDS):
        alone.append(load())
        with ThreadPoolExecutor() as pool:
            running, start = pool.submit(load), ""
            while not running.done():
                response = member.request("graven/keys/search", text=b64("is in no value"), start=start)
                start, searched = response.get("next", ""), searched + int(response["searched_keys"])
            beside.append(running.result())
    print(f"the search read {searched / ROUNDS / (SECONDS + 1):,.0f} keys a second")
    ratios = []
    for column, name in enumerate(["gets", "puts"]):
        one, other = (statistics.median(row[column] for row in rows) for rows in (alone, beside))
        ratios.append(other / one)
        print(f"p99 of {name}: {one * 1e3:.2f} ms alone, {other * 1e3:.2f} ms beside the search, "
              f"{other / one:.2f} times as long (goal: {GOAL_RATIO})")
    return max(ratios) <= GOAL_RATIO


def main():
    with cluster(1, "--console", *LARGE_FILL_FLAGS) as [member]:
        member.bench("range", "--fill", *KEY_FLAGS, "--clients=512", "--connections=4", "--total=1", "--warm-up=0")
        count, _ = member.count()
        assert count == KEYS, f"the member has {count} keys"
        print(f"{KEYS:,} keys")
        is_met = [beside_a_search(member), first_screens(member)]
    sys.exit(0 if all(is_met) else "a goal is missed")


if __name__ == "__main__":
    main()
