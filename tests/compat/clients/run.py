#!/usr/bin/env python3
"""Erlang's eetcd, grpcio 1.51 and jetcd each watch a key over TLS, on etcd and on Graven, all at the same time. Each
must receive every event in order, and keep its connections.

usage: run.py CLIENTS ETCD GRAVEN [SECONDS]        CLIENTS is the directory of tests/compat/clients/install

The watches begin in the past, get a burst of events, stay quiet for SECONDS, and get another burst. The default of 130
covers jetcd's fourth ping, which is the first that a ping policy would reject.
"""

import contextlib
import os
import socket
import ssl
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import NamedTuple

from graven_harness import certificates
from graven_harness import frames as h2
from graven_harness.member import Member
from graven_harness.processes import Process, ProcessGroup, free_ports, wait_until

HERE = Path(__file__).resolve().parent

BURST = 100


class Relay:
    """Forwards connections to a port, and counts those that end. The clients would reconnect without a word."""

    def __init__(self, port: int) -> None:
        self.listener, self.port, self.ended = socket.create_server(("127.0.0.1", 0)), port, set[socket.socket]()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, server = self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.port))
            for ends in ((client, server), (server, client)):
                threading.Thread(target=self.forward, args=(client, *ends), daemon=True).start()

    def forward(self, client: socket.socket, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
        self.ended.add(client)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


class Watcher(NamedTuple):
    process: Process
    relay: Relay
    output: Path

    def values(self) -> list[str]:
        return self.output.read_text().splitlines()


def commands(clients: Path) -> dict[str, tuple[list[str], dict[str, str]]]:
    """The command and the variables of each client."""
    erlang, [plugins] = clients / "debian/usr/lib/erlang", clients.glob("debian/usr/lib/rabbitmq/lib/*/plugins")
    # Debian's script `erl` sets these to the paths of an installed Erlang.
    [erts] = erlang.glob("erts-*/bin")
    variables = {"ROOTDIR": str(erlang), "BINDIR": str(erts), "EMU": "beam", "PROGNAME": "erl",
                 "ESCRIPT_EMULATOR": f"{erts}/erlexec", "ERL_LIBS": str(plugins), "ERL_CRASH_DUMP_SECONDS": "0",
                 "ERL_FLAGS": "+S 1 +sbwt none"}
    return {
        "eetcd": ([f"{erlang}/bin/escript", f"{HERE}/watch.escript"], variables),
        "grpcio": (["python3.11", f"{HERE}/watch.py"], {"PYTHONPATH": f"{clients}/python"}),
        "jetcd": (["java", "-XX:TieredStopAtLevel=1", "-cp", f"{clients}/java/*", f"{HERE}/Watch.java"], {}),
    }


def put_burst(port: h2.Port, values: list[str]) -> None:
    with h2.Client(port) as client:
        for value in values:
            client.put(b"key", value.encode())


def start_server(program: str, directory: Path, pki: str, programs: ProcessGroup) -> h2.Port:
    [number], tls = free_ports(1), ssl.create_default_context(cafile=f"{pki}/ours.pem")
    tls.set_alpn_protocols(["h2"])
    member = Member(program, directory / str(number), url=f"https://127.0.0.1:{number}", group=programs)
    member.start(f"--cert-file={pki}/server.pem", f"--key-file={pki}/server.key")
    port = h2.Port("TLS", number, tls)

    def serves() -> bytes:
        with h2.Client(port) as client:
            return client.get()

    wait_until(f"{program} serves", serves, lambda error: isinstance(error, h2.Refused | OSError))
    return port


def run(clients: Path, servers: dict[str, str], seconds: int, directory: Path, programs: ProcessGroup) -> bool:
    pki, values = certificates.make(str(directory / "pki")), [f"value {number:06}" for number in range(3 * BURST)]
    ports = {name: start_server(program, directory, pki, programs) for name, program in servers.items()}
    watchers = []
    for server, port in ports.items():
        put_burst(port, values[:BURST])
        for name, (command, variables) in commands(clients).items():
            relay, output = Relay(port.number), directory / f"{name}-{server}"
            output.touch()
            arguments = [*command, f"127.0.0.1:{relay.listener.getsockname()[1]}", f"{pki}/ours.pem"]
            process = programs.start(f"{name} on {server}", ["sh", "-c", 'exec "$@" >"$0"', str(output), *arguments],
                                     env=os.environ | variables)
            watchers.append(Watcher(process, relay, output))

    def wait_for(count: int) -> None:
        wait_until(f"each watcher has event {count}",
                   lambda: all(one.process.has_exited() or values[count - 1] in one.values() for one in watchers))

    wait_for(BURST)
    for one in watchers:
        # Attempts to connect that have timed out do not count.
        one.relay.ended.clear()
    for start, pause in ((BURST, 0), (2 * BURST, seconds)):
        wait_for(start)
        time.sleep(pause)
        for port in ports.values():
            put_burst(port, values[start:start + BURST])
    wait_for(len(values))
    is_right = True
    for one in watchers:
        print(f"{one.process.name}: {len(one.values())} of {len(values)} events, {len(one.relay.ended)} connections ended")
        if one.values() != values or one.relay.ended or one.process.has_exited():
            print(f"FAILED; {one.process.tail()}")
            is_right = False
    return is_right


def main() -> None:
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    clients, etcd, graven, seconds = [*sys.argv[1:], "130"][:4]
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        is_right = run(Path(clients).resolve(), {"etcd": etcd, "Graven": graven}, int(seconds), Path(directory), programs)
    sys.exit(0 if is_right else 1)


if __name__ == "__main__":
    main()
