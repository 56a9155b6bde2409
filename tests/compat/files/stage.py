"""What the scripts of this folder share: the programs, and members that run.

Each script takes the server, and the folder of gravenctl, gravenutl and graven-bench if that is another one. GRAVEN_PEERS
says where tests/compat/install has put etcd.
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
from programs import PATIENCE, Program, Programs, free_ports  # noqa: E402

if len(sys.argv) not in (2, 3):
    sys.exit(f"usage: {sys.argv[0]} GRAVEN [FOLDER OF THE OTHER PROGRAMS]")
GRAVEN = Path(sys.argv[1]).resolve()
TOOLS = Path(sys.argv[2]).resolve() if sys.argv[2:] else GRAVEN.parent
GRAVENCTL, GRAVENUTL, BENCH = (TOOLS / name for name in ("gravenctl", "gravenutl", "graven-bench"))
BIN = Path(os.environ.get("GRAVEN_PEERS", REPOSITORY / "target" / "peers")).resolve() / "bin"
ROOT = ["--user=root:secret"]
PATIENT = ["--dial-timeout=300s", "--command-timeout=300s"]


def run(*words: object, env: dict[str, str] | None = None, folder: Path | None = None) -> str:
    command = [str(word) for word in words]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=env, cwd=folder)
    if done.returncode != 0:
        sys.exit(f"{' '.join(command)} ended with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Member:
    """A member that runs, and the questions it is asked: in JSON, for there are many."""

    def __init__(self, program: Program, port: int) -> None:
        self.endpoint = f"127.0.0.1:{port}"
        self.program = program
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
        self.headers: dict[str, str] = {}

    def ctl(self, *words: object) -> str:
        return run(BIN / "etcdctl", f"--endpoints={self.endpoint}", *PATIENT, *ROOT[: len(self.headers)], *words)

    def ask(self, path: str, **body: Any) -> dict[str, Any]:
        self.connection.request("POST", f"/v3/{path}", json.dumps(body), self.headers)
        answer = self.connection.getresponse()
        text = answer.read()
        if answer.status != 200:
            sys.exit(f"{path} {body} ended with {answer.status}: {text.decode()}")
        return json.loads(text)

    def log_in(self) -> None:
        self.headers = {"Authorization": self.ask("auth/authenticate", name="root", password="secret")["token"]}

    def revision(self) -> int:
        return int(self.ask("kv/range", key=encoded("x"))["header"]["revision"])

    def bench(self, *words: object) -> str:
        return run(BENCH, *words, f"--endpoints={self.endpoint}")

    def fill(self, keys: int, value_bytes: int, *more: str) -> None:
        """Each transaction puts a hundred neighboring keys at a place that the seed decides."""
        self.bench("txn-put", "--operations=100", f"--total={max(1, keys // 100)}", f"--key-space={9 * 10**11}",
                   f"--value-size={value_bytes}", "--warm-up=0", "--clients=4", *more)


def environments(bins: Path, count: int) -> list[dict[str, str]]:
    """Have members listen where nobody else does, and clients ask there."""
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
        }
        for client, peer in zip(ports[:count], ports[count:], strict=True)
    ]


@contextmanager
def running(command: str, envs: list[dict[str, str]], folder: Path) -> Iterator[list[Member]]:
    """A member in each environment, all ready, and stopped at the end."""
    with Programs() as programs:
        started = [programs.start(command, ["sh", "-c", f"exec {command}"], env=env, cwd=folder) for env in envs]
        waiting = list(started)

        def all_serve() -> bool:
            waiting[:] = [each for each in waiting if "ready to serve client requests" not in "".join(each.log)]
            return not waiting

        try:
            programs.wait("they serve", all_serve)
        except AssertionError as error:
            sys.exit(f"{error}\n{programs.tails()}")
        ports = [int(env["ETCDCTL_ENDPOINTS"].rsplit(":")[-1]) for env in envs]
        yield list(map(Member, started, ports))


@contextmanager
def member(program: Path, data_dir: Path, flags: str = "") -> Iterator[Member]:
    with running(f"'{program}' --data-dir='{data_dir}' {flags}", environments(BIN, 1), data_dir.parent) as [started]:
        yield started


@contextmanager
def scratch() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="graven-files-") as folder:
        yield Path(folder)


def linked(folder: Path, programs: dict[str, Path]) -> Path:
    """A new folder that has programs by these names."""
    folder.mkdir()
    for name, program in programs.items():
        (folder / name).symlink_to(program)
    return folder


def compare(what: str, expected: Any, found: Any) -> None:
    if expected == found:
        print(f"{what}: the same")
        return
    if isinstance(expected, dict):
        names = [name for name in expected | found if expected.get(name) != found.get(name)]
        sys.exit(f"{what}: DIFFERENCE in {names}\n{str(expected.get(names[0]))[:500]}\n{str(found.get(names[0]))[:500]}")
    sys.exit(f"{what}: DIFFERENCE\n{str(expected)[:500]}\n{str(found)[:500]}")
