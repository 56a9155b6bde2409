"""Sets up several kinds of storage and runs the tools that measure them. Shared by the scripts beside it."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import threading

ROOT = pathlib.Path(__file__).resolve().parents[3]

# Binary -> package. The FUSE layer is a release build too, because it shares the cores with the measured binaries.
BUILDS = {
    "graven": "graven-server",
    "graven-bench": "graven-bench",
    "graven-disk": "graven-tools",
    "gravenctl": "graven-tools",
    "gravenutl": "graven-tools",
    "graven-layer": "graven-layer",
}


class CommandFailed(Exception):
    """A command failed."""


def add_arguments(parser, programs):
    """Adds the options for the binaries and the plain disk."""
    for name in programs:
        parser.add_argument(f"--{name}", metavar="PROGRAM", help="instead of building it")
    parser.add_argument("--programs", metavar="DIR", help="a directory with all of them")
    parser.add_argument("--dir", default=tempfile.gettempdir(), help="a directory on the plain disk (%(default)s)")
    parser.add_argument("--chrt", action="store_true", help="real-time priority, for a machine that is not idle")


def find(arguments, programs):
    """Returns the paths of the binaries, building those that were not given."""
    if "graven-layer" in programs and (os.geteuid() != 0 or not os.path.exists("/dev/fuse")):
        raise CommandFailed("the layer needs root and /dev/fuse")
    found = {}
    for name in programs:
        given = getattr(arguments, name.replace("-", "_"))
        given = given or (arguments.programs and pathlib.Path(arguments.programs, name))
        found[name] = pathlib.Path(given).resolve() if given else build(name)
    return found


def build(name):
    command = ["cargo", "build", "--quiet", "--locked", "--release", "--package", BUILDS[name], "--bin", name]
    print(f"building {name}", file=sys.stderr)
    subprocess.run(command, cwd=ROOT, check=True)
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    return target / "release" / name


@contextlib.contextmanager
def temp_dir(parent):
    """Creates a temporary directory and removes it with its contents on exit."""
    path = tempfile.mkdtemp(prefix="graven-disk-test-", dir=parent)
    try:
        yield pathlib.Path(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)


@contextlib.contextmanager
def running(command, ready, **options):
    """Starts a process, yields the first truthy result of `ready` for an output line, and stops it on exit."""
    # Use a separate process group, so that Ctrl-C reaches only this script, which stops the processes in order.
    process = subprocess.Popen(command, text=True, start_new_session=True, **options)
    try:
        output = process.stdout or process.stderr
        lines = []
        for line in output:
            lines.append(line)
            found = ready(line)
            if found:
                break
        else:
            raise CommandFailed(f"{command[0]} exited: {''.join(lines[-3:]).strip()}")
        # Drain the log, or the process would block on a full pipe.
        threading.Thread(target=lambda: list(output), daemon=True).start()
        yield found
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(timeout=60)


@contextlib.contextmanager
def storage(settings, arguments, layer):
    """Yields a directory on the given storage: "disk", "tmpfs", or a FUSE layer with these settings."""
    with contextlib.ExitStack() as stack:
        if settings == "disk":
            yield stack.enter_context(temp_dir(arguments.dir))
        elif settings == "tmpfs":
            yield stack.enter_context(temp_dir("/dev/shm"))
        else:
            # Back the layer with memory and skip its syncs, so that only the injected delays count.
            backing, mounted = stack.enter_context(temp_dir("/dev/shm")), stack.enter_context(temp_dir("/tmp"))
            args = [*priority(arguments), layer, "mount", backing, mounted, "--backing-sync", "no", *settings]
            stack.enter_context(running(args, lambda line: "mounted" in line, stdout=subprocess.PIPE))
            yield mounted


@contextlib.contextmanager
def memory_limit(mebibytes):
    """Yields the words that run a command in a new memory cgroup below that of this process."""
    lines = pathlib.Path("/proc/self/cgroup").read_text().splitlines()
    own = [line.partition(":memory:")[2] for line in lines if ":memory:" in line]
    if not own:
        raise CommandFailed("the memory limit needs cgroup v1")
    group = pathlib.Path(tempfile.mkdtemp(prefix="graven-", dir=f"/sys/fs/cgroup/memory{own[0]}"))
    try:
        (group / "memory.limit_in_bytes").write_text(str(mebibytes << 20))
        yield ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def priority(arguments):
    return ["chrt", "-f", "30"] if arguments.chrt else []


def run(command, codes=(0,)):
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
    if process.returncode not in codes:
        last = errors.strip().splitlines()[-1:] or ["no error output"]
        raise CommandFailed(f"{' '.join(map(str, command))}: exit code {process.returncode}: {last[0]}")
    return out


def qualify(program, directory, args, arguments):
    """Runs `graven-disk qualify` and returns its JSON report and text output."""
    with temp_dir(tempfile.gettempdir()) as out:
        command = [*priority(arguments), program, "qualify", directory, "--allow-tmpfs", "--json", out / "disk.json", *args]
        # Exit codes 1 and 2 are verdicts, not errors.
        text = run(command, codes=(0, 1, 2))
        return json.loads((out / "disk.json").read_text()), text


@contextlib.contextmanager
def server(program, directory, arguments, launcher=()):
    """Starts a member with its data under a directory and yields its client address."""
    any_port = "http://127.0.0.1:0"
    args = ["--data-dir", directory / "data", "--listen-client-urls", any_port, "--advertise-client-urls", any_port]
    command = [*launcher, *priority(arguments), program, *args, "--listen-peer-urls", any_port]

    def address(line):
        return "serving client traffic" in line and json.loads(line)["address"]

    with running(command, address, stderr=subprocess.PIPE, stdout=None) as found:
        yield found


def puts(program, address, clients, seconds, arguments):
    """Returns the puts per second of `graven-bench put` with its defaults."""
    with temp_dir(tempfile.gettempdir()) as out:
        args = ["--endpoints", address, "--clients", str(clients), "--duration", f"{seconds}s"]
        run([*priority(arguments), program, "put", *args, "--json", out / "load.json"])
        return json.loads((out / "load.json").read_text())["results"]["per_second"]


def main(body):
    """Runs a script's main function. Exits with 2 if a command failed and with 130 after Ctrl-C."""
    # Treat SIGTERM like Ctrl-C, so that cleanup runs.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(body())
    except CommandFailed as error:
        print(f"{pathlib.Path(sys.argv[0]).name}: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
