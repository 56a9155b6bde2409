"""Measures `gravenctl du`, its effect on other clients, and the cost of counting requests. Needs no etcd.

Exits with 1 if a goal is missed.

GRAVEN_PARTS    the measurements to make, by default du,cost
GRAVEN_KEYS     the keys for du, by default ten million
GRAVEN_ROUNDS   how often A and B take turns, by default 6
TMPDIR          working directory; needs 4 GB
"""

import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from graven_harness.arguments import BENCH, GRAVEN, GRAVENCTL, member
from graven_harness.loads import LARGE_FILL_FLAGS, NO_QUOTA, p99
from graven_harness.member import Member, b64
from graven_harness.processes import ProcessGroup, run, temp_dir

KEYS = int(os.environ.get("GRAVEN_KEYS", "10000000"))
ROUNDS = int(os.environ.get("GRAVEN_ROUNDS", "6"))
VALUE_BYTES = 64
# Keys such as /registry/pods/namespace-07/pod-9e3779b97f4a7c15.
KEY_BYTES = 48
DATA = ["--keys=kubernetes", f"--value-size={VALUE_BYTES}"]
LOAD = ["--rate=4000", "--connections=8", "--warm-up=500ms", f"--key-space={KEYS}", *DATA]


def write(graven: Member, keys: int) -> None:
    """Puts each of the first keys once."""
    graven.bench("range", "--fill", *DATA, f"--key-space={keys}", "--clients=1024", "--total=1", "--warm-up=0")


def du(graven: Member, *flags: str) -> dict[str, int]:
    return json.loads(run(GRAVENCTL, f"--endpoints={graven.endpoint}", "du", "-w", "json", *flags))["total"]


def timed_du(graven: Member, when: str, history_keys: int) -> bool:
    started = time.monotonic()
    total = du(graven)
    took = time.monotonic() - started
    size = KEY_BYTES + VALUE_BYTES
    is_exact = total == {"keys": KEYS, "live_bytes": KEYS * size, "history_bytes": history_keys * size}
    print(f"du of {KEYS} keys, {when}: {took:.3f} s, {'exact' if is_exact else f'WRONG: {total}'} (goal: 1 s)")
    if not is_exact:
        sys.exit(1)
    return took < 1


def first_screen(graven: Member) -> bool:
    started = time.monotonic()
    page = graven.request("graven/usage/space", prefix=b64("/registry/pods/"), order="KEY", count_only=True)
    took = time.monotonic() - started
    print(f"{len(page['children'])} children with their counts, after a start: {took * 1e3:.1f} ms (goal: 200 ms)")
    return took < 0.2


def du_beside_load(graven: Member) -> None:
    """The price of giving way to requests. It is reported, but has no goal."""
    with ProcessGroup() as programs:
        load = programs.start("load", [BENCH, "mixed", *LOAD, "--duration=10m", f"--endpoints={graven.endpoint}"])
        before = graven.revision()
        while graven.revision() == before:
            assert not load.has_exited(), load.tail()
            time.sleep(0.01)
        started = time.monotonic()
        du(graven, "--separator=:")
        print(f"du that reads all keys, beside the load: {time.monotonic() - started:.1f} s")


def p99_beside(graven: Member, work: Callable[[], object]) -> list[float]:
    """The p99 of gets and of puts while `work` is repeated."""
    with ThreadPoolExecutor() as pool:
        table = pool.submit(graven.bench, "mixed", *LOAD, "--duration=3s")
        while not table.done():
            work()
    return [p99(table.result(), row) for row in ("range", "put")]


