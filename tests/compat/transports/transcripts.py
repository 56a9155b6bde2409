#!/usr/bin/env python3
"""Sends the same frames to etcd and to Graven, on each kind of port. Graven must accept whatever etcd accepts there,
except for the floods that COMPATIBILITY.md lists. Graven's gRPC proxy is held to etcd's plain port.

usage: transcripts.py [--long] ETCD GRAVEN [CASE...]        needs openssl

--long    pauses that outlast every default timeout, about six minutes. Without it they last up to 12 s.

Each case says on which ports etcd refuses it, and that is checked too. No result depends on how long a server takes.
"""

import ctypes
import itertools
import socket
import ssl
import struct
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from graven_harness import certificates
from graven_harness import frames as h2
from graven_harness.frames import Client, Frame, Port, Refused, field
from graven_harness.member import Member
from graven_harness.processes import ProcessGroup, free_ports, wait_until

# etcd serves gRPC with net/http on the port `TLS`, and with grpc-go on the others.
PLAIN, TLS, GRPC_PLAIN, GRPC_TLS, PROXY = "plain", "TLS", "plain, gRPC only", "TLS, gRPC only", "proxy"
GRPC_GO = (PLAIN, GRPC_PLAIN, GRPC_TLS)
ALL = (*GRPC_GO, TLS, PROXY)

LONG = "--long" in sys.argv
# Longer than `--grpc-keepalive-timeout`, which is 1 s without --long.
PAUSE = 70 if LONG else 4
# Longer than the 10 s for a request, and with --long than the 5 min of an idle connection.
IDLE = 320 if LONG else 12
# etcd has timeouts of 2 and 5 min for some of these waits.
UNFINISHED = 70 if LONG else 12

LARGE_KEYS, LARGE_VALUE = 20, b"v" * 900_000
PING = Frame(h2.PING, 0, 0, b"12345678")
GET_VERSION = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n"
SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27

Run = Callable[[Port], None]


class Case(NamedTuple):
    run: Run
    ports: tuple[str, ...]
    etcd_refuses: tuple[str, ...]
    # The GOAWAY of a limit that only Graven has.
    flood: str
    # It mostly sleeps, so it runs beside the others.
    waits: bool


CASES: list[Case] = []


def case(ports: tuple[str, ...] = ALL, etcd_refuses: tuple[str, ...] = (), flood: str = "",
         waits: bool = False) -> Callable[[Run], None]:
    return lambda run: CASES.append(Case(run, ports, etcd_refuses, flood, waits))


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Refused(otherwise)


def own_key(port: Port, name: str) -> bytes:
    """Several ports lead to one store."""
    return f"{name} {port.number}".encode()


def require_own_frames(client: Client, stream: int) -> None:
    frame_starts = set(itertools.accumulate(map(len, client.payloads(stream)), initial=0))
    message_starts = set(itertools.accumulate(map(len, client.messages(stream)), initial=0))
    require(message_starts <= frame_starts, f"{len(message_starts - frame_starts)} messages begin within a frame")


@case()
def messages_begin_frames(port: Port) -> None:
    key = own_key(port, "frames")
    with Client(port, h2.LARGE_WINDOW) as client:
        client.put(key, b"past")
        stream = client.start(h2.WATCH, field(1, field(1, key) + field(3, 1)))
        client.expect(stream, b"past")
        sizes = [0, 1, 100, 3000, 5000, 16300, 16400, 40000] * 3
        for put in [client.start(h2.PUT, field(1, key) + field(2, b"v" * size)) for size in sizes]:
            client.finish(put)
        client.put(key, b"last")
        client.expect(stream, b"last")
        require_own_frames(client, stream)
        small = [message for message in client.messages(stream) if len(message) < 4000]
        require(set(small) <= set(client.payloads(stream)), "a small message is split")


@case()
def messages_begin_frames_after_a_closed_window(port: Port) -> None:
    with Client(port, 0) as client:
        stream = client.start(h2.WATCH, field(1, field(1, b"none")))
        client.write(stream, h2.prefixed(field(1, field(1, b"none"))) * 99)
        client.get()
        client.open_window(stream)
        client.read_until(lambda: len(client.messages(stream)) == 100, stream)
        require_own_frames(client, stream)


