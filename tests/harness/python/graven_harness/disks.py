"""Sets up several kinds of storage and runs the tools that measure them."""

import argparse
import contextlib
import json
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from .member import Member
from .paths import REPOSITORY
from .processes import CommandFailed, ProcessGroup, temp_dir

# Binary -> package. The FUSE layer is a release build too, because it shares the cores with the measured binaries.
BUILDS = {
    "graven": "graven-server",
    "graven-bench": "graven-bench",
    "graven-compare": "graven-bench",
    "graven-disk": "graven-tools",
    "gravenctl": "graven-tools",
    "gravenutl": "graven-tools",
    "graven-layer": "graven-layer",
}
# So that Ctrl-C reaches only the script, which stops the processes in order.
OWN_SESSION = {"start_new_session": True}


def add_arguments(parser: argparse.ArgumentParser, programs: list[str]) -> None:
    """Adds the options for the binaries and the plain disk."""
    for name in programs:
        parser.add_argument(f"--{name}", metavar="PROGRAM", help="instead of building it")
    parser.add_argument("--programs", metavar="DIR", help="a directory with all of them")
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="a directory on the plain disk (%(default)s)")
    parser.add_argument("--chrt", action="store_true", help="real-time priority, for a machine that is not idle")


def find(arguments: argparse.Namespace, programs: list[str]) -> dict[str, Path]:
    """Returns the paths of the binaries, building those that were not given."""
    if "graven-layer" in programs and (os.geteuid() != 0 or not os.path.exists("/dev/fuse")):
        raise CommandFailed("the layer needs root and /dev/fuse")
    found = {}
    for name in programs:
        given = getattr(arguments, name.replace("-", "_"))
        given = given or (arguments.programs and Path(arguments.programs, name))
        found[name] = Path(given).resolve() if given else build(name)
    return found


def build(name: str) -> Path:
    command = ["cargo", "build", "--quiet", "--locked", "--release", "--package", BUILDS[name], "--bin", name]
    if name == "graven-compare":
        command.append("--features=compare")
    print(f"building {name}", file=sys.stderr)
    subprocess.run(command, cwd=REPOSITORY, check=True)
    target = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target"))
    return target / "release" / name


@contextlib.contextmanager
def storage(settings: str | list[str], arguments: argparse.Namespace, layer: Path,
            backing: Path | None = None) -> Iterator[Path]:
    """Yields a directory on the given storage: "disk", "tmpfs", or a FUSE layer with these settings.

    The layer's files outlast it if they have a `backing` directory.
    """
    with contextlib.ExitStack() as stack:
        if settings == "disk":
            yield stack.enter_context(temp_dir(arguments.dir))
        elif settings == "tmpfs":
            yield stack.enter_context(temp_dir("/dev/shm"))
        else:
            # Back the layer with memory and skip its syncs, so that only the injected delays count.
            backing = backing or stack.enter_context(temp_dir("/dev/shm"))
            mounted = stack.enter_context(temp_dir("/tmp"))
            args = [str(layer), "mount", str(backing), str(mounted), "--backing-sync", "no", *settings]
            group = stack.enter_context(ProcessGroup())
            process = group.start("the layer", [*priority(arguments), *args], **OWN_SESSION)
            group.wait_for_log(process, f"{backing.name} on ")
            yield mounted


