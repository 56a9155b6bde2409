"""Generates stacks of real mounts, with a stall or a slowdown at any moment. The truth is what was planted."""

import argparse
import contextlib
import random
import stat
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from . import devices, disks
from .devices import Device, Disk
from .processes import temp_dir

DEFECTS = ["stall", "volatile", "slowdown", "memory", "stall", "nobarrier", "slowdown", "memory", "stall", "no flushes"]
ZRAM_CONTROL = Path("/sys/class/zram-control")
# A disk is clearly unfit after a stall of this length, or if its syncs are slow for this share of the run.
MIN_STALL_SECONDS = 1.3
MIN_SLOW_SHARE = 0.04


@dataclass
class Mount:
    # `bind`, `overlay`, or a file system on a loop device.
    kind: str
    options: str = "defaults"
    features: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        details = [word for word in [self.options, *self.features] if word != "defaults"]
        return f"{self.kind} ({', '.join(details)})" if details else self.kind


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
    delay: Delay | None = None

    def __str__(self) -> str:
        device = self.memory or f"simulated, write-through {self.disk.settings['write-through']}"
        bottom = device if device.endswith("fs") else Mount(self.disk.file_system, self.disk.mount_options, [device])
        return " on ".join(map(str, [*reversed(self.mounts), bottom])) + (f"; {self.delay}" if self.delay else "")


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
    settings = {"sync-latency": f"{rng.randint(200, 600)}us", "write-through": rng.choice(["yes", "no"])}
    stack = Stack(defect, Disk(rng.choice(list(devices.FILE_SYSTEMS)), settings), draw_mounts(rng, defect))
    # Below another file system, btrfs turns a sync into dozens of writes in a row. Such a disk is not clearly fit.
    if stack.disk.file_system == "btrfs" and any(mount.kind in devices.FILE_SYSTEMS for mount in stack.mounts):
        stack.disk.file_system = "ext4"
    # The probes at the start and the last writes are short, so they get half of the delays.
    start = run_seconds * rng.choice([0, rng.uniform(0, 0.1), rng.uniform(0.9, 1), *(rng.random() for _ in range(3))])
    match defect:
        case "memory":
            stack.memory = rng.choice(["tmpfs", "ramfs", "zram"])
            if stack.memory == "zram" and not can_add_zram():
                stack.memory = "tmpfs"
        case "nobarrier" if all(mount.options == "defaults" for mount in stack.mounts):
            file_system = rng.choice(["ext4", "btrfs"])
            stack.disk = Disk(file_system, {**settings, "write-through": "no"}, mount_options="nobarrier")
        case "stall":
            stack.delay = Delay(start, rng.uniform(1.5, 4))
        case "slowdown":
            seconds = run_seconds * rng.choice([rng.uniform(0.1, 0.3), 1])
            stack.delay = Delay(start, seconds, f"{rng.randint(150, 600)}ms")
        case "":
            stack.delay = rng.choice([None, Delay(start, 0.01), Delay(start, run_seconds, "800us")])
    return stack


def draw_mounts(rng: random.Random, defect: str) -> list[Mount]:
    def draw(kind: str, options: str = "defaults") -> Mount:
        choices = {"bind": [], "overlay": ["lower in memory"]}.get(kind, ["direct", "image deleted", "mapper"])
        features = [feature for feature in [*choices, "covers a tmpfs"] if rng.random() < 0.25]
        return Mount(kind, options, [feature for feature in features if feature != "mapper" or has_mapper()])

    file_systems = list(devices.FILE_SYSTEMS)
    while True:
        mounts = [draw(rng.choice(["bind", "overlay", rng.choice(file_systems)])) for _ in range(rng.randint(0, 3))]
        # Each file system multiplies the syncs, so a disk below several is not clearly fit.
        if sum(mount.kind in file_systems for mount in mounts) > 1 + (defect == "memory"):
            continue
        if defect == "volatile":
            mounts.append(draw("overlay", "volatile"))
        elif defect == "nobarrier" and rng.random() < 0.5:
            mounts.append(draw(*rng.choice([("ext4", "nobarrier"), ("ext4", "barrier=0"), ("btrfs", "nobarrier")])))
        elif defect == "no flushes":
            # The writes stay in the page cache of the image.
            mounts.append(Mount(rng.choice(file_systems), features=["write through"]))
        rng.shuffle(mounts)
        # The kernel rejects an upper directory on another overlay.
        if "overlay overlay" not in " ".join(mount.kind for mount in mounts if mount.kind != "bind"):
            return mounts


