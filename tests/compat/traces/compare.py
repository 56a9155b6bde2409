#!/usr/bin/env python3
"""Sends the same traced requests to etcd and Graven, and compares the spans that a collector receives: names, parents,
kinds, attributes, status and resource attributes. Graven's spans may have additional events.

usage: compare.py ETCD GRAVEN
"""

import os
import queue
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
from aetcd.rpc import rpc_pb2 as rpc
from graven_harness.member import Member
from graven_harness.processes import TIMEOUT, ProcessGroup, temp_dir

SERVICE = "opentelemetry.proto.collector.trace.v1.TraceService"
TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
CALLER = "00f067aa0ba902b7"
METADATA = (("traceparent", f"00-{TRACE}-{CALLER}-01"), ("tracestate", "vendor=1"))
GRAVEN_EVENTS = {"queue", "sync", "apply"}


def fields(data):
    """Yields (field number, value) for a protobuf message. Strings and nested messages are bytes."""

    def varint():
        nonlocal at
        number = shift = 0
        while True:
            byte = data[at]
            at += 1
            number |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return number

    at = 0
    while at < len(data):
        key = varint()
        kind = key & 7
        if kind == 0:
            yield key >> 3, varint()
            continue
        length = varint() if kind == 2 else {1: 8, 5: 4}[kind]
        value = data[at:at + length]
        at += length
        yield key >> 3, value if kind == 2 else int.from_bytes(value, "little")


def repeated(data, number):
    return [value for found, value in fields(data) if found == number]


def attributes(data, number):
    """Maps attribute names to (type, value). The port is masked because it differs between servers."""
    found = {}
    for attribute in repeated(data, number):
        name, value = dict(fields(attribute)).values()
        found[name.decode()] = "a port" if name == b"server.port" else next(fields(value), None)
    return dict(sorted(found.items()))


def spans(request):
    """Yields (span id, parent id, span contents without ids and timestamps)."""
    for resource in repeated(request, 1):
        details = attributes(repeated(resource, 1)[0], 1)
        for scope in repeated(resource, 2):
            library = repeated(repeated(scope, 1)[0], 1)[0].decode()
            for span in repeated(scope, 2):
                one = dict(fields(span))
                events = {repeated(event, 2)[0].decode() for event in repeated(span, 11)}
                yield one[2].hex(), one.get(4, b"").hex(), {
                    "name": one[5].decode(),
                    "trace": one[1].hex(),
                    "state": one.get(3),
                    "kind": one[6],
                    "attributes": attributes(span, 9),
                    "events": sorted(events - GRAVEN_EVENTS),
                    "status": dict(fields(one.get(15, b""))),
                    "flags": one.get(16),
                    "library": library,
                    "server": details,
                    "times": 0 < one[7] <= one[8],
                }


