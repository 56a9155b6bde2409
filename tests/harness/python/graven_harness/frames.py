"""An HTTP/2 client that sends the frames it is given, and keeps those that it receives."""

import collections
import socket
import ssl
from collections.abc import Callable
from typing import NamedTuple, Self

from .processes import TIMEOUT

DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE = range(9)
END_STREAM = ACK = 1
END_HEADERS, HAS_PRIORITY = 4, 32
CANCEL = 8
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DEFAULT_WINDOW, LARGE_WINDOW = 65535, 1 << 30
MAX_FRAME = 16384

PUT, RANGE, RANGE_STREAM = (f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "RangeStream"))
WATCH, SNAPSHOT = "/etcdserverpb.Watch/Watch", "/etcdserverpb.Maintenance/Snapshot"


class Refused(Exception):
    """The server has not done what the client relies on."""


class Port(NamedTuple):
    kind: str
    number: int
    tls: ssl.SSLContext | None

    def dial(self) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.number), TIMEOUT)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def secure(self, connection: socket.socket) -> socket.socket:
        return self.tls.wrap_socket(connection, server_hostname="localhost") if self.tls else connection


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes = b""

    def encode(self) -> bytes:
        return len(self.payload).to_bytes(3) + bytes([self.kind, self.flags]) + self.stream.to_bytes(4) + self.payload


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: bytes | int) -> bytes:
    """A field of a protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def prefixed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


class Client:
    def __init__(self, port: Port, stream_window: int = DEFAULT_WINDOW,
                 connection: socket.socket | None = None) -> None:
        self.port, self.socket = port, port.secure(connection or port.dial())
        self.reader = self.socket.makefile("rb")
        self.received: dict[int, list[Frame]] = collections.defaultdict(list)
        self.next_stream = 1
        # What the server lets the client send: the initial window of a stream, and the changes of each window.
        self.initial_window = DEFAULT_WINDOW
        self.credit: dict[int, int] = collections.defaultdict(int)
        settings = Frame(SETTINGS, 0, 0, b"\0\4" + stream_window.to_bytes(4))
        self.socket.sendall(PREFACE + settings.encode() + Frame(WINDOW_UPDATE, 0, 0, LARGE_WINDOW.to_bytes(4)).encode())
        self.read_until(lambda: self.count(SETTINGS) == 2)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, *frames: Frame) -> None:
        self.socket.sendall(b"".join(frame.encode() for frame in frames))

    def read(self) -> None:
        head = self.reader.read(9)
        if len(head) < 9:
            raise Refused("the connection is closed")
        frame = Frame(head[3], head[4], int.from_bytes(head[5:]), self.reader.read(int.from_bytes(head[:3])))
        if frame.kind == GOAWAY:
            raise Refused(f"GOAWAY {int.from_bytes(frame.payload[4:8])} {frame.payload[8:].decode()}")
        if frame.kind == WINDOW_UPDATE:
            self.credit[frame.stream] += int.from_bytes(frame.payload)
        elif frame.kind == PING and not frame.flags & ACK:
            self.send(frame._replace(flags=ACK))
        else:
            self.received[frame.stream].append(frame)
        if frame.kind == SETTINGS and not frame.flags & ACK:
            values = {frame.payload[at + 1]: frame.payload[at + 2:at + 6] for at in range(0, len(frame.payload), 6)}
            self.initial_window = int.from_bytes(values[4]) if 4 in values else self.initial_window
            self.send(Frame(SETTINGS, ACK, 0))

    def read_until(self, done: Callable[[], object], stream: int = 0) -> None:
        """Fails if `stream` ends first."""
        while not done():
            if stream and self.has_ended(stream):
                raise Refused(f"stream {stream} has ended with {self.received[stream][-1]}")
            self.read()

    def count(self, kind: int, stream: int = 0) -> int:
        return sum(frame.kind == kind for frame in self.received[stream])

    def has_ended(self, stream: int) -> bool:
        return any(frame.kind == RESET or frame.flags & END_STREAM for frame in self.received[stream][-2:])

    def payloads(self, stream: int) -> list[bytes]:
        return [frame.payload for frame in self.received[stream] if frame.kind == DATA]

    def messages(self, stream: int) -> list[bytes]:
        """The complete messages, with their prefixes."""
        rest, found = memoryview(b"".join(self.payloads(stream))), []
        while len(rest) >= (length := 5 + int.from_bytes(rest[1:5])):
            found.append(bytes(rest[:length]))
            rest = rest[length:]
        return found

    def skip_stream(self) -> int:
        self.next_stream += 2
        return self.next_stream - 2

    def head(self, path: str, changes: dict[str, str] | None = None) -> Frame:
        """The frame that opens the next stream. An empty value in `changes` leaves a field out."""
        fields = {":method": "POST", ":scheme": "https" if self.port.tls else "http", ":path": path,
                  ":authority": "localhost", "content-type": "application/grpc", "te": "trailers"} | (changes or {})
        block = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items() if value)
        return Frame(HEADERS, END_HEADERS, self.skip_stream(), block.encode())

    def write(self, stream: int, data: bytes, flags: int = 0) -> None:
        """Sends `data` as the windows allow, with `flags` on its last frame."""
        def window() -> int:
            return min(DEFAULT_WINDOW + self.credit[0], self.initial_window + self.credit[stream], MAX_FRAME)

        while data:
            self.read_until(window, stream)
            part, data = data[:window()], data[window():]
            self.send(Frame(DATA, 0 if data else flags, stream, part))
            self.credit[0] -= len(part)
            self.credit[stream] -= len(part)

    def start(self, path: str, message: bytes) -> int:
        head = self.head(path)
        self.send(head)
        self.write(head.stream, prefixed(message), 0 if path == WATCH else END_STREAM)
        return head.stream

    def finish(self, stream: int) -> bytes:
        """Opens the stream's window, and reads it to its end. Returns its messages."""
        self.open_window(stream)
        self.read_until(lambda: self.has_ended(stream))
        if not (messages := self.messages(stream)):
            raise Refused(f"no message: {self.received[stream]}")
        return b"".join(messages)

    def open_window(self, stream: int) -> None:
        self.send(Frame(WINDOW_UPDATE, 0, stream, (LARGE_WINDOW // 2).to_bytes(4)))

    def put(self, key: bytes, value: bytes) -> None:
        self.finish(self.start(PUT, field(1, key) + field(2, value)))

    def get(self, key: bytes = b"none") -> bytes:
        return self.finish(self.start(RANGE, field(1, key)))

    def watch(self, key: bytes) -> int:
        stream = self.start(WATCH, field(1, field(1, key)))
        self.read_until(lambda: self.messages(stream), stream)
        return stream

    def expect(self, stream: int, text: bytes) -> None:
        """Reads until `text` has arrived on the stream."""
        self.read_until(lambda: text in b"".join(self.payloads(stream)[-3:]), stream)