@contextlib.contextmanager
def mounted(stack: Stack, arguments: argparse.Namespace, layer: Path) -> Iterator[tuple[Path, Device | None]]:
    """Yields the top directory, and the simulated disk if there is one."""
    with contextlib.ExitStack() as cleanup:
        root = cleanup.enter_context(temp_dir())
        device = None if stack.memory else cleanup.enter_context(devices.mounted(stack.disk, arguments, layer))
        directories = [device.directory if device else mount_memory(cleanup, stack, root / "bottom")]
        for level, mount in enumerate(stack.mounts):
            # The kernel escapes the space in its list of mounts.
            directories.append(root / f"level {level}")
            mount_above(cleanup, mount, *directories[-2:])
        disks.run(["sync", "--file-system", *reversed(directories)])
        if device:
            cleanup.enter_context(device.limited(rested=True))
        yield directories[-1], device


def mount_memory(cleanup: contextlib.ExitStack, stack: Stack, directory: Path) -> Path:
    if stack.memory != "zram":
        devices.mount(cleanup, ["-t", stack.memory, "none"], directory)
        return directory
    number = (ZRAM_CONTROL / "hot_add").read_text().strip()
    cleanup.callback((ZRAM_CONTROL / "hot_remove").write_text, number)
    Path(f"/sys/block/zram{number}/disksize").write_text(str(devices.IMAGE_BYTES))
    devices.make_file_system(stack.disk.file_system, f"/dev/zram{number}")
    devices.mount(cleanup, [f"/dev/zram{number}"], directory)
    return directory


def mount_above(cleanup: contextlib.ExitStack, mount: Mount, below: Path, directory: Path) -> None:
    if "covers a tmpfs" in mount.features:
        devices.mount(cleanup, ["-t", "tmpfs", "none"], directory)
    if mount.kind == "bind":
        (below / "bound").mkdir()
        source = ["--bind", f"{below}/bound"]
    elif mount.kind == "overlay":
        names = ["lowerdir", "upperdir", "workdir"]
        for name in names:
            (below / name).mkdir()
        if "lower in memory" in mount.features:
            devices.mount(cleanup, ["-t", "tmpfs", "none"], below / "lowerdir")
        source = ["-t", "overlay", "-o", ",".join(f"{name}={below / name}" for name in names), "none"]
    else:
        source = [block_device(cleanup, mount.features, below / "image")]
        devices.make_file_system(mount.kind, source[0])
    devices.mount(cleanup, ["-o", mount.options, *source], directory)


def block_device(cleanup: contextlib.ExitStack, features: list[str], image: Path) -> str:
    size = devices.IMAGE_BYTES * 3 // 4
    loop = devices.attach(cleanup, image, size, direct=False, write_through="write through" in features)
    if "direct" in features:
        # This fails on a file system without direct I/O, and the device stays buffered.
        disks.run(["losetup", "--direct-io=on", loop], codes=(0, 1))
    if "image deleted" in features:
        image.unlink()
    if "mapper" not in features:
        return loop
    name = f"graven-test-{Path(loop).name}"
    disks.run(["dmsetup", "create", name, "--table", f"0 {size // 512} linear {loop} 0"])
    cleanup.callback(disks.run, ["dmsetup", "remove", "--retry", name])
    disks.run(["dmsetup", "mknodes", name])
    return f"/dev/mapper/{name}"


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
