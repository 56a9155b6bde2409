"""Mounts a generated stack, cuts its power, and mounts what is left."""

import argparse
import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from . import devices, disks
from .devices import Device, Disk
from .processes import CommandFailed, temp_dir, wait_until
from .stacks import FUSE, ZRAM_CONTROL, Mount, Stack

# The smallest log of an XFS.
JOURNAL_BYTES = 64 << 20
# A cut can lose this much of a simulated disk.
CACHE = "64MiB"


class Machine:
    """`directory` is the top of the stack. Only the images of the simulated disks outlast a cut."""

    def __init__(self, stack: Stack, arguments: argparse.Namespace, layer: Path, images: Path, root: Path) -> None:
        self.stack, self.arguments, self.layer, self.images, self.root = stack, arguments, layer, images, root
        self.cleanup = contextlib.ExitStack()
        self.directory = root
        # The simulated disks, by their role: `data` or `journal`.
        self.devices: dict[str, Device] = {}
        self.is_new = True

    def start(self) -> None:
        directories = [self.mount_bottom(self.root / "bottom")]
        for level, mount in enumerate(self.stack.mounts, 1):
            # The kernel escapes the space in its list of mounts.
            directories.append(self.root / f"level {level}")
            self.mount_above(level, mount, *directories[-2:])
        self.directory = directories[-1]
        if not self.is_new:
            return
        disks.run(["sync", "--file-system", *reversed(directories)])
        for device in self.devices.values():
            sync(device.control.with_name("image"))
            sync(device.control.parent)
            self.cleanup.enter_context(device.limited(rested=True))

    def cut_power(self) -> None:
        """Then starts again, which raises `CommandFailed` if a file system is lost."""
        for device in self.devices.values():
            device.control.write_text("cut lost")
        self.cleanup.close()
        self.devices = {}
        self.is_new = False
        self.start()

    def mount_bottom(self, directory: Path) -> Path:
        memory, disk = self.stack.memory, self.stack.disk
        if memory in ["tmpfs", "ramfs"]:
            devices.mount(self.cleanup, ["-t", memory, "none"], directory)
        else:
            device = self.block_device("data", memory or disk, devices.IMAGE_BYTES)
            self.mount_file_system(0, Mount(disk.file_system, disk.mount_options), device, directory)
        return directory

    def mount_above(self, level: int, mount: Mount, below: Path, directory: Path) -> None:
        if "covers a tmpfs" in mount.features:
            devices.mount(self.cleanup, ["-t", "tmpfs", "none"], directory)
        if mount.kind in devices.FILE_SYSTEMS:
            self.mount_file_system(level, mount, self.loop_device(mount.features, below / "image"), directory)
            return
        options = [] if mount.options == "defaults" else [mount.options]
        if "overlay" in mount.kind:
            for name in ["lowerdir", "upperdir", "workdir"]:
                (below / name).mkdir(exist_ok=True)
                options.append(f"{name}={below / name}")
            if "lower in memory" in mount.features:
                devices.mount(self.cleanup, ["-t", "tmpfs", "none"], below / "lowerdir")
            source = ["-t", "overlay", "none"] if mount.kind == "overlay" else []
        else:
            (below / "source").mkdir(exist_ok=True)
            source = ["--bind"] * (mount.kind == "bind") + [str(below / "source")]
        if mount.kind == "mergerfs":
            options.append("minfreespace=1M")
        words = [*(["-o", ",".join(options)] if options else []), *source]
        if mount.kind in FUSE:
            self.mount_fuse(mount.kind, words, directory)
        else:
            devices.mount(self.cleanup, words, directory)

    def mount_fuse(self, program: str, words: list[str], directory: Path) -> None:
        if not shutil.which(program):
            raise CommandFailed(f"{program} is missing: install {', '.join(FUSE)}")
        directory.mkdir(exist_ok=True)
        # The process goes into the background, and ends with the mount.
        disks.run([*disks.priority(self.arguments), program, *words, directory])
        self.cleanup.callback(devices.unmount, directory)

    def mount_file_system(self, level: int, mount: Mount, device: str, directory: Path) -> None:
        making, options = [], mount.options
        if self.stack.journal and self.stack.journal.level == level:
            journal = self.block_device("journal", self.stack.journal.device, JOURNAL_BYTES)
            if mount.kind == "ext4" and self.is_new:
                disks.run(["mke2fs", "-q", "-b", "4096", "-O", "journal_dev", journal, "4096"])
            making = {"ext4": ["-b", "4096", "-J", f"device={journal}"], "xfs": ["-l", f"logdev={journal}"]}[mount.kind]
            options += f",{'journal_path' if mount.kind == 'ext4' else 'logdev'}={journal}"

        def make() -> bool:
            devices.make_file_system(mount.kind, device, *making)
            return True

        if self.is_new:
            # mkfs.btrfs looks at the files of all mounted loop devices, also while another machine has no power.
            wait_until(f"{device} has a file system", make, lambda error: "cannot check mount status" in str(error))
        devices.mount(self.cleanup, ["-t", mount.kind, "-o", options, device], directory)

    def block_device(self, role: str, kind: Disk | str, size: int) -> str:
        if kind == "zram":
            number = (ZRAM_CONTROL / "hot_add").read_text().strip()
            self.cleanup.callback((ZRAM_CONTROL / "hot_remove").write_text, number)
            Path(f"/sys/block/zram{number}/disksize").write_text(str(size))
            return f"/dev/zram{number}"
        if isinstance(kind, str):
            devices.mount(self.cleanup, ["-t", kind, "none"], self.root / role)
            return devices.attach(self.cleanup, self.root / role / "image", size, direct=False, write_through=False)
        backing = self.images / role
        if not self.is_new:
            return devices.attach(self.cleanup, backing / "image", size, direct=False, write_through=False)
        backing.mkdir()
        below = self.cleanup.enter_context(disks.storage(["--volatile", CACHE], self.arguments, self.layer, backing))
        write_through = kind.settings["write-through"] == "yes"
        loop = devices.attach(self.cleanup, below / "image", size, direct=True, write_through=write_through)
        self.devices[role] = Device(kind, self.root / "bottom", below / ".layer", Path("/sys/block", Path(loop).name))
        return loop

    def loop_device(self, features: list[str], image: Path) -> str:
        size = devices.IMAGE_BYTES * 3 // 4
        loop = devices.attach(self.cleanup, image, size, direct=False, write_through="write through" in features)
        if "direct" in features:
            # This fails on a file system without direct I/O, and the device stays buffered.
            disks.run(["losetup", "--direct-io=on", loop], codes=(0, 1))
        if "image deleted" in features:
            image.unlink()
        if "mapper" not in features:
            return loop
        name = f"graven-test-{Path(loop).name}"
        disks.run(["dmsetup", "create", name, "--table", f"0 {size // 512} linear {loop} 0"])
        self.cleanup.callback(disks.run, ["dmsetup", "remove", "--retry", name])
        disks.run(["dmsetup", "mknodes", name])
        return f"/dev/mapper/{name}"


@contextlib.contextmanager
def started(stack: Stack, arguments: argparse.Namespace, layer: Path) -> Iterator[Machine]:
    with temp_dir("/dev/shm") as images, temp_dir() as root:
        machine = Machine(stack, arguments, layer, images, root)
        with machine.cleanup:
            machine.start()
            yield machine


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