@case()
def trailers_end_a_response(port: Port) -> None:
    with Client(port) as client:
        for path, message, has_data in [(h2.RANGE, field(1, b"none"), True), (h2.RANGE_STREAM, field(1, b"none"), True),
                                        (h2.PUT, b"", False), ("/no/Method", b"", False)]:
            stream = client.start(path, message)
            client.read_until(lambda stream=stream: client.has_ended(stream))
            seen = [(frame.kind, frame.flags & h2.END_STREAM) for frame in client.received[stream]]
            expected = [(h2.HEADERS, 0), (h2.DATA, 0)] if has_data else []
            # net/http sends the headers of an error apart from its trailers.
            allowed = [expected, expected or [(h2.HEADERS, 0)]]
            require(seen[:-1] in allowed and seen[-1] == (h2.HEADERS, h2.END_STREAM), f"{path}: {seen}")


@case()
def requests_in_any_frames(port: Port) -> None:
    request = h2.prefixed(field(1, b"none"))
    with Client(port) as client:
        for parts in ([request], [bytes([byte]) for byte in request], [b"", request[:5], b"", request[5:]]):
            head = client.head(h2.RANGE)
            client.send(head, *(Frame(h2.DATA, 0, head.stream, part) for part in parts))
            client.send(Frame(h2.DATA, h2.END_STREAM, head.stream))
            client.finish(head.stream)


def ping(client: Client, count: int) -> None:
    expected = client.count(h2.PING) + count
    client.send(*[PING] * count)
    while (missing := expected - client.count(h2.PING)) > 0:
        for _ in range(missing):
            client.read()


@case(etcd_refuses=GRPC_GO)
def pings_without_calls(port: Port) -> None:
    with Client(port) as client:
        ping(client, 1000)
        client.get()


@case(etcd_refuses=GRPC_GO)
def pings_beside_a_watch(port: Port) -> None:
    with Client(port) as client:
        client.watch(b"none")
        ping(client, 1000)
        client.get()


@case()
def pings_between_calls(port: Port) -> None:
    with Client(port) as client:
        for _ in range(20):
            client.get()
            ping(client, 2)


@case(waits=True)
def pings_at_the_minimum_interval(port: Port) -> None:
    with Client(port) as client:
        client.watch(b"none")
        for _ in range(6):
            ping(client, 1)
            time.sleep(5.1 if LONG else 1.1)
        client.get()


@case((TLS,), waits=True)
def slow_pings_without_calls(port: Port) -> None:
    with Client(port) as client:
        for _ in range(6):
            ping(client, 1)
            time.sleep(30 if LONG else 1.1)
        client.get()


@case((TLS,), flood="too_many_control_frames")
def a_flood_of_pings(port: Port) -> None:
    with Client(port) as client:
        for _ in range(30):
            ping(client, 1000)


def after_unopened(port: Port, kind: int, payload: bytes) -> None:
    with Client(port) as client:
        watch = client.watch(key := own_key(port, "unopened"))
        for _ in range(3):
            client.send(Frame(kind, 0, client.skip_stream(), payload), Frame(kind, 0, 1000, payload))
            client.put(key, b"first")
        client.put(key, b"last")
        client.expect(watch, b"last")


@case(etcd_refuses=(TLS,))
def resets_of_unopened_streams(port: Port) -> None:
    after_unopened(port, h2.RESET, h2.CANCEL.to_bytes(4))


@case(etcd_refuses=(TLS,))
def window_updates_of_unopened_streams(port: Port) -> None:
    after_unopened(port, h2.WINDOW_UPDATE, (1000).to_bytes(4))


@case(etcd_refuses=(TLS,))
def data_of_unopened_streams(port: Port) -> None:
    after_unopened(port, h2.DATA, b"data")


