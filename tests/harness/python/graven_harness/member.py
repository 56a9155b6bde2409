"""A member of Graven or etcd: its flags, its process, and clients of it."""

import base64
import http.client
import json
import re
import signal
import ssl
import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Any, Self

from .paths import ETCD_BIN
from .processes import TIMEOUT, ProcessGroup, free_url, run

AS_ROOT = ["--user=root:secret"]
# For etcdctl and gravenctl on a busy machine.
TIMEOUTS = ["--dial-timeout=300s", "--command-timeout=300s"]


class RequestFailed(OSError):
    """The member responded with another status than 200."""


def b64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def metric_values(page: str, name: str) -> dict[str, float]:
    """The series of one metric on a `/metrics` page, by the text of their labels: `To="a"`, or empty."""
    series = re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", page, re.MULTILINE)
    return {labels: float(value) for labels, value in series}


@dataclass(eq=False)
class Member:
    """A member on loopback. `with` starts it, waits until it is ready, and stops it.

    A member that needs more control gets a `group`, which stops it, and is started with `start`.
    """

    program: str | Path
    data_dir: Path
    # For every start. Of two flags with the same name, the later one counts.
    flags: Sequence[str] = ()
    _: KW_ONLY
    name: str = "default"
    url: str = field(default_factory=free_url)
    # Further URLs for clients, which are not advertised.
    more_urls: Sequence[str] = ()
    peer_url: str = field(default_factory=free_url)
    group: ProcessGroup = field(default_factory=ProcessGroup)
    # The words before the program, such as `chrt -f 30`.
    launcher: Sequence[str] = ()
    # For `Process`, such as `env` and `cwd`.
    options: dict[str, Any] = field(default_factory=dict)
    # For requests to an HTTPS `url`.
    tls: ssl.SSLContext | None = None
    # The seconds that a request may take.
    timeout: float | None = TIMEOUT
    bench_program: str | Path = "graven-bench"

    def __post_init__(self) -> None:
        self.endpoint = self.url.partition("://")[2]
        self.headers: dict[str, str] = {}
        self.process = self.group.add(f"the member in {self.data_dir}", [], **self.options)

    def identity(self, cluster: Sequence[Member] = ()) -> list[str]:
        """The flags that a restore shares with a start. Without `cluster` the default peer URL is advertised."""
        flags = [f"--name={self.name}", f"--data-dir={self.data_dir}"]
        if cluster:
            peers = ",".join(f"{member.name}={member.peer_url}" for member in cluster)
            flags += [f"--initial-advertise-peer-urls={self.peer_url}", f"--initial-cluster={peers}"]
        return flags

    def command(self, *flags: str, cluster: Sequence[Member] = ()) -> list[str]:
        urls = [f"--listen-client-urls={','.join([self.url, *self.more_urls])}", f"--advertise-client-urls={self.url}",
                f"--listen-peer-urls={self.peer_url}"]
        return [*self.launcher, str(self.program), *self.identity(cluster), *urls, *self.flags, *flags]

    def start(self, *flags: str, cluster: Sequence[Member] = ()) -> None:
        """Does not wait, because a member of a cluster becomes ready only together with others."""
        self.process.args = self.command(*flags, cluster=cluster)
        self.process.start()

    def wait_until_ready(self, *also_logged: str) -> None:
        self.group.wait_for_log(self.process, "ready to serve client requests", *also_logged)

    def stop(self, signum: signal.Signals = signal.SIGTERM, timeout: float | None = TIMEOUT) -> None:
        self.process.stop(signum, timeout)

    def __enter__(self) -> Self:
        self.start()
        try:
            self.wait_until_ready()
        except BaseException:
            self.stop(signal.SIGKILL)
            raise
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, Exception):
            print(self.process.tail(), file=sys.stderr)
        self.stop()

    def send(self, method: str, path: str, body: str | None = None) -> str:
        """Each request has its own connection, so threads can share the member."""
        connection = (http.client.HTTPSConnection(self.endpoint, timeout=self.timeout, context=self.tls) if self.tls
                      else http.client.HTTPConnection(self.endpoint, timeout=self.timeout))
        with closing(connection):
            connection.request(method, path, body, self.headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status != 200:
            raise RequestFailed(f"{path} {(body or '')[:1000]} failed with {response.status}: {text}")
        return text

    def request(self, path: str, /, **body: object) -> Any:
        """Calls the JSON gateway, which is faster than starting etcdctl."""
        return json.loads(self.send("POST", f"/v3/{path}", json.dumps(body)))

    def metric(self, name: str) -> float:
        """The value of a metric without labels."""
        return metric_values(self.send("GET", "/metrics"), name)[""]

    def log_in(self, password: str = "secret") -> None:
        """Later requests are root's."""
        self.headers = {"Authorization": self.request("auth/authenticate", name="root", password=password)["token"]}

    def revision(self) -> int:
        return int(self.request("kv/range", key=b64("x"))["header"]["revision"])

    def count(self, **options: bool) -> tuple[int, int]:
        """The number of keys, and the revision."""
        found = self.request("kv/range", key=b64("\0"), range_end=b64("\0"), count_only=True, **options)
        return int(found.get("count", 0)), int(found["header"]["revision"])

    def etcdctl(self, *args: object) -> str:
        user = AS_ROOT if self.headers else []
        return run(ETCD_BIN / "etcdctl", f"--endpoints={self.endpoint}", *TIMEOUTS, *user, *args)

    def bench(self, *args: object) -> str:
        return run(self.bench_program, *args, f"--endpoints={self.endpoint}")

    def fill(self, keys: int, value_bytes: int, *more: str, seed: int = 1) -> None:
        """Writes keys in transactions of 100 adjacent keys, at positions chosen by the seed."""
        self.bench("txn-put", "--operations=100", f"--total={max(1, keys // 100)}", f"--key-space={9 * 10**11}",
                   f"--value-size={value_bytes}", "--warm-up=0", "--clients=4", f"--seed={seed}", *more)
