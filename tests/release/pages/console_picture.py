"""Makes docs/console.png: the console of three members under a made-up load of Kubernetes, after one was killed.

It takes six minutes. A busy machine adds findings of its own.

usage: tests/release/pages/console_picture.py GRAVEN

GRAVEN_SCHEME   light or dark, by default dark
GRAVEN_BACKUP   an empty directory on another disk than the members' data, so that the backup causes no finding
"""

import http.client
import itertools
import json
import math
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from console_tab import Tab, prefix_range, put
from graven_harness.arguments import cluster
from graven_harness.browser import Browser
from graven_harness.member import b64
from graven_harness.paths import REPOSITORY
from kubernetes_data import NAMESPACES, objects, value

PICTURE = REPOSITORY / "docs" / "console.png"
MAX_PICTURE_BYTES = 300_000
FLAGS = ["--console", "--auto-compaction-retention=1h", "--quota-backend-bytes=268435456"]
SECONDS = 270
KILL_AFTER_SECONDS = 180
DOWN_SECONDS = 25
# The load repeats itself after this time.
LOAD_SECONDS = 135


def burst(at, middle, width):
    """A burst only doubles a rate, so that it is no finding."""
    return (1 + math.exp(-(((at - middle) / width) ** 2))) / 4


def wave(at, period):
    return (1 + math.sin(2 * math.pi * at / period)) / 2


# A prefix below /registry/, with its writes and reads per second at a time.
LOADS = {
    "leases/": lambda at: (12, 8),
    "minions/": lambda at: (1 + 3 * wave(at, 30), 6),
    "pods/checkout/": lambda at: (1 + 24 * burst(at, 78, 13), 4 + 50 * burst(at, 82, 16)),
    "pods/search/": lambda at: (1 + 16 * burst(at, 28, 9), 3 + 34 * burst(at, 30, 12)),
    "events/": lambda at: (4 + 20 * burst(at, 30, 10) + 36 * burst(at, 84, 14) + 16 * burst(at, 118, 12), 1),
    "replicasets/": lambda at: (0.5 + 14 * burst(at, 66, 6) + 6 * burst(at, 20, 5), 3),
    "endpointslices/": lambda at: (0.5 + 22 * burst(at, 94, 10) + 7 * burst(at, 38, 7), 3),
    "configmaps/": lambda at: (0.2, 4 + 40 * wave(at, 40) ** 6),
    "secrets/": lambda at: (0.1, 5 + 30 * burst(at, 72, 8)),
    "argoproj.io/": lambda at: (0.3 + at / 100, 1 + at / 16),
    "pods/ingest/": lambda at: (0.5 + 6 * burst(at, 112, 12), 2 + 40 * burst(at, 116, 18)),
}


def load_prefix(member, keys, prefix, start):
    rng = random.Random(prefix)
    below = [key for key in keys if key.startswith(f"/registry/{prefix}")]
    due = start
    while due < start + SECONDS:
        time.sleep(max(0, due - time.monotonic()))
        writes, reads = LOADS[prefix]((due - start) % LOAD_SECONDS)
        key = rng.choice(below)
        with suppress(OSError, http.client.HTTPException):
            if rng.random() < writes / (writes + reads):
                member.request("kv/put", key=b64(key), value=b64(value(rng, key, *keys[key])))
            else:
                member.request("kv/range", key=b64(key))
        # On a slow disk the load falls short, and still ends on time.
        due = max(due + 1 / (writes + reads), time.monotonic() - 1)


def load(members, keys):
    start = time.monotonic()
    with ThreadPoolExecutor(len(LOADS)) as pool:
        serving = itertools.cycle([members[0], *members])
        loads = pool.map(lambda member, prefix: load_prefix(member, keys, prefix, start), serving, LOADS)
        time.sleep(KILL_AFTER_SECONDS)
        members[2].stop(signal.SIGKILL)
        time.sleep(DOWN_SECONDS)
        members[2].process.start()
        list(loads)


def watch(member, prefixes):
    """The watchers last as long as the returned connection. Their prefixes must be quiet, because nothing reads it."""
    connection = http.client.HTTPConnection(member.endpoint)
    connection.request("POST", "/v3/watch", "".join(json.dumps({"create_request": prefix_range(p)}) for p in prefixes))
    return connection


def main():
    keys, rng = objects(seed=1), random.Random(2)
    with cluster(3, *FLAGS, f"--backup-url={os.environ['GRAVEN_BACKUP']}") as members, Browser("chromium") as browser:
        put(members[1], {key: value(rng, key, *shape) for key, shape in keys.items()})
        quiet = [f"/registry/{kind}/{name}/" for kind in ("deployments", "services", "jobs") for name in NAMESPACES]
        watches = [watch(member, quiet) for member in members]
        load(members, keys)
        with Tab(browser, members[0]) as tab:
            browser.emulate(1360, os.environ.get("GRAVEN_SCHEME", "dark"), height=960)
            tab.click(".finding", "member-crashed")
            tab.wait("$('#zoom') && !$('[aria-busy]')")
            tab.mouse("Moved", "#writes .plot", 0.5)
            tab.wait("text('#writes .tooltip')")
            picture = tab.screenshot()
        for connection in watches:
            connection.close()
    PICTURE.write_bytes(picture)
    print(f"{PICTURE}: {len(picture):,} bytes")
    assert len(picture) < MAX_PICTURE_BYTES


if __name__ == "__main__":
    main()