@case()
def priorities_of_unopened_streams(port: Port) -> None:
    after_unopened(port, h2.PRIORITY, bytes(5))


@case()
def late_frames_of_closed_streams(port: Port) -> None:
    with Client(port) as client:
        canceled, finished = client.watch(b"none"), client.start(h2.RANGE, field(1, b"none"))
        client.finish(finished)
        for stream in (canceled, finished):
            reset = Frame(h2.RESET, 0, stream, h2.CANCEL.to_bytes(4))
            client.send(reset, reset, Frame(h2.DATA, 0, stream, b"late"))
            client.open_window(stream)
        client.get()


def after_frame(port: Port, frame: Callable[[int], Frame]) -> None:
    """A watch goes on after the frame, which is made from the watch's stream."""
    with Client(port) as client:
        watch = client.watch(key := own_key(port, "forbidden"))
        client.send(frame(watch))
        client.put(key, b"last")
        client.expect(watch, b"last")


@case(etcd_refuses=(TLS,))
def an_invalid_push_setting(port: Port) -> None:
    after_frame(port, lambda _: Frame(h2.SETTINGS, 0, 0, struct.pack(">HI", 2, 2)))


@case(etcd_refuses=(TLS,))
def an_invalid_frame_size_setting(port: Port) -> None:
    after_frame(port, lambda _: Frame(h2.SETTINGS, 0, 0, struct.pack(">HI", 5, 1 << 24)))


@case(etcd_refuses=(TLS,))
def a_push_from_the_client(port: Port) -> None:
    after_frame(port, lambda stream: Frame(h2.PUSH_PROMISE, h2.END_HEADERS, stream, (2).to_bytes(4)))


@case(etcd_refuses=(TLS,))
def a_stream_depends_on_itself(port: Port) -> None:
    after_frame(port, lambda stream: Frame(h2.PRIORITY, 0, stream, stream.to_bytes(4) + b"\0"))


@case(etcd_refuses=(TLS,))
def a_connection_window_above_the_maximum(port: Port) -> None:
    after_frame(port, lambda _: Frame(h2.WINDOW_UPDATE, 0, 0, ((1 << 31) - 1).to_bytes(4)))


@case(etcd_refuses=(TLS,))
def a_stream_window_above_the_maximum(port: Port) -> None:
    after_frame(port, lambda stream: Frame(h2.WINDOW_UPDATE, 0, stream, ((1 << 31) - 1).to_bytes(4)))


def get_with(client: Client, head: Frame) -> None:
    client.send(head, Frame(h2.DATA, h2.END_STREAM, head.stream, h2.prefixed(field(1, b"none"))))
    client.finish(head.stream)
    require(client.received[head.stream][-1].kind == h2.HEADERS and client.payloads(head.stream)[0][:1] == b"\0", "no response")


@case(etcd_refuses=(TLS,))
def a_request_depends_on_itself(port: Port) -> None:
    with Client(port) as client:
        head = client.head(h2.RANGE)
        get_with(client, head._replace(flags=head.flags | h2.HAS_PRIORITY, payload=head.stream.to_bytes(4) + b"\0" + head.payload))


@case(etcd_refuses=(TLS,))
def forbidden_headers(port: Port) -> None:
    with Client(port) as client:
        for name, value in [(":scheme", ""), ("te", "gzip"), ("keep-alive", "1"), ("proxy-connection", "close"),
                            ("transfer-encoding", "chunked"), ("upgrade", "h2c"), ("content-length", "1")]:
            get_with(client, client.head(h2.RANGE, {name: value}))


def beside_unread(port: Port, path: str, keys: int, count: int) -> None:
    """Together the responses exceed the 64 MiB at which a connection that is not read starts no more calls."""
    request = field(1, b"large 00") + field(2, b"large %02d" % keys)
    with Client(port) as client:
        unread = []
        for _ in range(count):
            unread.append(client.start(path, request))
            client.read_until(lambda: client.payloads(unread[-1]), unread[-1])
        client.put(b"small", b"v")
        client.get(b"small")
        for stream in (client.start(path, request), unread[0]):
            require(len(client.finish(stream)) > keys * len(LARGE_VALUE), "a response is incomplete")


