#!/usr/bin/env python3
"""A public client of the JSON gateway, etcd3gw, watches as API gateways do that keep their routes in etcd: an answer that does
not end, taken event by event, and another one from where the last one was cut.

usage: gateway.py HOST:PORT CERTIFICATES        (see serve.py)

The expected answers were taken from a real etcd 3.7.1, against which the same program passes.
"""

import json
import queue
import sys

import requests
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.types import Event
from etcd3gw.watch import Watcher

PATIENCE = 60
ROUTES = "tour/routes/"
END = "tour/routes0"


class Tour:
    def __init__(self, endpoint: str, pki: str) -> None:
        host, port = endpoint.rsplit(":", 1)
        self.checks = 0
        self.session = requests.Session()
        # REQUESTS_CA_BUNDLE would win over what is said here.
        self.session.trust_env = False
        self.session.verify = f"{pki}/ours.pem"
        self.session.cert = (f"{pki}/nameless.pem", f"{pki}/nameless.key")
        self.client = Etcd3Client(host, int(port), protocol="https", timeout=PATIENCE, session=self.session)

    def same(self, what: str, expected: object, got: object) -> None:
        self.checks += 1
        if expected != got:
            sys.exit(f"gateway tour: {what}\n  expected {expected!r}\n  got      {got!r}")

    def refused(self, what: str, text: str, key: str) -> None:
        try:
            self.client.put(key, "x")
        except Etcd3Exception as error:
            self.same(what, text, json.loads(error.detail_text or "{}")["message"])
        else:
            sys.exit(f"gateway tour: {what}: succeeded, expected {text!r}")

    def login(self, user: str) -> None:
        """The client has no logins of its own, but takes a session that has."""
        answer = self.client.post(self.client.get_url("/auth/authenticate"), json={"name": user, "password": "secret"})
        self.session.headers["Authorization"] = answer["token"]

    def write(self) -> None:
        self.refused("a put without a login", "etcdserver: user name is empty", "tour/a")
        self.login("tour")
        self.refused("a put elsewhere", "etcdserver: permission denied", "other")
        self.same("create", True, self.client.create("tour/a", "1"))
        self.same("create again", False, self.client.create("tour/a", "2"))
        self.same("replace", True, self.client.replace("tour/a", "1", "2"))
        self.same("get", [b"2"], self.client.get("tour/a"))
        lease = self.client.lease(60)
        self.client.put("tour/leased", b"\x00\xff", lease)
        self.same("keys of a lease", [b"tour/leased"], lease.keys())
        self.same("keep alive", 60, lease.refresh())
        self.same("revoke", True, lease.revoke())
        self.same("its key is gone", [], self.client.get("tour/leased"))
        with self.client.lock("one", ttl=60) as lock:
            self.same("lock", True, lock.is_acquired())
            self.same("lock it again", False, self.client.lock("one", ttl=60).acquire())
        self.same("unlock", False, lock.is_acquired())

    def revision(self) -> int:
        return int(self.client.status()["header"]["revision"])

    def take(self, events: "queue.Queue[Event]") -> tuple[bytes, bytes, int]:
        event = events.get(timeout=PATIENCE)
        return event["kv"]["key"], event["kv"].get("value", b""), int(event["kv"]["mod_revision"])

    def watch(self) -> None:
        revision = self.revision()
        for attempt in range(3):
            events: queue.Queue[Event] = queue.Queue()
            watcher = Watcher(self.client, ROUTES, events.put, range_end=END, start_revision=revision + 1)
            if attempt:
                # What happened while nobody watched.
                self.same("missed", (b"tour/routes/missed", b"", revision + 1), self.take(events))
                revision += 1
            for number in range(20):
                value = b"%d" % number * 3000
                self.client.put(f"{ROUTES}{number}", value)
                revision += 1
                # Each is here before the next one is written: nothing waits for a buffer to fill.
                self.same("event", (b"tour/routes/%d" % number, value, revision), self.take(events))
            watcher.stop()
            self.client.put(f"{ROUTES}missed", "")
        self.same("no event twice", True, events.empty())

    def compact(self) -> None:
        """Whoever was away for too long is told so, and reads everything again."""
        self.login("root")
        revision = self.revision()
        self.client.post(self.client.get_url("/kv/compaction"), json={"revision": revision})
        request = {"create_request": {"key": "dG91ci9h", "start_revision": 2}}
        with self.session.post(self.client.get_url("/watch"), json=request, stream=True, timeout=PATIENCE) as answer:
            for line in answer.iter_lines():
                result = json.loads(line)["result"]
                if result.get("canceled"):
                    self.same("compacted", str(revision), result["compact_revision"])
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
