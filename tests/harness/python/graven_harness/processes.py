"""Starts child processes for a test, and waits for conditions. `ProcessGroup.wait` does not sleep: it rechecks its
condition after each log line of a process and each call of `notify`. `wait_until` polls what no log line announces.
"""

import collections
import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self

# Bounds every wait, in seconds. Generous: the machine may be busy.
TIMEOUT = 120


_port_holders: list[socket.socket] = []


class CommandFailed(AssertionError):
    """A program has failed, or could not be run."""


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


def free_url(scheme: str = "http") -> str:
    return f"{scheme}://127.0.0.1:{free_ports(1)[0]}"


@contextlib.contextmanager
def temp_dir(parent: str | Path | None = None) -> Iterator[Path]:
    """Creates a temporary directory and removes it with its contents on exit."""
    path = tempfile.mkdtemp(prefix="graven-test-", dir=parent)
    try:
        yield Path(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)


def run(*args: object, **options: Any) -> str:
    """Runs a command, which must succeed, and returns its stdout."""
    command = [str(word) for word in args]
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if done.returncode != 0:
        raise CommandFailed(f"{' '.join(command)} exited with {done.returncode}: {done.stderr}{done.stdout}")
    return done.stdout


def wait_until[T](what: str, ready: Callable[[], T], retry_if: Callable[[Exception], bool] = lambda _: False, *,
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


class Process:
    """A child process that can be restarted after it stops. `options` are those of `subprocess.Popen`."""

    def __init__(self, name: str, args: list[str], notify: Callable[[], None], log_file: str | Path = os.devnull,
                 **options: Any) -> None:
        self.name, self.args, self.notify, self.log_file, self.options = name, args, notify, log_file, options
        # The last lines since the last start.
        self.log: collections.deque[str] = collections.deque(maxlen=10_000)
        self.expected_running = False

    def start(self) -> None:
        self.log = collections.deque(maxlen=self.log.maxlen)
        self.child = subprocess.Popen(self.args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                      stderr=subprocess.STDOUT, **self.options)
        self.expected_running = True
        self.reader = threading.Thread(target=self.read_log, args=(self.child, self.log), daemon=True)
        self.reader.start()

    def read_log(self, child: subprocess.Popen[bytes], log: collections.deque[str]) -> None:
        assert child.stdout
        with open(self.log_file, "wb", buffering=0) as file:
            for line in child.stdout:
                file.write(line)
                log.append(line.decode(errors="replace")[:400])
                self.notify()
        child.wait()
        self.notify()

    def stop(self, signum: signal.Signals = signal.SIGTERM, timeout: float | None = TIMEOUT) -> None:
        if self.expected_running:
            self.expected_running = False
            self.child.send_signal(signum)
            try:
                self.child.wait(timeout)
            except subprocess.TimeoutExpired:
                self.child.kill()
                raise

    def has_exited(self) -> bool:
        return self.child.poll() is not None

    def has_logged(self, text: str) -> bool:
        return text in "".join(self.log)

    def tail(self) -> str:
        return f"the end of {self.name}'s log:\n{''.join(list(self.log)[-40:])}"

    def proc_value(self, name: str) -> int:
        """A number from /proc, such as `RssAnon`. Memory is in KiB there."""
        text = Path(f"/proc/{self.child.pid}/status").read_text()
        return int(re.findall(rf"^{name}:\s+(\d+)", text, re.MULTILINE)[0])

    def cpu_seconds(self) -> float:
        user, system = Path(f"/proc/{self.child.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


class ProcessGroup:
    """All child processes of a test. They are stopped on exit, in reverse order. An exception prints their logs."""

    def __init__(self) -> None:
        self.processes: list[Process] = []
        self.changes, self.changed = 0, threading.Condition()

    def add(self, name: str, args: list[str], **options: Any) -> Process:
        self.processes.append(Process(name, args, self.notify, **options))
        return self.processes[-1]

    def start(self, name: str, args: list[str], **options: Any) -> Process:
        process = self.add(name, args, **options)
        process.start()
        return process

    def notify(self) -> None:
        """Wakes the waiters so that they recheck their conditions."""
        with self.changed:
            self.changes += 1
            self.changed.notify_all()

    def wait[T](self, what: str, ready: Callable[[], T]) -> T:
        """Waits until `ready` returns a truthy value, and returns that value."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            seen = self.changes
            if result := ready():
                return result
            for process in self.processes:
                assert not (process.expected_running and process.has_exited()), f"{process.name} exited before: {what}"
            with self.changed:
                remaining = deadline - time.monotonic()
                assert self.changes != seen or self.changed.wait(remaining), f"{TIMEOUT} s timeout: {what}"

    def wait_for_log(self, process: Process, *texts: str) -> None:
        try:
            self.wait(f"{process.name} logs {texts}", lambda: all(map(process.has_logged, texts)))
        except AssertionError as error:
            raise CommandFailed(f"{error}\n{process.tail()}") from None

    def tails(self) -> str:
        return "\n".join(process.tail() for process in self.processes)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, Exception):
            print(self.tails(), file=sys.stderr)
        with contextlib.ExitStack() as stack:
            for process in self.processes:
                stack.callback(process.stop)