def effect_on_others(graven: Member) -> bool:
    """With another separator no summary can be used, so the member reads all keys, as for the first du."""
    works = {
        "nothing": lambda: time.sleep(0.1),
        "du every second": lambda: (du(graven), time.sleep(1)),
        "du that reads all keys, without a pause": lambda: du(graven, "--separator=:"),
    }
    rounds = [[p99_beside(graven, work) for work in works.values()] for _ in range(ROUNDS)]
    for name, turns in zip(works, zip(*rounds, strict=True), strict=True):
        print(f"p99 of gets beside {name}, in each round: {' '.join(f'{gets * 1e3:.2f}' for gets, _ in turns)} ms")
    by_work = zip(*rounds, strict=True)
    alone, *others = ([statistics.median(each) for each in zip(*turns, strict=True)] for turns in by_work)
    print(f"p99 alone: gets {alone[0] * 1e3:.2f} ms, puts {alone[1] * 1e3:.2f} ms")
    ratios = [[beside / before for beside, before in zip(other, alone, strict=True)] for other in others]
    for name, (gets, puts) in zip(list(works)[1:], ratios, strict=True):
        print(f"p99 beside {name}: gets {gets:.2f}, puts {puts:.2f} times that alone (goal: 1.3)")
    return max(map(max, ratios)) <= 1.3


def measure_du(work: Path) -> bool:
    """The first call in a store of rewritten keys reads their records. It is reported, but has no goal."""
    with member(GRAVEN, work / "du", *LARGE_FILL_FLAGS) as graven:
        write(graven, KEYS)
    with member(GRAVEN, work / "du", *LARGE_FILL_FLAGS) as graven:
        met = [first_screen(graven), timed_du(graven, "first after a start", 0), timed_du(graven, "again", 0)]
        write(graven, KEYS // 10)
        met.append(timed_du(graven, "just after a tenth was rewritten", KEYS // 10))
        graven.request("kv/compaction", revision=graven.revision(), physical=True)
        met += [timed_du(graven, "after a compaction", 0), effect_on_others(graven)]
        du_beside_load(graven)
        write(graven, KEYS)
        graven.request("kv/compaction", revision=graven.revision(), physical=True)
    with member(GRAVEN, work / "du", *LARGE_FILL_FLAGS) as graven:
        timed_du(graven, "all rewritten, first after a start", 0)
    return all(met)


def cpu_seconds(graven: Member) -> float:
    """Reads the CPU clock of the process, which includes its ended threads. The id is that of clock_getcpuclockid."""
    return time.clock_gettime((~graven.process.child.pid << 3) | 2)


def measure_cost(work: Path) -> bool:
    """Two members run side by side, and get the same load in short turns. Each round has new ones."""
    ratios: dict[str, list[tuple[float, float]]] = {"range": [], "put": []}
    for number in range(ROUNDS):
        with (member(GRAVEN, work / f"on{number}", NO_QUOTA) as on,
              member(GRAVEN, work / f"off{number}", NO_QUOTA, "--count-requests=false") as off):
            for graven in (on, off):
                graven.bench("range", "--fill", "--clients=64", "--total=1", "--warm-up=0")
            for load, total in (("range", 200_000), ("put", 100_000)):
                for turn in range(4):
                    costs = {}
                    for graven in (on, off) if (number + turn) % 2 else (off, on):
                        started, cpu = time.monotonic(), cpu_seconds(graven)
                        graven.bench(load, "--clients=512", "--connections=8", f"--total={total}", "--warm-up=0")
                        costs[graven] = (time.monotonic() - started, cpu_seconds(graven) - cpu)
                    ratios[load].append((costs[off][0] / costs[on][0], costs[on][1] / costs[off][1]))
    met = True
    for load, pairs in ratios.items():
        rates, cpus = zip(*pairs, strict=True)
        low, rate, high = statistics.quantiles(rates, n=4)
        print(f"{load} with counting against without: rate {rate:.3f} (quartiles {low:.3f} and {high:.3f}; "
              f"goal: 0.98), CPU time {statistics.median(cpus):.3f}")
        met &= rate >= 0.98
    return met


if __name__ == "__main__":
    with temp_dir() as directory:
        parts = {"du": measure_du, "cost": measure_cost}
        sys.exit(not all([parts[name](directory) for name in os.environ.get("GRAVEN_PARTS", "du,cost").split(",")]))
