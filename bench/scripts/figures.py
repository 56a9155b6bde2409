"""Measures restore time against a file copy, and put latency while a snapshot is saved. Needs no etcd.

GRAVEN_RESTORED_MB   size of the snapshot that is restored, by default 1000
GRAVEN_SAVED_MB      size of the one that is saved, by default 4000
GRAVEN_VALUE_BYTES   size of their values, by default 1900
GRAVEN_PUTS          puts per second, by default 5000
TMPDIR               working directory; needs space for twice the larger size
"""

import json
import os
import shutil
import statistics
import time
from pathlib import Path

from graven_harness.arguments import GRAVEN, GRAVENCTL, GRAVENUTL, member
from graven_harness.loads import NO_QUOTA, p99
from graven_harness.member import Member
from graven_harness.processes import run, temp_dir

RESTORED_MB = int(os.environ.get("GRAVEN_RESTORED_MB", "1000"))
SAVED_MB = int(os.environ.get("GRAVEN_SAVED_MB", "4000"))
VALUE_BYTES = int(os.environ.get("GRAVEN_VALUE_BYTES", "1900"))
ROUNDS = 3
PUTS_PER_SECOND = int(os.environ.get("GRAVEN_PUTS", "5000"))


def seconds(*args: object) -> float:
    start_time = time.monotonic()
    run(*args)
    return time.monotonic() - start_time


def measure_restore(saved: Path, target: Path) -> None:
    """Times copies and restores alternately, each until the data is durable."""
    copies, restores = [], []
    for _ in range(ROUNDS):
        copies.append(seconds("cp", "--reflink=never", saved, target) + seconds("sync", target))
        target.unlink()
        restores.append(seconds(GRAVENUTL, "snapshot", "restore", saved, "--data-dir", target))
        shutil.rmtree(target)
    copy, restore = statistics.median(copies), statistics.median(restores)
    print(f"{saved.stat().st_size / 1e6:.0f} MB: copied in {copy:.2f} s, restored in {restore:.2f} s, "
          f"{restore / copy:.2f} times as long (goal: 2)")


def measure_save(graven: Member, report: Path) -> None:
    """Measures a save under load. Only anonymous memory counts, because mapped database pages are kernel cache."""
    idle = graven.process.proc_value("RssAnon") << 10
    table = graven.bench("snapshot", f"--puts={PUTS_PER_SECOND}", "--connections=8", "--alone=10s", "--duration=20s",
                         f"--pid={graven.process.child.pid}", f"--json={report}")
    print(table)
    results = json.loads(report.read_text())["results"]
    print(f"p99 of puts: {p99(table, 'put beside') / p99(table, 'put alone'):.2f} times that before (goal: 1.5)")
    print(f"memory: {(results['process']['peak_rss_anon_bytes'] - idle) >> 20} MiB above idle, puts included (goal: 64)")


def main(work: Path) -> None:
    with member(GRAVEN, work / "member", NO_QUOTA) as graven:
        graven.fill(RESTORED_MB * 10**6 // VALUE_BYTES, VALUE_BYTES)
        run(GRAVENCTL, f"--endpoints={graven.endpoint}", "snapshot", "save", work / "saved")
        graven.fill((SAVED_MB - RESTORED_MB) * 10**6 // VALUE_BYTES, VALUE_BYTES, seed=2)
    measure_restore(work / "saved", work / "target")
    with member(GRAVEN, work / "member", NO_QUOTA) as graven:
        measure_save(graven, work / "report.json")


if __name__ == "__main__":
    with temp_dir() as directory:
        main(directory)
