#!/usr/bin/env python3
"""Connects with HTTP/2 implementations and addresses that the tours do not cover: etcd's Go client 3.5.0, gRPC's C core
with several endpoints and on a unix socket, nginx as a gRPC proxy, and a browser over TLS.

usage: run.py GO-CLIENT SERVER        with the Python of tests/compat/install; needs nginx, chromium and openssl

etcd 3.7.1 passes the same program.
"""

import queue
import subprocess
import sys
import tempfile
from pathlib import Path

import grpc
from aetcd import rpc
from graven_harness import certificates
from graven_harness.browser import Browser
from graven_harness.member import Member
from graven_harness.processes import TIMEOUT, ProcessGroup, free_ports

# It needs several frames and window updates in both directions.
LARGE = b"v" * (1 << 20)

# nginx keeps its connections to the member, so later calls depend on the state that earlier ones left.
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr notice;
events {}
http {
    access_log off; client_max_body_size 0;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    upstream member { server 127.0.0.1:MEMBER; keepalive 4; }
    server { listen 127.0.0.1:FRONT http2; location / { grpc_pass grpc://member; } }
}
"""

PAGE = """(async () => {
    const post = (path, body, signal) => fetch(`/v3/${path}`, {method: "POST", body: JSON.stringify(body), signal});
    const json = async (path, body) => (await post(path, body)).json();
    const [key, value] = [btoa("browser"), btoa("v".repeat(1 << 20))];
    const revision = (await json("kv/put", {key, value})).header.revision;
    const ranges = await Promise.all(Array.from({length: 8}, () => json("kv/range", {key})));

    const abort = new AbortController();
    const watch = await post("watch", {create_request: {key, start_revision: revision}}, abort.signal);
    const reader = watch.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; !text.includes(value); ) {
        const part = await reader.read();
        if (part.done) throw new Error("the watch has ended");
        text += part.value;
    }
    abort.abort();

    return {
        protocol: performance.getEntriesByType("navigation")[0].nextHopProtocol,
        values: ranges.every(range => range.kvs[0].value === value),
        health: (await (await fetch("/health", {headers: {"x-large": "x".repeat(40000)}})).json()).health,
        missing: (await fetch("/missing")).status,
        rejected: (await post("kv/put", {})).status,
    };
})()"""


def expect_equal(what: str, expected: object, got: object) -> None:
    assert expected == got, f"{what}: expected {repr(expected)[:300]}, got {repr(got)[:300]}"


def through_grpcio(target: str, *options: tuple[str, object]) -> None:
    with grpc.insecure_channel(target, options=[("grpc.enable_http_proxy", 0), *options]) as channel:
        grpc.channel_ready_future(channel).result(TIMEOUT)
        kv, requests = rpc.KVStub(channel), queue.SimpleQueue()
        watch = rpc.WatchStub(channel).Watch(iter(requests.get, None), timeout=TIMEOUT)
        requests.put(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"python")))
        expect_equal("a watch is created", True, next(watch).created)
        for value in (b"small", LARGE, b""):
            kv.Put(rpc.PutRequest(key=b"python", value=value), timeout=TIMEOUT)
            expect_equal("an event", value, next(watch).events[0].kv.value)
            for call in [kv.Range.future(rpc.RangeRequest(key=b"python"), timeout=TIMEOUT) for _ in range(8)]:
                expect_equal("a range", value, call.result().kvs[0].value)
        watch.cancel()
        requests.put(None)
        error = kv.Put.future(rpc.PutRequest(), timeout=TIMEOUT).exception()
        expect_equal("an error", "etcdserver: key is not provided", error and error.details())
        # This block needs CONTINUATION frames.
        kv.Range(rpc.RangeRequest(key=b"none"), timeout=TIMEOUT, metadata=[(f"x-{n}", "~" * 6000) for n in range(4)])
    print(f"grpcio, {target}: passed")


def through_browser(port: int) -> None:
    with Browser("chromium") as browser:
        target = browser.call("Target.createTarget", session=False, url="about:blank")["targetId"]
        attached = browser.call("Target.attachToTarget", session=False, targetId=target, flatten=True)
        browser.session = attached["sessionId"]
        browser.call("Security.setIgnoreCertificateErrors", ignore=True)
        browser.call("Page.enable")
        browser.events.clear()
        browser.call("Page.navigate", url=f"https://127.0.0.1:{port}/version")
        browser.wait_for("Page.loadEventFired")
        expected = {"protocol": "h2", "values": True, "health": "true", "missing": 404, "rejected": 400}
        expect_equal("the browser", expected, browser.evaluate(PAGE))
    print("chromium: passed")


def run(go_client: str, server: str, directory: Path, programs: ProcessGroup) -> None:
    first, second, secure, front = free_ports(4)
    pki = certificates.make(str(directory / "certificates"))
    plain = [f"127.0.0.1:{first}", f"127.0.0.1:{second}"]
    urls = [*(f"http://{address}" for address in plain), f"https://127.0.0.1:{secure}", f"unix://{directory}/socket"]
    member = Member(server, directory / "data", url=urls[0], more_urls=urls[1:], group=programs)
    member.start(f"--cert-file={pki}/server.pem", f"--key-file={pki}/server.key")
    member.wait_until_ready()

    for endpoints in (plain[:1], urls[:2]):
        subprocess.run([go_client, *endpoints], check=True)
        print(f"Go client 3.5.0, {' '.join(endpoints)}: passed")

    through_grpcio(f"ipv4:{','.join(plain)}", ("grpc.lb_policy_name", "round_robin"))
    through_grpcio(f"unix:{directory}/socket")

    (directory / "nginx.conf").write_text(NGINX.replace("MEMBER", str(first)).replace("FRONT", str(front)))
    programs.start("nginx", ["nginx", "-p", str(directory), "-c", "nginx.conf", "-e", "stderr"])
    print("through nginx:")
    through_grpcio(f"127.0.0.1:{front}")

    through_browser(secure)


def main() -> None:
    go_client, server = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        run(go_client, server, Path(directory), programs)


if __name__ == "__main__":
    main()
