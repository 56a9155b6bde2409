"""Programs that a test starts and waits for, without ever sleeping: whatever they log wakes who waits, and so does what else
the test tells of.
"""

import collections
import contextlib
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any, Self, TypeVar

# Bounds every wait, in seconds. Generous: the machine may be busy.
PATIENCE = 120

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


class Program:
    """One of them. It can be started again after its end."""

    def __init__(self, name: str, words: list[str], tell: Callable[[], None], options: dict[str, Any]) -> None:
        self.name, self.words, self.tell, self.options = name, words, tell, options
        self.log: collections.deque[str] = collections.deque(maxlen=40)
        # Whether it is meant to be there.
        self.runs = False
        self.start()

    def start(self) -> None:
        self.child = subprocess.Popen(self.words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                      stderr=subprocess.STDOUT, **self.options)
        self.runs = True
        threading.Thread(target=self.listen, args=(self.child,), daemon=True).start()

    def listen(self, child: subprocess.Popen[bytes]) -> None:
        assert child.stdout
        for line in child.stdout:
            self.log.append(line.decode(errors="replace")[:400])
            self.tell()
        child.wait()
        self.tell()

    def end(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.runs:
            self.runs = False
            self.child.send_signal(how)
            try:
                self.child.wait(PATIENCE)
            except subprocess.TimeoutExpired:
                self.child.kill()
                raise

    def tail(self) -> str:
        return f"the end of {self.name}'s log:\n{''.join(self.log)}"


class Programs:
    """All of a test's. They end with it, the last one first."""

    def __init__(self) -> None:
        self.all: list[Program] = []
        self.changes, self.changed = 0, threading.Condition()

    def start(self, name: str, words: list[str], **options: Any) -> Program:
        self.all.append(Program(name, words, self.tell, options))
        return self.all[-1]

    def tell(self) -> None:
        """Something has happened: who waits looks again."""
        with self.changed:
            self.changes += 1
            self.changed.notify_all()

    def wait(self, what: str, ready: Callable[[], T]) -> T:
        """Until `ready` gives something."""
        deadline = time.monotonic() + PATIENCE
        while True:
            seen = self.changes
            if found := ready():
                return found
            for program in self.all:
                assert not program.runs or program.child.poll() is None, f"{program.name} has ended: not so that {what}"
            with self.changed:
                left = deadline - time.monotonic()
                assert self.changed.wait_for(lambda seen=seen: self.changes != seen, left), f"not in {PATIENCE} s: {what}"

    def tails(self) -> str:
        return "\n".join(program.tail() for program in self.all)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.ExitStack() as each:
            for program in self.all:
                each.callback(program.end)
