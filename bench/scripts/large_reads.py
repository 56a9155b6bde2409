"""Measures what long reads cost other clients, and the memory during large reads and after a burst. Needs curl.

Exits with 1 if a goal is missed. Only anonymous memory counts, because mapped database pages are kernel cache.

GRAVEN_PARTS      the measurements to make, by default sorted,ranges,burst
GRAVEN_RANGE_MB   size of each of the ten ranges, by default 1000
TMPDIR            working directory; needs 4 GB
"""

import itertools
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from graven_harness.arguments import GRAVEN, member
from graven_harness.loads import NO_QUOTA, p99
from graven_harness.member import Member
from graven_harness.processes import run, temp_dir

RANGE_MB = int(os.environ.get("GRAVEN_RANGE_MB", "1000"))
LIMIT_MIB = 512
# The settings that a member chooses in a container of that size.
AS_IN_CONTAINER = [f"--response-memory-bytes={LIMIT_MIB << 20 >> 1}", f"--checkpoint-bytes={16 << 20}"]
# A framed RangeRequest for all keys.
ALL_KEYS = b"\0\0\0\0\x06\x0a\x01\0\x12\x01\0"


def anonymous_mib(graven: Member) -> int:
    return graven.process.proc_value("RssAnon") >> 10


def beside_sorted_ranges(graven: Member) -> bool:
    """One connection keeps 400 sorted ranges over 100,000 keys in flight."""
    graven.bench("range", "--fill", "--clients=64", "--total=1", "--warm-up=0")
    small = ["--rate=1000", "--connections=8", "--duration=10s", "--warm-up=2s"]
    with ThreadPoolExecutor() as pool:
        sorting = pool.submit(graven.bench, "range", "key-", "--prefix", "--newest-first", "--limit=1", "--clients=400",
                              "--duration=14s", "--warm-up=0")
        gets, leases = pool.map(lambda load: graven.bench(load, *small), ["range", "lease"])
        print(sorting.result())
    get, keep_alive = p99(gets, "range"), p99(leases, "keep-alive")
    print(f"p99 beside sorted ranges: gets {get * 1e3:.2f} ms, keep-alives {keep_alive * 1e3:.2f} ms (goal: 10 ms)")
    return max(get, keep_alive) <= 0.010


def ten_ranges(graven: Member, work: Path) -> bool:
    """The client is curl, because it does not keep the response in memory."""
    # A member with so little memory rejects some puts while a checkpoint is written.
    for seed in itertools.count(1):
        keys, _ = graven.count()
        if keys >= RANGE_MB * 1000:
            break
        # The load fails if all of its puts are rejected, which a short one must not risk.
        time.sleep(1)
        graven.fill(RANGE_MB * 1000 - keys, 1000, seed=seed)
    (work / "request").write_bytes(ALL_KEYS)

    def is_served(number: int) -> bool:
        headers = work / f"headers{number}"
        size = run("curl", "--silent", "--show-error", "--noproxy", "*", "--http2-prior-knowledge",
                   "--header", "content-type: application/grpc", "--data-binary", f"@{work / 'request'}",
                   "--dump-header", headers, "--output", os.devnull, "--write-out", "%{size_download}",
                   f"http://{graven.endpoint}/etcdserverpb.KV/Range")
        if int(size) >= RANGE_MB * 10**6 and "grpc-status: 0" in headers.read_text():
            return True
        print(f"range {number} ended after {size} bytes: {headers.read_text()!r}")
        return False

    started, before, peak = time.monotonic(), anonymous_mib(graven), 0
    with ThreadPoolExecutor(10) as pool:
        ranges = [pool.submit(is_served, number) for number in range(10)]
        while not all(each.done() for each in ranges):
            peak = max(peak, anonymous_mib(graven))
            time.sleep(0.01)
    served = sum(each.result() for each in ranges)
    print(f"ten ranges of {RANGE_MB} MB: {served} served in {time.monotonic() - started:.1f} s, "
          f"memory {before} MiB before and {peak} MiB at most (goal: all, within {LIMIT_MIB})")
    return served == 10 and peak <= LIMIT_MIB


def after_burst(graven: Member) -> bool:
    graven.bench("put", "--value-size=8192", "--total=200000", "--clients=256", "--connections=8", "--warm-up=0")
    at_once = anonymous_mib(graven)
    time.sleep(60)
    later = anonymous_mib(graven)
    print(f"after a burst of 8 KiB puts: {at_once} MiB at once, {later} MiB a minute later (goal: 60)")
    return later <= 60


def main() -> None:
    met = []
    for part in os.environ.get("GRAVEN_PARTS", "sorted,ranges,burst").split(","):
        flags = AS_IN_CONTAINER if part == "ranges" else []
        with temp_dir() as work, member(GRAVEN, work / "member", NO_QUOTA, *flags) as graven:
            parts = {"sorted": beside_sorted_ranges, "ranges": lambda at: ten_ranges(at, work), "burst": after_burst}
            met.append(parts[part](graven))
    sys.exit(0 if all(met) else 1)


if __name__ == "__main__":
    main()
