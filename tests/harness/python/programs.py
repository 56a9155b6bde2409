"""Starts child processes for a test, and waits for conditions. `ProcessGroup.wait` does not sleep: it rechecks its
condition after each log line of a process and each call of `notify`. `wait_until` polls what no log line announces.
"""

import collections
import contextlib
import re
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any, Self, TypeVar

# Bounds every wait, in seconds. Generous: the machine may be busy.
TIMEOUT = 120

T = TypeVar("T")


_port_holders: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Reserves ports until this process exits: a server with SO_REUSEADDR can listen on them, but the kernel assigns
    them to no other socket.
    """
    holders = [socket.socket() for _ in range(count)]
    for holder in holders:
        holder.bind(("127.0.0.1", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    _port_holders.extend(holders)
    return [holder.getsockname()[1] for holder in holders]


def wait_until(what: str, ready: Callable[[], T], retry_if: Callable[[Exception], bool] = lambda _: False, *,
               interval: float = 0.1, timeout: float = TIMEOUT) -> T:
    """Polls until `ready` returns a truthy value, and returns that value. `retry_if` selects exceptions to ignore."""
    deadline = time.monotonic() + timeout
    failure = ""
    while True:
        try:
            if result := ready():
                return result
        except Exception as error:
            if not retry_if(error):
                raise
            failure = f"\n{error}"
        assert time.monotonic() < deadline, f"{timeout} s timeout: {what}{failure}"
        time.sleep(interval)


def metric_values(page: str, name: str) -> dict[str, float]:
    """The series of one metric on a `/metrics` page, by the text of their labels: `To="a"`, or empty."""
    series = re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", page, re.MULTILINE)
    return {labels: float(value) for labels, value in series}


def member_flags(data_dir: object, *client_urls: str, peer_url: str = "") -> list[str]:
    """The flags of a single member. It advertises the first client URL, and `peer_url` if there is one."""
    peer = [f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster=default={peer_url}"] if peer_url else []
    return [f"--data-dir={data_dir}", f"--listen-client-urls={','.join(client_urls)}",
            f"--advertise-client-urls={client_urls[0]}", f"--listen-peer-urls={peer_url or 'http://127.0.0.1:0'}", *peer]


class Process:
    """A child process that can be restarted after it stops."""

    def __init__(self, name: str, args: list[str], notify: Callable[[], None], options: dict[str, Any]) -> None:
        self.name, self.args, self.notify, self.options = name, args, notify, options
        self.log: collections.deque[str] = collections.deque(maxlen=40)
        # Whether the process is expected to be running.
        self.expected_running = False
        self.start()

    def start(self) -> None:
        self.child = subprocess.Popen(self.args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                      stderr=subprocess.STDOUT, **self.options)
        self.expected_running = True
        threading.Thread(target=self.read_log, args=(self.child,), daemon=True).start()

    def read_log(self, child: subprocess.Popen[bytes]) -> None:
        assert child.stdout
        for line in child.stdout:
            self.log.append(line.decode(errors="replace")[:400])
            self.notify()
        child.wait()
        self.notify()

    def stop(self, signum: signal.Signals = signal.SIGTERM) -> None:
        if self.expected_running:
            self.expected_running = False
            self.child.send_signal(signum)
            try:
                self.child.wait(TIMEOUT)
            except subprocess.TimeoutExpired:
                self.child.kill()
                raise

    def tail(self) -> str:
        return f"the end of {self.name}'s log:\n{''.join(self.log)}"


class ProcessGroup:
    """All child processes of a test. They are stopped on exit, in reverse order."""

    def __init__(self) -> None:
        self.processes: list[Process] = []
        self.changes, self.changed = 0, threading.Condition()

    def start(self, name: str, args: list[str], **options: Any) -> Process:
        self.processes.append(Process(name, args, self.notify, options))
        return self.processes[-1]

    def notify(self) -> None:
        """Wakes the waiters so that they recheck their conditions."""
        with self.changed:
            self.changes += 1
            self.changed.notify_all()

    def wait(self, what: str, ready: Callable[[], T]) -> T:
        """Waits until `ready` returns a truthy value, and returns that value."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            seen = self.changes
            if result := ready():
                return result
            for process in self.processes:
                assert not process.expected_running or process.child.poll() is None, f"{process.name} exited before: {what}"
            with self.changed:
                remaining = deadline - time.monotonic()
                assert self.changed.wait_for(lambda seen=seen: self.changes != seen, remaining), f"{TIMEOUT} s timeout: {what}"

    def tails(self) -> str:
        return "\n".join(process.tail() for process in self.processes)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.ExitStack() as stack:
            for process in self.processes:
                stack.callback(process.stop)
