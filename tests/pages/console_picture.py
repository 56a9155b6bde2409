"""Makes docs/console.png: the console of three members under a made-up load of Kubernetes. It takes three minutes.

usage: tests/pages/console_picture.py GRAVEN

GRAVEN_SCHEME   light or dark, by default dark
"""

import math
import os
import random
import time
from pathlib import Path

from browser import Browser
from console_tab import Tab, cluster, encoded, put
from kubernetes_data import objects, value

PICTURE = Path(__file__).resolve().parents[2] / "docs" / "console.png"
MAX_PICTURE_BYTES = 300_000
FLAGS = "--backup-url=file://$PWD/backup --auto-compaction-retention=1h --quota-backend-bytes=268435456"
# As long as the charts are.
SECONDS = 124


def burst(at, middle, width):
    return math.exp(-(((at - middle) / width) ** 2))


def wave(at, period):
    return (1 + math.sin(2 * math.pi * at / period)) / 2


# A prefix below /registry/, with its writes and reads per second at a time.
LOADS = {
    "leases/": lambda at: (24, 10),
    "minions/": lambda at: (1 + 3 * wave(at, 30), 6),
    "pods/checkout/": lambda at: (1 + 50 * burst(at, 78, 13), 8 + 60 * burst(at, 82, 16)),
    "pods/search/": lambda at: (1 + 16 * burst(at, 28, 9), 5 + 10 * burst(at, 30, 12)),
    "events/": lambda at: (5 + 14 * burst(at, 30, 10) + 45 * burst(at, 84, 14), 1),
    "replicasets/": lambda at: (0.5 + 14 * burst(at, 66, 6) + 6 * burst(at, 20, 5), 3),
    "endpointslices/": lambda at: (0.5 + 22 * burst(at, 94, 10) + 7 * burst(at, 38, 7), 3),
    "configmaps/": lambda at: (0.2, 4 + 40 * wave(at, 40) ** 6),
    "secrets/": lambda at: (0.1, 5 + 30 * burst(at, 72, 8)),
    "argoproj.io/": lambda at: (0.5 + at / 30, 2 + at / 4),
}


def load(member, keys, rng, seconds):
    below = {prefix: [key for key in keys if key.startswith(f"/registry/{prefix}")] for prefix in LOADS}
    start = last = time.monotonic()
    while last - start < seconds:
        time.sleep(0.1)
        elapsed, last = min(1, time.monotonic() - last), time.monotonic()
        for prefix, rates in LOADS.items():
            writes, reads = (int(rate * elapsed + rng.random()) for rate in rates((last - start) % SECONDS))
            for key in rng.choices(below[prefix], k=writes):
                member.request("kv/put", key=encoded(key), value=encoded(value(rng, key, *keys[key])))
            for key in rng.choices(below[prefix], k=reads):
                member.request("kv/range", key=encoded(key))


def main():
    keys, rng = objects(seed=1), random.Random(2)
    with cluster(3, FLAGS) as members, Browser("chromium") as browser:
        put(members[1], {key: value(rng, key, *shape) for key, shape in keys.items()})
        with Tab(browser, members[0]) as tab:
            browser.emulate(1440, os.environ.get("GRAVEN_SCHEME", "dark"), height=880, scale=1.25)
            load(members[0], keys, rng, SECONDS)
            tab.wait_until_loaded()
            picture = tab.screenshot()
    PICTURE.write_bytes(picture)
    print(f"{PICTURE}: {len(picture):,} bytes")
    assert len(picture) < MAX_PICTURE_BYTES


if __name__ == "__main__":
    main()
