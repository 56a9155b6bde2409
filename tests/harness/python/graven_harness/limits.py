"""Generates disks with a planted limit, and computes from the kernel's counters what limited a measurement on them.

The *use* of a resource is what the measurement took, as a share of what was planted. A limit is named wrongly if its
use is below `MIN_USE`, or if it is not `NEARLY_FULL` while another one is `FULL`.
"""

import bisect
import contextlib
import os
import random
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from . import devices, disks
from .devices import Device, Disk
from .processes import Process, ProcessGroup

# As in the report of `graven-bench ssd`.
KINDS = ["device_bytes", "device_syncs", "cgroup", "cpu", "device_writes"]
MIN_USE, NEARLY_FULL, FULL = 0.5, 0.85, 0.95
# The most use of a resource that would serve more callers at once, such as the latency of overlapping reads.
MAX_SHARED_USE = 0.8
# What the loop device and the layer add to each read.
OVERHEAD_SECONDS = 0.0003
CPU_PERIOD_US = 100_000
MIB = 1 << 20
# Each limit of a blkio cgroup, and the counter that it limits.
IO_LIMITS = {"write_bps": "written_bytes", "write_iops": "writes", "read_bps": "read_bytes"}


@dataclass
class Planted:
    """A disk and the limits of the process. All rates are for one second."""

    kind: str
    file_system: str = "ext4"
    write_through: bool = False
    written_bytes: int = 60 * MIB
    read_bytes: int = 20 * MIB
    read_seconds: float = 0.01
    sync_seconds: float = 0.0005
    parallel_syncs: bool = False
    syncs: int | None = None
    io_limits: dict[str, int] = field(default_factory=dict)
    cpu_quota: float | None = None
    # The process gets one CPU, and shares it with so many busy processes. `None`: all CPUs.
    busy_neighbors: int | None = None
    value_bytes: int = 256

    def disk(self) -> Disk:
        choice = {True: "yes", False: "no"}
        return Disk(self.file_system, {
            "write-through": choice[self.write_through], "parallel-syncs": choice[self.parallel_syncs],
            "byte-rate": f"{self.written_bytes}/s", "read-byte-rate": f"{self.read_bytes}/s",
            "read-latency": f"{self.read_seconds * 1e6:.0f}us", "sync-latency": f"{self.sync_seconds * 1e6:.0f}us",
            "sync-rate": f"{self.syncs}/s" if self.syncs else "none"})

    def cpus(self) -> list[int]:
        allowed = sorted(os.sched_getaffinity(0))
        return allowed if self.busy_neighbors is None else allowed[:1]

    def __str__(self) -> str:
        plain = vars(Planted(self.kind))
        changes = [f"{name} {value}" for name, value in vars(self).items() if value != plain[name]]
        return ", ".join([self.kind, *changes])


def generate(seed: int) -> Planted:
    """Any 25 consecutive seeds have five variants of each kind."""
    rng = random.Random(f"limit {seed}")
    kind, variant = KINDS[seed % len(KINDS)], seed // len(KINDS) % 5
    planted = Planted(kind, list(devices.FILE_SYSTEMS)[seed % 3], value_bytes=rng.choice([256, 4096, 65536]))
    match kind, variant:
        case "device_bytes", _:
            planted.write_through = planted.parallel_syncs = variant % 2 == 1
            planted.written_bytes = rng.randint(3, 16) * MIB
            planted.read_bytes = planted.written_bytes * rng.randint(1, 2)
        case "device_syncs", 0 | 1:
            planted.write_through = planted.parallel_syncs = variant == 1
            planted.sync_seconds = rng.randint(20, 40) / 1000
        case "device_syncs", 2:
            planted.sync_seconds = rng.randint(6, 15) / 1000
        case "device_syncs", _:
            planted.syncs = rng.randint(30, 80)
        case "device_writes", _:
            # Without a cache, each write counts as a sync.
            planted.write_through, planted.syncs = True, rng.randint(100, 200)
        case "cgroup", 0 | 1:
            rate = rng.randint(3, 10) * MIB
            planted.io_limits = {"write_bps": rate, "read_bps": rate} if variant else {"write_bps": rate}
        case "cgroup", 2:
            planted.io_limits = {"write_iops": rng.randint(60, 150)}
        case "cgroup", _:
            planted.cpu_quota, planted.value_bytes = rng.randint(8, 15) / 100, 256
        case _:
            planted = Planted(kind, planted.file_system, written_bytes=1000 * MIB, read_bytes=1000 * MIB,
                              read_seconds=0, sync_seconds=0, parallel_syncs=True, busy_neighbors=variant % 3)
    return planted


