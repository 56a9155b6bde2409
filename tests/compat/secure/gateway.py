#!/usr/bin/env python3
"""Tests the JSON gateway with the etcd3gw client, in the way that API gateways watch their routes: it reads a streaming
response event by event, and resumes after a disconnect.

usage: gateway.py HOST:PORT CERTIFICATES        (see serve.py)

The expected responses come from etcd 3.7.1, which passes the same program.
"""

import json
import queue
import sys

import requests
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.types import Event
from etcd3gw.watch import Watcher

TIMEOUT = 60
ROUTES = "tour/routes/"
END = "tour/routes0"


class Tour:
    def __init__(self, endpoint: str, pki: str) -> None:
        host, port = endpoint.rsplit(":", 1)
        self.checks = 0
        self.session = requests.Session()
        # REQUESTS_CA_BUNDLE would override the CA set here.
        self.session.trust_env = False
        self.session.verify = f"{pki}/ours.pem"
        self.session.cert = (f"{pki}/nameless.pem", f"{pki}/nameless.key")
        self.client = Etcd3Client(host, int(port), protocol="https", timeout=TIMEOUT, session=self.session)

    def expect_equal(self, what: str, expected: object, got: object) -> None:
        self.checks += 1
        if expected != got:
            sys.exit(f"gateway tour: {what}\n  expected {expected!r}\n  got      {got!r}")

    def expect_error(self, what: str, text: str, key: str) -> None:
        try:
            self.client.put(key, "x")
        except Etcd3Exception as error:
            self.expect_equal(what, text, json.loads(error.detail_text or "{}")["message"])
        else:
            sys.exit(f"gateway tour: {what}: succeeded, expected {text!r}")

    def login(self, user: str) -> None:
        """Sets the token on the HTTP session, because the client has no login support."""
        response = self.client.post(self.client.get_url("/auth/authenticate"), json={"name": user, "password": "secret"})
        self.session.headers["Authorization"] = response["token"]

    def write(self) -> None:
        self.expect_error("a put without a login", "etcdserver: user name is empty", "tour/a")
        self.login("tour")
        self.expect_error("a put without permission", "etcdserver: permission denied", "other")
        self.expect_equal("create", True, self.client.create("tour/a", "1"))
        self.expect_equal("create again", False, self.client.create("tour/a", "2"))
        self.expect_equal("replace", True, self.client.replace("tour/a", "1", "2"))
        self.expect_equal("get", [b"2"], self.client.get("tour/a"))
        lease = self.client.lease(60)
        self.client.put("tour/leased", b"\x00\xff", lease)
        self.expect_equal("keys of a lease", [b"tour/leased"], lease.keys())
        self.expect_equal("keep alive", 60, lease.refresh())
        self.expect_equal("revoke", True, lease.revoke())
        self.expect_equal("its key is gone", [], self.client.get("tour/leased"))
        with self.client.lock("one", ttl=60) as lock:
            self.expect_equal("lock", True, lock.is_acquired())
            self.expect_equal("lock it again", False, self.client.lock("one", ttl=60).acquire())
        self.expect_equal("unlock", False, lock.is_acquired())

    def revision(self) -> int:
        return int(self.client.status()["header"]["revision"])

    def next_event(self, events: queue.Queue[Event]) -> tuple[bytes, bytes, int]:
        event = events.get(timeout=TIMEOUT)
        return event["kv"]["key"], event["kv"].get("value", b""), int(event["kv"]["mod_revision"])

    def watch(self) -> None:
        revision = self.revision()
        for attempt in range(3):
            events: queue.Queue[Event] = queue.Queue()
            watcher = Watcher(self.client, ROUTES, events.put, range_end=END, start_revision=revision + 1)
            if attempt:
                # The event written while no watch was open.
                self.expect_equal("missed", (b"tour/routes/missed", b"", revision + 1), self.next_event(events))
                revision += 1
            for number in range(20):
                value = b"%d" % number * 3000
                self.client.put(f"{ROUTES}{number}", value)
                revision += 1
                # Each event must arrive before the next write, so the gateway must not buffer.
                self.expect_equal("event", (b"tour/routes/%d" % number, value, revision), self.next_event(events))
            watcher.stop()
            self.client.put(f"{ROUTES}missed", "")
        self.expect_equal("no event twice", True, events.empty())

    def compact(self) -> None:
        """Checks that a watch from a compacted revision is canceled with the compact revision."""
        self.login("root")
        revision = self.revision()
        self.client.post(self.client.get_url("/kv/compaction"), json={"revision": revision})
        request = {"create_request": {"key": "dG91ci9h", "start_revision": 2}}
        with self.session.post(self.client.get_url("/watch"), json=request, stream=True, timeout=TIMEOUT) as response:
            for line in response.iter_lines():
                result = json.loads(line)["result"]
                if result.get("canceled"):
                    self.expect_equal("compacted", str(revision), result["compact_revision"])
                    return
        sys.exit("gateway tour: a watch from a compacted revision was not canceled")


def main() -> None:
    tour = Tour(*sys.argv[1:])
    tour.write()
    tour.watch()
    tour.compact()
    print(f"gateway tour: {tour.checks} checks passed")


if __name__ == "__main__":
    main()
