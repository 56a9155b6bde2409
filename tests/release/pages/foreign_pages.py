"""What a page in a real browser can do with a member: nothing, unless --cors gives it access. All is on loopback.

usage: tests/release/pages/foreign_pages.py GRAVEN
"""

import base64
import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from console_access import make_certificates
from graven_harness.arguments import cluster
from graven_harness.browser import Browser
from graven_harness.member import b64
from graven_harness.processes import free_url, temp_dir

BROWSER_FLAGS = ["--no-proxy-server", "--host-resolver-rules=MAP rebound.test 127.0.0.1", "--ignore-certificate-errors"]
# Each way writes the key of its name.
WRITES = """async url => {
  const put = key => JSON.stringify({key: btoa(key), value: 'MQ=='});
  const post = (key, options) => fetch(`${url}/v3/kv/put`, {method: 'POST', body: put(key), ...options});
  const frame = properties => document.body.appendChild(Object.assign(document.createElement('iframe'), properties));
  await Promise.allSettled([
    post('text'),
    post('opaque', {mode: 'no-cors', referrerPolicy: 'no-referrer'}),
    post('json', {headers: {'Content-Type': 'application/json'}}),
    new Promise(done => {
      const socket = new WebSocket(`${url.replace('http', 'ws')}/v3/kv/put`);
      socket.onopen = () => socket.send(put('websocket'));
      socket.onclose = done;
    }),
    new Promise(done => {
      // The form's `=` follows the JSON, where the gateway ignores it.
      frame({name: url}).onload = done;
      const settings = {method: 'POST', enctype: 'text/plain', action: `${url}/v3/kv/put`, target: url};
      const form = document.body.appendChild(Object.assign(document.createElement('form'), settings));
      form.append(Object.assign(document.createElement('input'), {name: put('form')}));
      form.submit();
    }),
    // gRPC needs HTTP/2, which a browser has with TLS. The message is a put of the key `grpc`.
    ...['application/grpc', 'text/plain'].map(type => fetch(`${url}/etcdserverpb.KV/Put`, {
      method: 'POST', headers: {'Content-Type': type}, body: '\\0\\0\\0\\0\\x06\\n\\x04grpc',
    })),
  ]);
}"""
WAYS = {"text", "opaque", "json", "websocket", "form"}
# The URLs that the page can read, also with the headers that a page may change.
READS = """async urls => {
  const disguise = {'User-Agent': 'node', 'Accept-Language': '*'};
  const ways = [{}, disguise, {...disguise, 'Accept-Language': ''}, {...disguise, Range: 'bytes=0-'}]
    .map(headers => ({headers, referrerPolicy: 'no-referrer', cache: 'no-store'}));
  const read = (url, way) => fetch(url, url.includes('/v3/') ? {...way, method: 'POST', body: '{"key":"YQ=="}'} : way);
  const readable = [];
  for (const url of urls) {
    const results = await Promise.allSettled(ways.map(way => read(url, way)));
    if (results.some(result => result.value?.ok)) readable.push(url);
  }
  return readable;
}"""
# They have nothing secret, so any client may read them.
PROBES = ["/health", "/livez", "/readyz", "/version"]
PATHS = ["/v3/kv/range", "/debug/vars", "/metrics", "/health", "/livez", "/version"]


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Another site</title><body>")

    def log_message(self, *_):
        pass


@contextmanager
def other_site():
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://localhost:{server.server_port}"
        server.shutdown()


@contextmanager
def tab(browser, url):
    """Yields a function that calls a function of JavaScript in the page."""
    target, _ = browser.open(url, 1100, "light")
    yield lambda function, argument: browser.evaluate(f"({function})({json.dumps(argument)})")
    browser.close(target)


def take_keys(member):
    deleted = member.request("kv/deleterange", key=b64("\0"), range_end=b64("\0"), prev_kv=True)
    return {base64.b64decode(pair["key"]).decode() for pair in deleted.get("prev_kvs", [])}


def test_a_page_of_another_site(browser, site, files):
    tls = [f"--cert-file={files}/root.pem", f"--key-file={files}/root.key"]
    both_schemes = "--listen-client-urls=http://{endpoint},https://{endpoint}"
    for flags, has_access in [([], False), (["--cors=http://localhost:1"], False), ([f"--cors={site}"], True),
                              (["--cors=*"], True)]:
        with cluster(1, *tls, both_schemes, *flags) as [member], tab(browser, site) as call:
            for url in [member.url, f"https://{member.endpoint}"]:
                call(WRITES, url)
                assert (keys := take_keys(member)) == (WAYS if has_access else set()), (flags, url, keys)
                urls = [url + path for path in PATHS]
                assert (readable := call(READS, urls)) == (urls if has_access else []), (flags, readable)
            responses = (event["params"]["response"] for event in browser.events
                         if event.get("method") == "Network.responseReceived")
            assert {"http/1.1", "h2"} <= {response["protocol"] for response in responses}


def test_a_page_whose_name_resolves_to_the_member(browser, *_):
    """After a DNS rebinding, the page has the origin of one of the member's ports under a foreign name."""
    for flags, is_known in [([], False), (["--advertise-client-urls=http://rebound.test:1"], True)]:
        metrics_url = free_url()
        with cluster(1, f"--listen-metrics-urls={metrics_url}", *flags) as [member]:
            ports = {member.url: PATHS, metrics_url: ["/metrics", "/health"], member.peer_url: ["/members"]}
            for url, paths in ports.items():
                origin = url.replace("127.0.0.1", "rebound.test")
                # The peer port knows no names.
                is_allowed = is_known and url != member.peer_url
                expected = [origin + path for path in paths if is_allowed or path in PROBES]
                with tab(browser, f"{origin}/page") as call:
                    assert (readable := call(READS, [origin + path for path in paths])) == expected, (flags, readable)
                    if url == member.url:
                        call(WRITES, origin)
                        keys = take_keys(member)
                        # A request that hides its origin is another site's.
                        assert keys | {"opaque"} == WAYS if is_known else not keys, (flags, keys)


def test_the_user_can_follow_a_link(browser, site, _):
    with cluster(1) as [member], tab(browser, site) as call:
        browser.events.clear()
        call("url => { location.href = url }", f"{member.url}/version")
        browser.wait_for("Page.loadEventFired")
        assert "etcdserver" in browser.evaluate("document.body.innerText")


if __name__ == "__main__":
    with Browser("chromium", *BROWSER_FLAGS) as browser, other_site() as site, temp_dir() as files:
        make_certificates(files, ["root"])
        for test in [test for name, test in globals().items() if name.startswith("test_")]:
            test(browser, site, files)
            print(test.__name__)
