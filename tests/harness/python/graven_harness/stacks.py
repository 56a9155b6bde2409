"""Generates stacks of real mounts: sound ones, and ones with a defect, or a stall or a slowdown at any moment."""

import contextlib
import random
import stat
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from .devices import FILE_SYSTEMS, Device, Disk

DEFECTS = ["stall", "volatile", "slowdown", "memory", "nobarrier", "no flushes", "journal in memory", "lying journal",
           "lying disk", "FUSE without syncs", "no shared map", "deleted image"]
# Only a power cut proves these, so "could not tell" is right too.
UNPROVABLE_DEFECTS = ["lying journal", "lying disk", "FUSE without syncs", "deleted image"]
# Debian's programs, each with the options that let a member start.
FUSE = {"bindfs": "defaults", "fuse-overlayfs": "defaults", "mergerfs": "cache.files=partial"}
ZRAM_CONTROL = Path("/sys/class/zram-control")
# A disk is clearly unfit after a stall of this length, or if its syncs are slow for this share of the run.
MIN_STALL_SECONDS = 1.3
MIN_SLOW_SHARE = 0.04


@dataclass
class Mount:
    # `bind`, `overlay`, one of `FUSE`, or a file system on a loop device.
    kind: str
    options: str = "defaults"
    features: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        details = [word for word in [self.options, *self.features] if word != "defaults"]
        return f"{self.kind} ({', '.join(details)})" if details else self.kind


@dataclass
class Journal:
    """The device with the journal of one ext4 or XFS."""

    # 0 is the file system at the bottom, and 1 the first of the mounts.
    level: int
    # A second simulated disk, a loop device on a `tmpfs`, or `zram`.
    device: Disk | str

    def __str__(self) -> str:
        return f"the journal of level {self.level} on {describe(self.device)}"


@dataclass
class Delay:
    """It begins with the first write or sync after `start_seconds`. Without a `sync_latency`, it is a stall."""

    start_seconds: float
    seconds: float
    sync_latency: str = ""

    def __str__(self) -> str:
        what = f"syncs of {self.sync_latency}" if self.sync_latency else "a stall"
        return f"{what} at {self.start_seconds:.2f} s for {self.seconds:.2f} s"


@dataclass
class Stack:
    # One of `DEFECTS`, or empty for a disk that is clearly fit.
    defect: str
    disk: Disk
    # From the bottom to the top.
    mounts: list[Mount]
    # `tmpfs`, `ramfs` or `zram`, in place of the simulated disk.
    memory: str = ""
    journal: Journal | None = None
    delay: Delay | None = None

    def __str__(self) -> str:
        device = describe(self.memory or self.disk)
        bottom = device if device.endswith("fs") else Mount(self.disk.file_system, self.disk.mount_options, [device])
        layers = " on ".join(map(str, [*reversed(self.mounts), bottom]))
        return "; ".join(str(part) for part in [layers, self.journal, self.delay] if part)

    def is_provable(self) -> bool:
        """Whether the defect can be seen without a power cut. A FUSE mount can hide any."""
        return self.defect not in UNPROVABLE_DEFECTS and not any(mount.kind in FUSE for mount in self.mounts)


def describe(device: Disk | str) -> str:
    if isinstance(device, str):
        return device
    lies = ", drops syncs" if "drop-syncs" in device.settings else ""
    return f"simulated, write-through {device.settings['write-through']}{lies}"


def has_mapper() -> bool:
    return "device-mapper" in Path("/proc/misc").read_text()


def can_add_zram() -> bool:
    control = ZRAM_CONTROL / "hot_add"
    # The mode of a file in sysfs applies to root too.
    return control.exists() and bool(control.stat().st_mode & stat.S_IRUSR)


