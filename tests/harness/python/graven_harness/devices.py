"""Simulated block devices: a file system on a loop device, whose image is in memory behind the FUSE layer."""

import argparse
import contextlib
import math
import random
import shutil
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from . import disks
from .processes import CommandFailed, ProcessGroup, temp_dir, wait_until

# The options keep a new file system from initializing itself during a measurement.
FILE_SYSTEMS = {"ext4": ["-E", "lazy_itable_init=0,lazy_journal_init=0"], "xfs": [], "btrfs": []}
IMAGE_BYTES = 4 << 30
TRAITS = ["plain", "latency", "byte limit", "operation limit", "byte credit", "sync credit", "stalls", "slowdown",
          "neighbor", "ignored flushes"]
# The file system, write-through, the trait, the KiB a second, and other settings. Each limits the bytes, because with
# group commit the latency alone does not limit the nodes.
SMALL_DISKS: list[tuple[str, str, str, int, dict[str, str]]] = [
    ("ext4", "no", "byte limit", 1100, {}),
    ("xfs", "yes", "byte limit", 900, {}),
    ("btrfs", "no", "byte limit", 7500, {}),
    ("ext4", "yes", "byte credit", 1000, {"byte-peak": "10MiB/s", "burst": "2s"}),
    ("xfs", "no", "one sync at a time", 900, {"parallel-syncs": "no"}),
    ("btrfs", "yes", "operation limit", 9000, {"sync-rate": "600/s"}),
    ("ext4", "yes", "operation limit", 1100, {"sync-rate": "300/s"}),
    ("xfs", "no", "latency", 900, {"sync-latency": "3ms", "jitter": "1ms"}),
    ("ext4", "no", "neighbor", 1100, {"neighbor": "50/s:3ms"}),
    ("xfs", "yes", "stalls", 1000, {"stall": "25ms/3s", "burst": "250ms"}),
]


@dataclass
class Disk:
    file_system: str
    # Those of graven-layer. With `write-through`, the kernel knows that the device needs no flushes.
    settings: dict[str, str]
    trait: str = "plain"
    # The size of the cluster that wants to use it.
    nodes: int = 100
    # Settings that change for good after `slowdown_seconds`.
    slowdown: dict[str, str] = field(default_factory=dict)
    slowdown_seconds: int = 0
    # Another process writes and syncs this much, with pauses of a second.
    neighbor_kib: int = 0
    mount_options: str = "defaults"


def generate(seed: int) -> Disk:
    """Any 30 consecutive seeds have each trait under each file system, except that XFS cannot omit its flushes."""
    rng = random.Random(seed)

    def between(low: float, high: float) -> int:
        return round(math.exp(rng.uniform(math.log(low), math.log(high))))

    trait = TRAITS[seed % len(TRAITS)]
    has_cache = rng.random() < 0.5 or trait == "ignored flushes"
    latency = between(5_000, 60_000) if trait == "latency" else between(700, 4_000)
    settings = {"seed": str(seed), "sync-latency": f"{latency}us", "jitter": f"{between(50, latency / 4)}us",
                "write-through": "no" if has_cache else "yes", "parallel-syncs": rng.choice(["yes", "yes", "no"])}
    disk = Disk(list(FILE_SYSTEMS)[seed % 3], settings, trait, rng.choice([100, 250, 500, 1000]))
    match trait:
        case "byte limit":
            settings["byte-rate"] = f"{between(2, 60)}MiB/s"
        case "operation limit":
            settings.update({"sync-rate": f"{between(60, 3000)}/s", "burst": "100ms"})
        case "byte credit":
            rate = between(500, 10_000)
            settings.update({"byte-rate": f"{rate}KiB/s", "byte-peak": f"{rate * between(4, 12)}KiB/s",
                             "burst": f"{between(3, 10)}s"})
        case "sync credit":
            rate = between(20, 300)
            settings.update({"sync-rate": f"{rate}/s", "sync-peak": f"{rate * between(4, 12)}/s",
                             "burst": f"{between(3, 10)}s"})
        case "stalls":
            settings["stall"] = f"{between(30, 4_000)}ms/{between(6, 25)}s"
        case "slowdown":
            disk.slowdown = {"sync-latency": f"{latency * between(3, 50)}us"}
            disk.slowdown_seconds = between(10, 35)
        case "neighbor" if rng.random() < 0.5:
            # On the host, where the kernel cannot see it.
            service = between(2, 30)
            settings["neighbor"] = f"{between(150, 700) // service}/s:{service}ms"
        case "neighbor":
            settings["byte-rate"] = f"{between(25, 125)}MiB/s"
            disk.neighbor_kib = 256 * between(2, 64)
        case "ignored flushes":
            settings["latency"] = "500us"
            disk.file_system = disk.file_system.replace("xfs", "ext4")
            disk.mount_options = "nobarrier"
    return disk