def send(channel):
    """Makes one call of each kind that has its own span, some that have none, and one that is rejected."""

    def call(path, request, response_type):
        method = channel.unary_unary(path, type(request).SerializeToString, response_type.FromString)
        try:
            return method(request, timeout=TIMEOUT, metadata=METADATA)
        except grpc.RpcError:
            return None

    def call_stream(path, first, then, response_type):
        """Sends one or two requests on a stream and reads the response to each."""
        requests = queue.Queue()
        method = channel.stream_stream(path, type(first).SerializeToString, response_type.FromString)
        stream = method(iter(requests.get, None), timeout=TIMEOUT, metadata=METADATA)
        for request in filter(None, (first, then)):
            requests.put(request)
            next(stream)
        requests.put(None)
        if then is None:
            for _ in stream:
                pass
        else:
            stream.cancel()


    def put(**more):
        return rpc.RequestOp(request_put=rpc.PutRequest(key=b"t", value=b"1", **more))

    call("/etcdserverpb.KV/Put", rpc.PutRequest(key=b"a", value=b"1"), rpc.PutResponse)
    call("/etcdserverpb.KV/Put", rpc.PutRequest(), rpc.PutResponse)
    call("/etcdserverpb.KV/Put", rpc.PutRequest(key=b"a", lease=99), rpc.PutResponse)
    call("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a", range_end=b"b", limit=3, keys_only=True), rpc.RangeResponse)
    call("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a", revision=99, serializable=True), rpc.RangeResponse)
    call("/etcdserverpb.KV/DeleteRange", rpc.DeleteRangeRequest(key=b"a"), rpc.DeleteRangeResponse)
    call("/etcdserverpb.KV/Txn", rpc.TxnRequest(compare=[rpc.Compare(key=b"c")], success=[put()]), rpc.TxnResponse)
    reading = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"r"))
    call("/etcdserverpb.KV/Txn", rpc.TxnRequest(success=[reading], failure=[reading, reading]), rpc.TxnResponse)
    call("/etcdserverpb.KV/Compact", rpc.CompactionRequest(revision=2, physical=True), rpc.CompactionResponse)
    call("/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=7, TTL=60), rpc.LeaseGrantResponse)
    call_stream("/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=7), None, rpc.LeaseKeepAliveResponse)
    call("/etcdserverpb.Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=7), rpc.LeaseTimeToLiveResponse)
    call("/etcdserverpb.Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=7), rpc.LeaseRevokeResponse)
    call("/etcdserverpb.Maintenance/Status", rpc.StatusRequest(), rpc.StatusResponse)
    create = rpc.WatchCreateRequest(key=b"w", range_end=b"x", progress_notify=True, prev_kv=True)
    cancel = rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=0))
    call_stream("/etcdserverpb.Watch/Watch", rpc.WatchRequest(create_request=create), cancel, rpc.WatchResponse)
    # The member reads the watch's reset before this request, and so before SIGTERM. Without METADATA it has no span.
    channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=TIMEOUT)


def exported_spans(program):
    """Runs the server `program` and returns a sorted description of the spans it exports."""
    requests = []
    handler = grpc.unary_unary_rpc_method_handler(lambda request, _: requests.append(request) or b"")
    collector = grpc.server(ThreadPoolExecutor(2))
    collector.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, {"Export": handler})])
    address = f"127.0.0.1:{collector.add_insecure_port('127.0.0.1:0')}"
    collector.start()
    with temp_dir() as directory, ProcessGroup() as programs:
        member = Member(program, directory / "data", group=programs)
        member.start("--enable-distributed-tracing", "--distributed-tracing-address", address,
                     "--distributed-tracing-instance-id", "m1", cluster=[member])
        with grpc.insecure_channel(member.endpoint) as channel:
            grpc.channel_ready_future(channel).result(TIMEOUT)
            send(channel)
    collector.stop(None)
    found = {span: (parent, details) for request in requests for span, parent, details in spans(request)}
    lines = []
    for parent, details in found.values():
        label = "the caller" if parent == CALLER else found[parent][1]["name"] if parent in found else f"unknown ({parent})"
        rest = ", ".join(f"{key} {value}" for key, value in sorted(details.items()) if key != "name")
        lines.append(f"{details['name']} below {label}: {rest}")
    return sorted(lines)


def main():
    """Exits with 1 on any difference."""
    started = time.monotonic()
    with ThreadPoolExecutor(2) as pool:
        etcd, graven = pool.map(exported_spans, sys.argv[1:3])
    assert len(etcd) > 20, f"etcd exported only {len(etcd)} spans"
    for name, ours, others in (("etcd", etcd, graven), ("graven", graven, etcd)):
        rest = list(others)
        for line in ours:
            if line in rest:
                rest.remove(line)
            else:
                print(f"DIFFERENCE: only {name}: {line}")
    print(f"{len(etcd)} spans of etcd, {len(graven)} of {os.path.basename(sys.argv[2])}, in {time.monotonic() - started:.1f} s")
    sys.exit(etcd != graven)


if __name__ == "__main__":
    main()
