"""Measures how soon and how exactly a limit holds, how it protects other clients, and what limits cost. Needs no etcd.

GRAVEN_PARTS    the measurements to make, by default cluster,cost
GRAVEN_ROUNDS   how often the compared loads take turns, by default 5
GRAVEN_RATE     the limit of the runaway client in puts a second, by default 200
GRAVEN_TOTAL    the requests of a turn of `cost`, by default 200000
"""

import os
import time
from pathlib import Path
from statistics import median

from graven_harness.arguments import BENCH, GRAVEN, cluster, member
from graven_harness.loads import NO_QUOTA, p99
from graven_harness.member import Member, b64
from graven_harness.processes import ProcessGroup, run, temp_dir

ROUNDS = int(os.environ.get("GRAVEN_ROUNDS", "5"))
RATE = int(os.environ.get("GRAVEN_RATE", "200"))
TOTAL = int(os.environ.get("GRAVEN_TOTAL", "200000"))
PODS = "/registry/pods/"
RATES = {"WRITES": 10**9, "WRITE_BYTES": 10**12, "READ_BYTES": 10**12}


def set_limit(graven: Member, prefix: str, bounds: dict[str, int]) -> None:
    listed = [{"measure": measure, "max": amount} for measure, amount in bounds.items()]
    graven.request("graven/limits/set", target={"name": b64(prefix)}, bounds=listed, confirmed=True)


def count_pods(graven: Member) -> tuple[int, float]:
    response = graven.request("kv/range", key=b64(PODS), range_end=b64("/registry/pods0"), count_only=True)
    return int(response.get("count", 0)), time.monotonic()


def measure_cluster(_: Path) -> None:
    """Each put of the runaway client creates a key, and both clients use all three members."""
    with cluster(3, NO_QUOTA) as members:
        started = time.monotonic()
        set_limit(members[0], PODS, {"WRITES": RATE})
        while not all("limits" in graven.request("graven/limits/list") for graven in members):
            pass
        print(f"in force on all members after {time.monotonic() - started:.3f} s (goal: 1 s)")
        common = ["--connections=6", f"--endpoints={','.join(graven.endpoint for graven in members)}"]
        others = [BENCH, "mixed", f"--rate={5 * RATE}", "--duration=4s", *common]
        runaway = [BENCH, "put", f"--rate={10 * RATE}", "--keys=kubernetes", f"--key-space={10**11}", "--duration=1m"]
        shares, tables = [], []
        for seed in range(ROUNDS):
            alone = run(*others)
            with ProcessGroup() as programs:
                before, started = count_pods(members[0])
                programs.start("the runaway client", [*runaway, f"--seed={seed}", *common])
                tables.append((alone, run(*others)))
                after, ended = count_pods(members[0])
            shares.append((after - before) / (ended - started) / RATE)
        print(f"admitted in the first 5 s: {min(shares):.3f} to {max(shares):.3f} times the limit (goal: 1.1)")
        for row in ("range", "put"):
            without, beside = (median(p99(table, row) for table in side) for side in zip(*tables, strict=True))
            print(f"p99 of the others' {row}: {without * 1e3:.2f} ms alone, {beside / without:.2f} times that (goal: 1.3)")


def measure_cost(work: Path) -> None:
    """Every request is under one of the limits, and far below it."""
    with (member(GRAVEN, work / "none", NO_QUOTA) as none, member(GRAVEN, work / "rates", NO_QUOTA) as rates,
          member(GRAVEN, work / "sizes", NO_QUOTA) as sizes):
        for number in range(1000):
            set_limit(rates, f"{PODS}namespace-{number:02}/", RATES)
            set_limit(sizes, f"{PODS}namespace-{number:02}/", {**RATES, "BYTES": 10**12, "KEYS": 10**9})
        flags = ["--keys=kubernetes", "--clients=512", "--connections=8", f"--total={TOTAL}", "--warm-up=0"]
        for load in ("put", "range"):
            times: dict[Member, list[float]] = {none: [], rates: [], sizes: []}
            for turn in range(2 * ROUNDS):
                for graven in reversed(times) if turn % 2 else times:
                    started = time.monotonic()
                    graven.bench(load, *flags)
                    times[graven].append(time.monotonic() - started)
            for name, graven in (("rates", rates), ("rates and sizes", sizes)):
                ratio = median(own / other for own, other in zip(times[none], times[graven], strict=True))
                print(f"{load} with 1,000 limits on {name}: {ratio:.3f} times the rate without (goal: 0.95)")


if __name__ == "__main__":
    with temp_dir() as directory:
        for part in os.environ.get("GRAVEN_PARTS", "cluster,cost").split(","):
            {"cluster": measure_cluster, "cost": measure_cost}[part](directory)
