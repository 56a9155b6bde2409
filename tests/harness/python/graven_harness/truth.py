"""What a real member does on a simulated disk. Nothing here comes from graven-disk."""

import argparse
import base64
import contextlib
import json
import math
import signal
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from . import disks
from .devices import Device
from .machines import Machine
from .member import Member, b64
from .processes import CommandFailed, ProcessGroup, temp_dir, wait_until

# The load and the bounds of docs/reference/DISK.md.
SPEED = 2
BOUNDS = {"p99_us": 50e3, "longest_us": 1e6}
FAILED_EXCESS = 10
WRITES = ["lease renewal", "node status", "pod create", "pod update", "pod delete", "event create"]
# Graven writes a checkpoint at least once in this time.
SECONDS = 60
WARM_UP_SECONDS = 4
# The keys that are put before a power cut. Small segments are cheap to preallocate.
KEYS = 50
SMALL_LOG = "--wal-segment-bytes=4194304"


def new_member(program: Path, device: Device, arguments: argparse.Namespace) -> Member:
    member = disks.server(program, device.directory, arguments)
    if program.name == "etcd":
        # With real-time priority, etcd can hang at its start and keep all cores busy.
        member.launcher = []
    else:
        # The write path of ordinary servers and of all clusters, whatever this machine has.
        member.flags = ["--cores=8"]
    return member


@contextlib.contextmanager
def settled_member(program: Path, device: Device, arguments: argparse.Namespace) -> Iterator[Member]:
    """A member that has chosen its write method on the limited disk, and has finished preallocating its log."""
    member = new_member(program, device, arguments)
    with contextlib.ExitStack() as stack:
        with device.limited(rested=True):
            stack.enter_context(member)
        member.request("kv/put", key=b64("first"))
        written = [-math.inf]

        def is_quiet() -> bool:
            written.append(device.count("bytes"))
            return written[-1] - written[-2] < 128 << 10

        wait_until("the member stops writing", is_quiet, interval=1)
        yield member


def measure(program: Path, bench: Path, device: Device, arguments: argparse.Namespace) -> dict[str, Any]:
    """The figures of `control_plane` in the long run, and the puts of one client. Unflushed writes count as failed."""
    with settled_member(program, device, arguments) as member:
        syncs = device.count("syncs") + device.count("durable-writes")
        rate = puts(member, bench, device, 1, arguments)
        # One client has no group commit, so several seconds of puts need more syncs than that.
        is_durable = device.count("syncs") + device.count("durable-writes") - syncs > rate
        found = control_plane(member, bench, device, device.limited(rested=False), arguments)
    excess = found["excess"] if is_durable else FAILED_EXCESS
    return {**found, "puts_per_second": round(rate, 1), "durable": is_durable, "excess": excess}


def failure_over_a_cut(program: Path, machine: Machine, arguments: argparse.Namespace) -> str:
    """What goes wrong for a new member whose power is cut after its puts. Empty if it starts and keeps its keys."""
    member = disks.server(program, machine.directory, arguments)
    member.flags = [SMALL_LOG]
    failure = "does not start"
    try:
        with member:
            for number in range(KEYS):
                member.request("kv/put", key=b64(f"key {number}"), value=b64("value"))
            member.stop(signal.SIGKILL)
        failure = "loses its file system"
        machine.cut_power()
        failure = "does not start again"
        with member:
            kept, _ = member.count()
    except CommandFailed as error:
        return f"{failure} (...{str(error).strip()[-120:]})"
    return "" if kept == KEYS else f"keeps {kept} of {KEYS} keys"


def first_minute(program: Path, bench: Path, device: Device, arguments: argparse.Namespace) -> dict[str, Any]:
    """The disk is limited from the start, and the load does not wait until the member has preallocated its log."""
    with device.limited(rested=True), new_member(program, device, arguments) as member:
        return control_plane(member, bench, device, contextlib.nullcontext(), arguments)


def puts(member: Member, bench: Path, device: Device, clients: int, arguments: argparse.Namespace) -> float:
    """Puts a second. On a disk that stalls, they are counted over a whole period."""
    seconds = int(device.disk.settings.get("stall", "/6s").partition("/")[2].removesuffix("s"))
    with device.limited(rested=False):
        return disks.puts(bench, member.endpoint, clients, seconds, arguments)


def control_plane(member: Member, bench: Path, device: Device, limits: contextlib.AbstractContextManager[None],
                  arguments: argparse.Namespace) -> dict[str, Any]:
    """`limits` begin when the objects exist. `excess` is the highest ratio of a figure to its bound."""
    with temp_dir() as out, ProcessGroup() as group:
        # The rates do not depend on the pods, and long lists would measure the CPU.
        flags = [f"--nodes={device.disk.nodes}", "--pods-per-node=1", f"--speed={SPEED}", f"--duration={SECONDS}s",
                 f"--warm-up={WARM_UP_SECONDS}s", f"--endpoints={member.endpoint}", f"--json={out}/load.json"]
        command = [*disks.priority(arguments), str(bench), "kubernetes", "--allow-other-keys", *flags]
        load = group.start("the load", command, **disks.OWN_SESSION)
        created_last = {"key": b64("/registry/configmaps/"), "range_end": b64("/registry/configmaps0")}
        wait_until("objects exist", lambda: member.request("kv/range", count_only=True, **created_last).get("count"))
        with limits:
            time.sleep(WARM_UP_SECONDS - 1)
            before = recurring_bytes(member, device)
            time.sleep(SECONDS)
            written = recurring_bytes(member, device) - before
            time.sleep(2)
        wait_until("the load ends", load.has_exited)
        results = json.loads((out / "load.json").read_text())["results"]
    seconds = [one for kind in results["kinds"] if kind["name"] in WRITES for one in kind["timeline"]["intervals"]]
    micros = sorted(nanos // 1000 for second in seconds for nanos in samples(second["hdr"]))
    assert len(micros) == sum(second["count"] for second in seconds)
    found = {"p50_us": micros[len(micros) // 2], "p99_us": micros[len(micros) * 99 // 100], "longest_us": micros[-1],
             "failures": sum(failure["count"] for failure in results["failures"]),
             "device_bytes_per_second": written // SECONDS}
    excess = FAILED_EXCESS if found["failures"] else max(found[name] / bound for name, bound in BOUNDS.items())
    return {**found, "excess": round(excess, 3)}


def recurring_bytes(member: Member, device: Device) -> int:
    """Leaves out the zeros of Graven's new log segments, because an older member recycles its segments."""
    is_etcd = Path(member.program).name == "etcd"
    segments = [] if is_etcd else (member.data_dir / "member/wal").iterdir()
    return device.count("bytes") - sum(path.stat().st_size for path in segments)


def samples(hdr: str) -> Iterator[int]:
    """Decodes an HdrHistogram of three digits: ZigZag varints, of which a negative one skips empty buckets."""
    bucket = number = shift = 0
    for byte in zlib.decompress(base64.b64decode(hdr)[8:])[40:]:
        number |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            if number & 1:
                bucket += number >> 1
            else:
                exponent = max(0, bucket // 1024 - 1)
                yield from [(bucket - 1024 * exponent) << exponent] * (number >> 1)
            bucket += 1
            number = shift = 0