def generate_small(seed: int) -> Disk:
    """A disk that carries so few nodes that two cores suffice. Any ten consecutive seeds have each kind."""
    rng = random.Random(f"small {seed}")
    file_system, write_through, trait, kib, more = SMALL_DISKS[seed % len(SMALL_DISKS)]
    settings = {"seed": str(seed), "sync-latency": f"{rng.randint(500, 1500)}us", "write-through": write_through,
                "byte-rate": f"{kib * rng.uniform(0.9, 1.1):.0f}KiB/s", "burst": "1s"}
    return Disk(file_system, {**settings, **more}, trait)


class Device:
    """A mounted disk. It is as fast as memory, except within `limited`."""

    def __init__(self, disk: Disk, directory: Path, control: Path, sysfs: Path) -> None:
        self.disk, self.directory, self.control, self.sysfs = disk, directory, control, sysfs
        self.unlimited = dict(line.split() for line in self.status() if not line.startswith("#"))

    def status(self) -> list[str]:
        return self.control.read_text(encoding="utf-8").splitlines()

    def count(self, name: str) -> int:
        """One of the layer's counters, such as `bytes` or `syncs`."""
        return next(int(line.split()[2]) for line in self.status() if line.startswith(f"# {name} "))

    def used_bytes(self) -> int:
        """The size of the blocks that were ever written, and not discarded since."""
        return self.control.with_name("image").stat().st_blocks * 512

    def change(self, settings: dict[str, str]) -> None:
        self.control.write_text("".join(f"{name} {value}\n" for name, value in settings.items()), encoding="utf-8")

    @contextlib.contextmanager
    def limited(self, *, rested: bool) -> Iterator[None]:
        """A rested disk has all its credit, and its slowdown ahead. Any other is as it will be in the long run."""
        disk = self.disk
        with contextlib.ExitStack() as stack:
            group = stack.enter_context(ProcessGroup())
            stack.callback(self.change, self.unlimited)
            self.change(disk.settings if rested else {**disk.settings, **disk.slowdown, "rested": "no"})
            if rested and disk.slowdown:
                timer = threading.Timer(disk.slowdown_seconds, self.change, [disk.slowdown])
                timer.start()
                stack.callback(timer.cancel)
            if disk.neighbor_kib:
                job = (f"--name=neighbor --thread --rw=write --bs={disk.neighbor_kib}k --size=64m --direct=1 --fsync=1 "
                       "--thinktime=1s --time_based --runtime=1h")
                group.start("the neighbor", ["fio", *job.split()], cwd=self.directory, **disks.OWN_SESSION)
            yield


@contextlib.contextmanager
def mounted(disk: Disk, arguments: argparse.Namespace, layer: Path, size: int = IMAGE_BYTES) -> Iterator[Device]:
    with contextlib.ExitStack() as cleanup:
        below = cleanup.enter_context(disks.storage([], arguments, layer))
        directory = cleanup.enter_context(temp_dir())
        write_through = disk.settings.get("write-through") == "yes"
        # Without direct I/O, a loop device passes on one write at a time.
        loop = attach(cleanup, below / "image", size, direct=True, write_through=write_through)
        make_file_system(disk.file_system, loop)
        mount(cleanup, ["-o", disk.mount_options, loop], directory)
        yield Device(disk, directory, below / ".layer", Path("/sys/block", Path(loop).name))


def attach(cleanup: contextlib.ExitStack, image: Path, size: int, *, direct: bool, write_through: bool) -> str:
    """Creates a sparse image, and returns its loop device."""
    with image.open("wb") as file:
        file.truncate(size)
    loop = disks.run(["losetup", "--find", "--show", f"--direct-io={'on' if direct else 'off'}", image]).strip()
    cleanup.callback(disks.run, ["losetup", "--detach", loop])
    # The kernel keeps this setting for the next user of the device.
    cache = Path("/sys/block", Path(loop).name, "queue/write_cache")
    cleanup.callback(cache.write_text, "write back")
    cache.write_text("write through" if write_through else "write back")
    return loop


def make_file_system(file_system: str, device: str) -> None:
    if not shutil.which(f"mkfs.{file_system}"):
        raise CommandFailed(f"mkfs.{file_system} is missing: install e2fsprogs, xfsprogs and btrfs-progs")
    disks.run([f"mkfs.{file_system}", "-q", *FILE_SYSTEMS[file_system], device])


def mount(cleanup: contextlib.ExitStack, words: list[str], directory: Path) -> None:
    directory.mkdir(exist_ok=True)
    disks.run(["mount", *words, directory])
    cleanup.callback(unmount, directory)


def unmount(directory: Path) -> None:
    # A detached loop device keeps its image open for as long as any process has the device open.
    wait_until(f"{directory} is unmounted", lambda: disks.run(["umount", directory]) == "",
               lambda error: "busy" in str(error))