@case((PLAIN, TLS, PROXY))
def calls_beside_unread_range_streams(port: Port) -> None:
    beside_unread(port, h2.RANGE_STREAM, LARGE_KEYS, 16)


@case((PLAIN, TLS, PROXY))
def calls_beside_unread_ranges(port: Port) -> None:
    beside_unread(port, h2.RANGE, 5, 17)


@case(waits=True)
def a_client_stops_reading_its_socket(port: Port) -> None:
    key = own_key(port, "paused")
    connection = port.dial()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    with Client(port, h2.LARGE_WINDOW, connection) as client, Client(port) as writer:
        stream = client.watch(key)
        for value in [b"v" * 100_000] * 20 + [b"last"]:
            writer.put(key, value)
        time.sleep(PAUSE)
        client.expect(stream, b"last")


@case((PLAIN, TLS), waits=True)
def a_pause_in_a_large_range(port: Port) -> None:
    with Client(port) as client:
        stream = client.start(h2.RANGE, field(1, b"large 00") + field(2, b"large 10"))
        time.sleep(PAUSE)
        require(len(client.finish(stream)) > 10 * len(LARGE_VALUE), "the response is incomplete")


@case((PLAIN, TLS), waits=True)
def a_pause_in_a_snapshot(port: Port) -> None:
    with Client(port) as client:
        stream = client.start(h2.SNAPSHOT, b"")
        time.sleep(PAUSE)
        client.open_window(stream)
        client.read_until(lambda: client.has_ended(stream))
        require(sum(map(len, client.payloads(stream))) > LARGE_KEYS * len(LARGE_VALUE), "the snapshot is incomplete")


@case(waits=True)
def packets_are_lost(port: Port) -> None:
    """A filter on the client's socket drops all that the server sends, so the server retransmits."""
    key = own_key(port, "lost")
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    with Client(port) as client, Client(port) as writer:
        stream = client.watch(key)
        client.socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(drop_all)))
        writer.put(key, b"last")
        time.sleep(PAUSE)
        client.socket.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
        client.expect(stream, b"last")


@case(waits=True)
def an_idle_connection(port: Port) -> None:
    with Client(port) as client:
        time.sleep(IDLE)
        client.get()


@case((*GRPC_GO, PROXY), waits=True)
def a_late_preface(port: Port) -> None:
    connection = port.dial()
    time.sleep(IDLE if port.kind == PLAIN else UNFINISHED)
    with Client(port, connection=connection) as client:
        client.get()


def http_with_pause(port: Port, first: bytes, seconds: int, rest: bytes) -> None:
    """Sends `first`, and after a pause `rest`. All requests in them must succeed."""
    connection = port.dial()
    if port.tls:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        connection = tls.wrap_socket(connection)
    with connection, connection.makefile("rb") as reader:
        connection.sendall(first)
        time.sleep(seconds)
        connection.sendall(rest)
        for _ in range((first + rest).count(b" HTTP/1.1\r\n")):
            head = list(iter(lambda: reader.readline().strip().lower(), b""))
            require(head[:1] == [b"http/1.1 200 ok"], f"the response {head}")
            reader.read(next((int(line[15:]) for line in head if line.startswith(b"content-length:")), 0))


@case((PLAIN, TLS), waits=True)
def a_late_http_request(port: Port) -> None:
    http_with_pause(port, b"", IDLE if port.kind == PLAIN else UNFINISHED, GET_VERSION)


@case((PLAIN, TLS), waits=True)
def a_pause_between_http_requests(port: Port) -> None:
    http_with_pause(port, GET_VERSION, IDLE, GET_VERSION)


@case((PLAIN, TLS), waits=True)
def a_pause_in_an_http_head(port: Port) -> None:
    http_with_pause(port, GET_VERSION[:30], UNFINISHED, GET_VERSION[30:])


