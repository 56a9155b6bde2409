"""Shared helpers for the scripts in this directory: binary paths and running members.

Each script takes the server binary and, optionally, the directory of gravenctl, gravenutl and graven-bench.
GRAVEN_PEERS is where tests/compat/install has installed etcd.
"""

import base64
import http.client
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(REPOSITORY / "tests" / "programs"))
from programs import TIMEOUT, Process, ProcessGroup, free_ports  # noqa: E402

if len(sys.argv) not in (2, 3):
    sys.exit(f"usage: {sys.argv[0]} GRAVEN [DIRECTORY OF THE OTHER BINARIES]")
GRAVEN = Path(sys.argv[1]).resolve()
TOOLS = Path(sys.argv[2]).resolve() if sys.argv[2:] else GRAVEN.parent
GRAVENCTL, GRAVENUTL, BENCH = (TOOLS / name for name in ("gravenctl", "gravenutl", "graven-bench"))
BIN = Path(os.environ.get("GRAVEN_PEERS", REPOSITORY / "target" / "peers")).resolve() / "bin"
AS_ROOT = ["--user=root:secret"]
TIMEOUTS = ["--dial-timeout=300s", "--command-timeout=300s"]


def run(*args: object, env: dict[str, str] | None = None, cwd: Path | None = None) -> str:
    command = [str(word) for word in args]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=env, cwd=cwd)
    if done.returncode != 0:
        sys.exit(f"{' '.join(command)} exited with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Member:
    """A running member. Most requests use the JSON gateway, which is faster than starting etcdctl."""

    def __init__(self, program: Process, port: int) -> None:
        self.endpoint = f"127.0.0.1:{port}"
        self.program = program
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)
        self.headers: dict[str, str] = {}

    def ctl(self, *args: object) -> str:
        return run(BIN / "etcdctl", f"--endpoints={self.endpoint}", *TIMEOUTS, *AS_ROOT[: len(self.headers)], *args)

    def request(self, path: str, **body: Any) -> dict[str, Any]:
        self.connection.request("POST", f"/v3/{path}", json.dumps(body), self.headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != 200:
            sys.exit(f"{path} {body} failed with {response.status}: {text.decode()}")
        return json.loads(text)

    def log_in(self) -> None:
        self.headers = {"Authorization": self.request("auth/authenticate", name="root", password="secret")["token"]}

    def revision(self) -> int:
        return int(self.request("kv/range", key=b64("x"))["header"]["revision"])

    def bench(self, *args: object) -> str:
        return run(BENCH, *args, f"--endpoints={self.endpoint}")

    def fill(self, keys: int, value_bytes: int, *more: str) -> None:
        """Writes keys in transactions of 100 adjacent keys, at positions chosen by the seed."""
        self.bench("txn-put", "--operations=100", f"--total={max(1, keys // 100)}", f"--key-space={9 * 10**11}",
                   f"--value-size={value_bytes}", "--warm-up=0", "--clients=4", *more)


def environments(bins: Path, count: int) -> list[dict[str, str]]:
    """Returns one environment per member, with reserved ports for the member and its clients."""
    ports = free_ports(2 * count)
    return [
        {
            **os.environ,
            "PATH": f"{bins}:{os.environ['PATH']}",
            "ETCD_BCRYPT_COST": "4",
            "ETCD_LISTEN_PEER_URLS": f"http://127.0.0.1:{peer}",
            "ETCD_LISTEN_CLIENT_URLS": f"http://127.0.0.1:{client}",
            "ETCD_ADVERTISE_CLIENT_URLS": f"http://127.0.0.1:{client}",
            "ETCDCTL_ENDPOINTS": f"127.0.0.1:{client}",
            "ETCDCTL_DIAL_TIMEOUT": "300s",
        }
        for client, peer in zip(ports[:count], ports[count:], strict=True)
    ]


@contextmanager
def running(command: str, envs: list[dict[str, str]], directory: Path) -> Iterator[list[Member]]:
    """Starts a member in each environment, waits until all are ready, and stops them on exit."""
    with ProcessGroup() as programs:
        started = [programs.start(command, ["sh", "-c", f"exec {command}"], env=env, cwd=directory) for env in envs]
        waiting = list(started)

        def all_ready() -> bool:
            waiting[:] = [each for each in waiting if "ready to serve client requests" not in "".join(each.log)]
            return not waiting

        try:
            programs.wait("all members are ready", all_ready)
        except AssertionError as error:
            sys.exit(f"{error}\n{programs.tails()}")
        ports = [int(env["ETCDCTL_ENDPOINTS"].rsplit(":")[-1]) for env in envs]
        yield list(map(Member, started, ports))


@contextmanager
def member(program: Path, data_dir: Path, flags: str = "") -> Iterator[Member]:
    with running(f"'{program}' --data-dir='{data_dir}' {flags}", environments(BIN, 1), data_dir.parent) as [started]:
        yield started


@contextmanager
def temp_dir() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="graven-files-") as directory:
        yield Path(directory)


def make_links(directory: Path, programs: dict[str, Path]) -> Path:
    """Creates a directory of symlinks with the given names and targets."""
    directory.mkdir()
    for name, program in programs.items():
        (directory / name).symlink_to(program)
    return directory


def compare(what: str, expected: Any, found: Any) -> None:
    if expected == found:
        print(f"{what}: the same")
        return
    if isinstance(expected, dict):
        names = [name for name in expected | found if expected.get(name) != found.get(name)]
        sys.exit(f"{what}: DIFFERENCE in {names}\n{str(expected.get(names[0]))[:500]}\n{str(found.get(names[0]))[:500]}")
    sys.exit(f"{what}: DIFFERENCE\n{str(expected)[:500]}\n{str(found)[:500]}")