@contextlib.contextmanager
def cgroup(controller: str, files: dict[str, str]) -> Iterator[list[str]]:
    """Yields the words that run a command in a new cgroup below that of this process. `files` are its settings."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    own = [path for _, controllers, path in lines if controller in controllers.split(",")]
    if not own:
        raise CommandFailed(f"the {controller} limit needs cgroup v1")
    group = Path(tempfile.mkdtemp(prefix="graven-", dir=f"/sys/fs/cgroup/{controller}{own[0]}"))
    try:
        for name, text in files.items():
            (group / name).write_text(text)
        yield ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def memory_limit(mebibytes: int) -> contextlib.AbstractContextManager[list[str]]:
    return cgroup("memory", {"memory.limit_in_bytes": str(mebibytes << 20)})


def priority(arguments: argparse.Namespace) -> list[str]:
    return ["chrt", "-f", "30"] if arguments.chrt else []


def run(command: Sequence[str | Path], codes: Sequence[int] = (0,), writes: Path | None = None) -> str:
    """Runs a command to completion and returns its stdout."""
    # Use a separate process group, so that on Ctrl-C it gets a single signal from this script and time to clean up.
    process = subprocess.Popen(
        command, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE, start_new_session=True
    )
    try:
        out, errors = process.communicate()
    except BaseException:
        process.send_signal(signal.SIGINT)
        process.communicate()
        raise
    if process.returncode not in codes or (writes and not writes.exists()):
        last = errors.strip().splitlines()[-1:] or ["no error output"]
        raise CommandFailed(f"{' '.join(map(str, command))}: exit code {process.returncode}: {last[0]}")
    return out


def qualify(program: Path, directory: Path, args: list[str], arguments: argparse.Namespace) -> tuple[Any, str]:
    """Runs `graven-disk qualify` and returns its JSON report and text output."""
    return report(program, ["qualify", directory, "--allow-tmpfs", *args], arguments)


def report(program: Path, words: Sequence[str | Path], arguments: argparse.Namespace) -> tuple[Any, str]:
    """Runs a command of graven-disk and returns its JSON report and text output."""
    with temp_dir() as out:
        # Exit codes 1 and 2 are verdicts, not errors.
        text = run([*priority(arguments), program, *words, f"--json={out}/disk.json"], (0, 1, 2), out / "disk.json")
        return json.loads((out / "disk.json").read_text()), text


def in_parallel(function: Callable[..., Any], jobs: Sequence[tuple[Any, ...]], lanes: int = 0) -> list[Any]:
    """Calls a function in child processes. After Ctrl-C, each gets one SIGTERM from the pool and cleans up."""

    def exit_once(*_: object) -> None:
        # A signal to the whole process group comes in addition to the pool's, and must not end the cleanup.
        signal.signal(signal.SIGTERM, lambda *_: None)
        sys.exit()

    def set_signals() -> None:
        signal.signal(signal.SIGINT, lambda *_: None)
        signal.signal(signal.SIGTERM, exit_once)

    with multiprocessing.get_context("fork").Pool(lanes or len(jobs), set_signals) as pool:
        results = pool.starmap_async(function, jobs, chunksize=1)
        # A child that is about to wait for a job can miss SIGTERM, so each exits when no job is left.
        pool.close()
        pool.join()
        return results.get()


def in_batches(function: Callable[..., Any], jobs: Sequence[tuple[Any, ...]], lanes: int) -> Iterator[Any]:
    """Runs start together, because the setup of one would disturb the measurement of another."""
    for at in range(0, len(jobs), lanes):
        print(f"{at} of {len(jobs)} runs are done", file=sys.stderr)
        yield from in_parallel(function, jobs[at:at + lanes])


def server(program: Path, directory: Path, arguments: argparse.Namespace, launcher: Sequence[str] = ()) -> Member:
    """A member with its data under a directory, for a `with` statement."""
    return Member(program, directory / "data", launcher=[*launcher, *priority(arguments)], options=OWN_SESSION)


def evict(directory: Path) -> None:
    """Removes the files of a stopped member from the page cache."""
    for path in filter(Path.is_file, directory.rglob("*")):
        with path.open("rb") as file:
            # The kernel keeps dirty pages.
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def puts(program: Path, address: str, clients: int, seconds: int, arguments: argparse.Namespace) -> float:
    """Returns the puts per second of `graven-bench put` with its defaults."""
    with temp_dir() as out:
        args = ["--endpoints", address, "--clients", str(clients), "--duration", f"{seconds}s"]
        run([*priority(arguments), program, "put", *args, "--json", out / "load.json"])
        return json.loads((out / "load.json").read_text())["results"]["per_second"]


def main(body: Callable[[], int]) -> None:
    """Runs a script's main function. Exits with 2 if a command failed and with 130 after Ctrl-C."""
    # Treat SIGTERM like Ctrl-C, so that cleanup runs.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(body())
    except CommandFailed as error:
        print(f"{Path(sys.argv[0]).name}: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