@case((PLAIN, TLS), waits=True)
def a_pause_in_a_json_request(port: Port) -> None:
    head = b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n"
    http_with_pause(port, head + b'{"key":', IDLE, b'"aw=="}')


def start(server: str, is_graven: bool, directory: Path, pki: str, programs: ProcessGroup) -> list[Port]:
    tls = ssl.create_default_context(cafile=f"{pki}/ours.pem")
    tls.set_alpn_protocols(["h2"])
    timers = [] if LONG else ["--grpc-keepalive-timeout=1s", "--grpc-keepalive-min-time=1s"]
    flags = [f"--cert-file={pki}/server.pem", f"--key-file={pki}/server.key", *timers]
    # Memory is never short, whatever the machine has.
    flags += [f"--response-memory-bytes={4 << 30}"] if is_graven else []
    ports = []
    for kinds in ((PLAIN, TLS), (GRPC_PLAIN, GRPC_TLS)):
        plain, secure, http = free_ports(3)
        http_apart = [f"--listen-client-http-urls=http://127.0.0.1:{http}"] if GRPC_TLS in kinds else []
        Member(server, directory / str(plain), url=f"http://127.0.0.1:{plain}",
               more_urls=[f"https://127.0.0.1:{secure}"], group=programs).start(*flags, *http_apart)
        ports += [Port(kinds[0], plain, None), Port(kinds[1], secure, tls)]
    if is_graven:
        ports.append(Port(PROXY, free_ports(1)[0], None))
        programs.start("the proxy", [server, "grpc-proxy", "start", f"--listen-addr=127.0.0.1:{ports[-1].number}",
                                     f"--endpoints=127.0.0.1:{ports[0].number}", *timers])
    return ports


def serves(port: Port) -> bool:
    with Client(port) as client:
        client.put(b"ready", b"")
    return True


def outcome(run: Run, port: Port) -> str:
    """Why the server has refused the case. Empty if it has not."""
    try:
        run(port)
    except (Refused, OSError) as error:
        return f"{type(error).__name__}: {error}"
    return ""


def difference(case: Case, is_graven: bool, port: Port) -> str:
    refusal = outcome(case.run, port)
    etcd_refuses = (PLAIN if port.kind == PROXY else port.kind) in case.etcd_refuses
    if is_graven and case.flood:
        is_right = case.flood in refusal
    elif is_graven:
        is_right = etcd_refuses or not refusal
    else:
        is_right = etcd_refuses == bool(refusal)
    server = "Graven" if is_graven else "etcd"
    return "" if is_right else f"DIFFERENCE: {case.run.__name__}, {server}, {port.kind}: {refusal or 'accepted'}"


def compare(etcd: str, graven: str, cases: list[Case], directory: Path, programs: ProcessGroup) -> list[str]:
    pki = certificates.make(str(directory / "certificates"))
    ports = [(is_graven, port) for is_graven, server in ((False, etcd), (True, graven))
             for port in start(server, is_graven, directory, pki, programs)]
    for _, port in ports:
        wait_until(f"{port} serves", lambda port=port: serves(port), lambda error: isinstance(error, Refused | OSError))
        if port.kind == PLAIN:
            with Client(port) as client:
                for number in range(LARGE_KEYS):
                    client.put(b"large %02d" % number, LARGE_VALUE)
    runs = [(case, is_graven, port) for case in cases for is_graven, port in ports if port.kind in case.ports]
    with ThreadPoolExecutor(len(runs)) as pool:
        waiting = [pool.submit(difference, *run) for run in runs if run[0].waits]
        found = [difference(*run) for run in runs if not run[0].waits] + [future.result() for future in waiting]
    print(f"{len(cases)} cases, {len(runs)} transcripts")
    return [line for line in found if line]


def main() -> None:
    etcd, graven, *names = (argument for argument in sys.argv[1:] if argument != "--long")
    by_name = {case.run.__name__: case for case in CASES}
    cases = [by_name[name] for name in names] or CASES
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        differences = compare(etcd, graven, cases, Path(directory), programs)
    sys.exit("\n".join(differences) or None)


if __name__ == "__main__":
    main()