@contextlib.contextmanager
def launcher(planted: Planted, device: Device) -> Iterator[list[str]]:
    """Yields the words that run a command under the planted limits of a process."""
    with contextlib.ExitStack() as stack:
        words = []
        if planted.io_limits:
            number = (device.sysfs / "dev").read_text().strip()
            files = {f"blkio.throttle.{name}_device": f"{number} {rate}" for name, rate in planted.io_limits.items()}
            words += stack.enter_context(disks.cgroup("blkio", files))
        if planted.cpu_quota:
            files = {"cpu.cfs_period_us": str(CPU_PERIOD_US),
                     "cpu.cfs_quota_us": str(round(planted.cpu_quota * CPU_PERIOD_US))}
            words += stack.enter_context(disks.cgroup("cpu", files))
        if planted.busy_neighbors is not None:
            pinned = ["taskset", "--cpu-list", str(planted.cpus()[0])]
            group = stack.enter_context(ProcessGroup())
            for _ in range(planted.busy_neighbors):
                group.start("a busy process", [*pinned, "sh", "-c", "while :; do :; done"], **disks.OWN_SESSION)
            words += pinned
        yield words


class Counters:
    """Samples of the kernel's counters for a device and a process."""

    def __init__(self, device: Device, cpus: list[int]) -> None:
        self.device, self.cpus = device, cpus
        self.times: list[float] = []
        self.samples: list[dict[str, float]] = []

    def sample(self, process: Process) -> None:
        stat = [int(word) for word in (self.device.sysfs / "stat").read_text().split()]
        names = [f"cpu{cpu}" for cpu in self.cpus]
        lines = [words for words in map(str.split, Path("/proc/stat").read_text().splitlines()) if words[0] in names]
        # The fourth and fifth numbers are the ticks in which a CPU was idle.
        idle = sum(int(words[4]) + int(words[5]) for words in lines) / os.sysconf("SC_CLK_TCK")
        self.samples.append({"reads": stat[0], "read_bytes": stat[2] * 512, "writes": stat[4],
                             "written_bytes": stat[6] * 512, "flushes": stat[15], "idle_cpus": idle,
                             "busy_cpus": process.cpu_seconds(), "device_seconds": stat[9] / 1000})
        self.times.append(time.time())

    def rates(self, start: float, end: float, seconds: float) -> dict[str, float]:
        """Between two Unix times, if all work was done within `seconds`."""
        before, after = self.at(start), self.at(end)
        rates = {name: (after[name] - before[name]) / seconds for name in before}
        return {**rates, "idle_cpus": (after["idle_cpus"] - before["idle_cpus"]) / (end - start)}

    def at(self, moment: float) -> dict[str, float]:
        index = min(max(bisect.bisect(self.times, moment), 1), len(self.times) - 1)
        (early, late), (before, after) = self.times[index - 1:index + 1], self.samples[index - 1:index + 1]
        share = min(max((moment - early) / (late - early), 0), 1)
        return {name: before[name] + share * (after[name] - before[name]) for name in before}


def uses(planted: Planted, rates: dict[str, float], *, writes: bool, reads: bool, lanes: int) -> dict[str, float]:
    """The use of each resource. `lanes` is the number of CPUs that the load could keep busy."""
    found = dict.fromkeys([*KINDS, "device_reads"], 0.0)

    def add(kind: str, use: float, *, is_shared: bool = False) -> None:
        found[kind] = max(found[kind], min(use, MAX_SHARED_USE if is_shared else 1))

    if writes:
        syncs = rates["writes" if planted.write_through else "flushes"]
        add("device_bytes", rates["written_bytes"] / planted.written_bytes)
        if not reads:
            # The device's time that its bytes do not explain. It includes that of the simulation itself.
            add("device_syncs", rates["device_seconds"] - found["device_bytes"], is_shared=True)
        add("device_syncs", syncs * planted.sync_seconds, is_shared=planted.parallel_syncs)
        add("device_writes" if planted.write_through else "device_syncs", syncs / planted.syncs if planted.syncs else 0)
        # Without a cache, a limit on requests is also one on bytes once they cannot grow.
        if planted.write_through and rates["written_bytes"] > rates["writes"] * MIB / 2:
            add("device_bytes", max(found["device_syncs"], found["device_writes"]))
    if reads:
        add("device_bytes", rates["read_bytes"] / planted.read_bytes)
        add("device_reads", rates["reads"] * (planted.read_seconds + OVERHEAD_SECONDS), is_shared=True)
    for name, limit in planted.io_limits.items():
        # The writers beside reads use up a limit on writes, which does not slow the reads.
        if name.startswith("read") == reads:
            add("cgroup", rates[IO_LIMITS[name]] / limit)
    if planted.cpu_quota:
        add("cgroup", rates["busy_cpus"] / planted.cpu_quota)
    cpus = len(planted.cpus())
    add("cpu", rates["busy_cpus"] / cpus * (1 + (planted.busy_neighbors or 0)))
    add("cpu", rates["busy_cpus"] / min(cpus, lanes), is_shared=True)
    # Other processes take CPU time too, but a process that mostly sleeps still gets what it needs.
    add("cpu", 1 - rates["idle_cpus"] / cpus, is_shared=True)
    return found


def is_wrong(limit: str, least: dict[str, float], most: dict[str, float]) -> bool:
    """The uses of a measurement with pauses are known only to be between `least` and `most`."""
    if limit == "unknown":
        return False
    if limit == "stage":
        return max(least.values()) >= FULL
    return most[limit] < MIN_USE or (most[limit] < NEARLY_FULL and max(least.values()) >= FULL)
