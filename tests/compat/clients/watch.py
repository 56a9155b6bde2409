"""Watches the key "key" from revision 1 with grpcio, and prints each value. Arguments: HOST:PORT and the CA's file."""

import re
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import grpc

# A WatchRequest that creates the watcher.
CREATE = b"\x0a\x07\x0a\x03key\x18\x01"
# More often than --grpc-keepalive-min-time, which does not apply to this kind of port.
PINGS = [("grpc.keepalive_time_ms", 2000), ("grpc.http2.max_pings_without_data", 0)]


def requests() -> Iterator[bytes]:
    yield CREATE
    threading.Event().wait()


assert grpc.__version__.startswith("1.51."), grpc.__version__
channel = grpc.secure_channel(sys.argv[1], grpc.ssl_channel_credentials(Path(sys.argv[2]).read_bytes()), PINGS)
for response in channel.stream_stream("/etcdserverpb.Watch/Watch")(requests()):
    for value in re.findall(rb"value \d{6}", response):
        print(value.decode(), flush=True)