def generate(seed: int, run_seconds: float) -> Stack:
    """An even seed gives a disk that is clearly fit. An odd one gives a disk of the same kind with one defect."""
    rng = random.Random(f"stack {seed}")
    defect = DEFECTS[seed // 2 % len(DEFECTS)] if seed % 2 else ""
    stack = Stack(defect, draw_disk(rng), draw_mounts(rng, defect))
    # Below another file system, btrfs turns a sync into dozens of writes in a row. Such a disk is not clearly fit.
    is_nested = any(mount.kind in FILE_SYSTEMS for mount in stack.mounts)
    if stack.disk.file_system == "btrfs" and (is_nested or "journal" in defect):
        stack.disk.file_system = "ext4"
    # The probes at the start and the last writes are short, so they get half of the delays.
    start = run_seconds * rng.choice([0, rng.uniform(0, 0.1), rng.uniform(0.9, 1), *(rng.random() for _ in range(3))])
    match defect:
        case "memory":
            stack.memory = draw_memory(rng, ["tmpfs", "ramfs", "zram"])
        case "nobarrier" if not any("barrier" in mount.options for mount in stack.mounts):
            settings = {**stack.disk.settings, "write-through": "no"}
            stack.disk = Disk(rng.choice(["ext4", "btrfs"]), settings, mount_options="nobarrier")
        case "lying disk":
            stack.disk.settings["drop-syncs"] = "1"
        case "stall":
            stack.delay = Delay(start, rng.uniform(1.5, 4))
        case "slowdown":
            seconds = run_seconds * rng.choice([rng.uniform(0.1, 0.3), 1])
            stack.delay = Delay(start, seconds, f"{rng.randint(150, 600)}ms")
        case "":
            stack.delay = rng.choice([None, Delay(start, 0.01), Delay(start, run_seconds, "800us")])
    stack.journal = draw_journal(rng, stack)
    return stack


def draw_disk(rng: random.Random) -> Disk:
    settings = {"sync-latency": f"{rng.randint(200, 600)}us", "write-through": rng.choice(["yes", "no"])}
    return Disk(rng.choice(list(FILE_SYSTEMS)), settings)


def draw_memory(rng: random.Random, kinds: list[str]) -> str:
    kind = rng.choice(kinds)
    return "tmpfs" if kind == "zram" and not can_add_zram() else kind


def draw_journal(rng: random.Random, stack: Stack) -> Journal | None:
    kinds = ["" if stack.memory else stack.disk.file_system, *(mount.kind for mount in stack.mounts)]
    levels = [level for level, kind in enumerate(kinds) if kind in ["ext4", "xfs"]]
    if not levels or ("journal" not in stack.defect and rng.random() < 0.7):
        return None
    disk = draw_disk(rng)
    if stack.defect == "lying journal":
        disk.settings["drop-syncs"] = "1"
    is_in_memory = stack.defect == "journal in memory"
    return Journal(rng.choice(levels), draw_memory(rng, ["tmpfs", "zram"]) if is_in_memory else disk)


def draw_mounts(rng: random.Random, defect: str) -> list[Mount]:
    def draw(kind: str, options: str = "") -> Mount:
        choices = ["direct", "mapper"] if kind in FILE_SYSTEMS else ["lower in memory"] if "overlay" in kind else []
        # A deleted image is a defect itself, and it makes the others harder to find.
        if kind in FILE_SYSTEMS and defect in ["memory", "volatile", "nobarrier"]:
            choices.append("image deleted")
        features = [feature for feature in [*choices, "covers a tmpfs"] if rng.random() < 0.25]
        features = [feature for feature in features if feature != "mapper" or has_mapper()]
        return Mount(kind, options or FUSE.get(kind, "defaults"), features)

    file_systems = list(FILE_SYSTEMS)
    while True:
        kinds = [rng.choice(["bind", "overlay", rng.choice(file_systems), rng.choice(list(FUSE))])
                 for _ in range(rng.randint(0, 3))]
        mounts = [draw(kind) for kind in kinds]
        # Each file system multiplies the syncs, so a disk below several is not clearly fit.
        if sum(kind in file_systems for kind in kinds) > {"memory": 2, "deleted image": 0}.get(defect, 1):
            continue
        match defect:
            case "volatile":
                mounts.append(draw("overlay", "volatile"))
            case "nobarrier" if rng.random() < 0.5:
                options = [("ext4", "nobarrier"), ("ext4", "barrier=0"), ("btrfs", "nobarrier")]
                mounts.append(draw(*rng.choice(options)))
            case "no flushes":
                # The writes stay in the page cache of the image.
                mounts.append(Mount(rng.choice(file_systems), features=["write through"]))
            case "FUSE without syncs":
                mounts.append(draw("fuse-overlayfs", "fsync=0"))
            case "deleted image":
                mounts.append(Mount(rng.choice(file_systems), features=["image deleted"]))
        rng.shuffle(mounts)
        if defect == "no shared map":
            # A file system above it would have its own page cache.
            mounts.append(draw(*rng.choice([("bindfs", "direct_io"), ("mergerfs", "cache.files=off")])))
        layers = [mount for mount in mounts if mount.kind != "bind"]
        if all(can_mount(upper, lower) for lower, upper in zip(layers, layers[1:], strict=False)):
            return mounts


def can_mount(upper: Mount, lower: Mount) -> bool:
    if upper.kind == "overlay":
        # The kernel rejects an upper directory on these.
        return lower.kind != "overlay" and lower.kind not in FUSE
    # These programs accept O_DIRECT, and then fail the writes.
    return not ("direct" in upper.features and lower.kind in ["mergerfs", "fuse-overlayfs"])


@contextlib.contextmanager
def delayed(device: Device, delay: Delay) -> Iterator[Future[float]]:
    """Plants the delay during the block. Afterwards the future has the seconds for which it was in effect."""
    ended = threading.Event()

    def plant() -> float:
        ended.wait(delay.start_seconds)
        device.control.write_text("freeze")
        try:
            while not device.count("blocked"):
                if ended.wait(0.002):
                    return 0
            began = time.monotonic()
            if delay.sync_latency:
                device.control.write_text(f"sync-latency {delay.sync_latency}\nthaw")
            ended.wait(delay.seconds)
            return time.monotonic() - began
        finally:
            device.control.write_text(f"sync-latency {device.disk.settings['sync-latency']}\nthaw")

    if not delay.start_seconds:
        # The thread could come too late for the first call.
        device.control.write_text("freeze")
    with ThreadPoolExecutor() as pool:
        try:
            yield pool.submit(plant)
        finally:
            ended.set()
