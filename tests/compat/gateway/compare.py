#!/usr/bin/env python3
"""Sends the same generated requests, valid and malformed, to the JSON gateways of etcd and Graven, and compares the
status and JSON of every response. Both servers must be freshly started.

usage: compare.py [--seed N] [--requests N] [--lie] ETCD-ENDPOINT GRAVEN-ENDPOINT

--lie corrupts one response of the second server, and the comparison must detect it.
"""

import argparse
import base64
import http.client
import json
import random
import re
import sys
import time

from graven_harness import size

# Fields that differ between members or depend on elapsed time.
MEMBER_FIELDS = {"cluster_id", "member_id", "raft_term"}
TIME_FIELDS = {"/v3/lease/timetolive": {"TTL"}, "/v3/kv/lease/timetolive": {"TTL"}, "/v3/lease/keepalive": {"TTL"}}
# Repeated until the responses agree, because both servers compute the hash of a compaction in the background.
REPEATED_PATH = "/v3/maintenance/hashkv"
REPEAT_SECONDS = 30
KEYS = [b"a", b"b", b"b/1", b"b/2", b"c", b"\xff\xfe\xfd", "\u00e9".encode(), b"lock/1"]
ENDS = [b"\0", b"c", b"b0", b"a"]
TOKENS = ['""', "1", "-1", "1.5", "1e1", "true", "null", "{}", "[]", '"x"', '"AAA="', '"\\u0041\\ud83d\\ude00"', '"\\ud800"', "01", "tru"]
TARGETS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "VALUE": "value", "LEASE": "lease"}


class Encoder:
    """Encodes each part of a request in a randomly chosen valid JSON form."""

    def __init__(self, rng):
        self.rng = rng

    def name(self, snake):
        parts = snake.split("_")
        return snake if self.rng.random() < 0.5 else parts[0] + "".join(word.capitalize() for word in parts[1:])

    def data(self, value):
        encode = self.rng.choice([base64.b64encode, base64.urlsafe_b64encode])
        text = encode(value).decode()
        return text.rstrip("=") if self.rng.random() < 0.2 else text

    def number(self, value):
        return self.rng.choice([value, str(value), str(value), float(value), f"{value}.0"])

    def fields(self, **fields):
        named = [(self.name(name), value) for name, value in fields.items() if value is not None]
        self.rng.shuffle(named)
        return dict(named)


class Generator(Encoder):
    def key(self):
        return self.data(self.rng.choice(KEYS))

    def maybe(self, chance, make):
        return make() if self.rng.random() < chance else None

    def end(self):
        return self.maybe(0.4, lambda: self.data(self.rng.choice(ENDS)))

    def lease(self):
        return self.number(self.rng.randint(1, 4))

    def flag(self):
        return self.maybe(0.2, lambda: self.rng.choice([True, True, False]))

    def put(self):
        # With ignore_value, an empty value is the same as no value.
        ignore_value = self.rng.random() < 0.1
        value = None if ignore_value else self.data(self.rng.randbytes(self.rng.choice([0, 1, 5, 300])))
        lease = self.maybe(0.2, self.lease)
        return self.fields(key=self.key(), value=value, lease=lease, prev_kv=self.flag(), ignore_value=ignore_value or None)

    def range(self):
        revision = self.maybe(0.2, lambda: self.number(self.rng.randint(-1, 900)))
        return self.fields(
            key=self.key(),
            range_end=self.end(),
            limit=self.maybe(0.3, lambda: self.number(self.rng.randint(0, 3))),
            revision=revision,
            sort_order=self.maybe(0.3, lambda: self.rng.choice(["NONE", "ASCEND", "DESCEND", 1, 2, "?", 9])),
            sort_target=self.maybe(0.3, lambda: self.rng.choice(["KEY", "VERSION", "CREATE", "MOD", "VALUE", 3])),
            serializable=self.flag(),
            keys_only=self.flag(),
            count_only=self.flag(),
            min_mod_revision=self.maybe(0.1, lambda: self.number(self.rng.randint(0, 50))),
        )

    def delete(self):
        return self.fields(key=self.key(), range_end=self.end(), prev_kv=self.flag())

    def compare(self):
        target = self.rng.choice(list(TARGETS))
        value = self.key() if target == "VALUE" else self.number(self.rng.randint(0, 9))
        result = self.rng.choice(["EQUAL", "GREATER", "LESS", "NOT_EQUAL", 0, None])
        operand = {TARGETS[target]: value}
        return self.fields(target=target, result=result, key=self.key(), range_end=self.end(), **operand)

    def op(self, depth):
        kind = self.rng.choice(["put", "range", "delete_range", "txn"] if depth else ["put", "range", "delete_range"])
        make = {"put": self.put, "range": self.range, "delete_range": self.delete, "txn": lambda: self.txn(depth - 1)}
        return self.fields(**{f"request_{kind}": make[kind]()})

    def txn(self, depth=2):
        def some(make):
            return self.maybe(0.7, lambda: [make() for _ in range(self.rng.randint(0, 2))])

        return self.fields(
            compare=some(self.compare), success=some(lambda: self.op(depth)), failure=some(lambda: self.op(depth))
        )

    def leader(self):
        rev = self.number(self.rng.randint(1, 900))
        return {"leader": self.fields(name=self.data(b"e"), key=self.data(b"e/1"), rev=rev, lease=1)}

    def request(self):
        """Returns a path and a body. Lease grants are never mutated: without an id, each server would choose its own."""
        choices = [
            (20, "/v3/kv/put", self.put, True),
            (20, "/v3/kv/range", self.range, True),
            (6, "/v3/kv/deleterange", self.delete, True),
            (20, "/v3/kv/txn", self.txn, True),
            (1, "/v3/kv/compaction", lambda: self.fields(revision=self.number(self.rng.randint(0, 300))), True),
            (3, "/v3/lease/grant", lambda: {"ID": self.lease(), "TTL": self.number(9000)}, False),
            (1, "/v3/lease/revoke", lambda: {"ID": self.lease()}, True),
            (2, "/v3/lease/timetolive", lambda: self.fields(ID=self.lease(), keys=self.flag()), True),
            (1, "/v3/kv/lease/leases", dict, True),
            (2, "/v3/lease/keepalive", lambda: {"ID": self.lease()}, False),
            (1, "/v3/maintenance/alarm", dict, True),
            (1, "/v3/maintenance/hashkv", lambda: self.fields(revision=self.maybe(0.5, lambda: self.number(1))), True),
            (1, "/v3/lock/lock", lambda: {"name": self.data(b"lock"), "lease": 1}, False),
            (1, "/v3/lock/unlock", lambda: {"key": self.data(b"lock/1")}, True),
            (1, "/v3/election/campaign", lambda: {"name": self.data(b"e"), "value": self.key(), "lease": 1}, False),
            (1, "/v3/election/leader", lambda: {"name": self.data(b"e")}, True),
            (1, "/v3/election/proclaim", lambda: {**self.leader(), "value": self.key()}, False),
            (1, "/v3/election/resign", self.leader, False),
            (1, "/v3/kv/none", dict, True),
        ]
        _, path, make, may_mutate = self.rng.choices(choices, [choice[0] for choice in choices])[0]
        body = json.dumps(make(), indent=self.rng.choice([None, None, 1]), ensure_ascii=self.rng.random() < 0.5)
        if may_mutate and self.rng.random() < 0.3:
            body = self.mutate(body)
        return path, body.encode()

    def mutate(self, body):
        at = self.rng.randrange(len(body) + 1)
        kind = self.rng.randrange(5)
        if kind == 0:
            return body[:at]
        if kind == 1:
            return body[:at] + body[at + 1 :]
        if kind == 2:
            return body[:at] + self.rng.choice('{}[],:"\\-0e.x\u00e9\n ') + body[at:]
        values = list(re.finditer(r'(?<=:)\s*("[^"]*"|[\w.+-]+)', body))
        if kind == 3 and values:
            value = self.rng.choice(values)
            return body[: value.start()] + self.rng.choice(TOKENS) + body[value.end() :]
        return body.replace("{", '{"new":[1,{"a":"b"}],', 1) if body != "{}" else "[]"


class Server:
    def __init__(self, endpoint):
        self.connection = http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=60)

    def post(self, path, body):
        try:
            self.connection.request("POST", path, body)
            response = self.connection.getresponse()
            return response.status, response.read().decode()
        except TimeoutError:
            self.connection.close()
            return 0, "no response"


def normalize(path, status, text):
    """Returns the part of a response that must match."""
    # Some builds of Go's protobuf library use a non-breaking space.
    text = text.replace("\u00a0", " ")
    hidden = MEMBER_FIELDS | TIME_FIELDS.get(path, set())

    def mask(pairs):
        # The keys of a lease come in any order. Leases come in the order of their deadlines, but etcd's lock and
        # election calls sometimes renew their lease, depending on a timer.
        values = ((name, sorted(value, key=str) if name in ("keys", "leases") else value) for name, value in pairs)
        return {name: "*" if name in hidden else value for name, value in values}

    try:
        return status, [json.loads(line, object_pairs_hook=mask) for line in text.splitlines()]
    except ValueError:
        return status, text


def field(message, name):
    """Returns a field of a request under either of its JSON names."""
    camel = re.sub(r"_(.)", lambda match: match[1].upper(), name)
    return message.get(name, message.get(camel))


def drop_leases(request, response):
    """Removes the leases that etcd 3.7 omits from a range or a transaction: with keys_only, unless it sorts by value."""
    if field(request, "keys_only") and field(request, "sort_target") not in ("VALUE", 4):
        for kv in response.get("kvs", []):
            kv.pop("lease", None)
    branch = request.get("success" if response.get("succeeded") else "failure") or []
    for op, result in zip(branch, response.get("responses", []), strict=False):
        for kind in ("range", "txn"):
            if f"response_{kind}" in result:
                drop_leases(field(op, f"request_{kind}"), result[f"response_{kind}"])


def post_to_both(servers, path, body):
    deadline = time.monotonic() + REPEAT_SECONDS
    while True:
        first, second = responses = [server.post(path, body) for server in servers]
        agree = normalize(path, *first) == normalize(path, *second)
        if agree or path != REPEATED_PATH or time.monotonic() > deadline:
            return responses


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("endpoints", nargs=2)
    parser.add_argument("--seed", type=int, default=size.seed(9))
    parser.add_argument("--requests", type=int, default=4000)
    parser.add_argument("--lie", action="store_true")
    flags = parser.parse_args()
    generator = Generator(random.Random(flags.seed))
    servers = [Server(endpoint) for endpoint in flags.endpoints]
    counts, start_time = {}, time.monotonic()
    for number in range(flags.requests):
        path, body = generator.request()
        responses = post_to_both(servers, path, body)
        if flags.lie and number > flags.requests // 2 and '"revision":"' in responses[1][1]:
            responses[1] = (responses[1][0], responses[1][1].replace('"revision":"', '"revision":"1'))
        reference, subject = (normalize(path, *response) for response in responses)
        if path in ("/v3/kv/range", "/v3/kv/txn") and subject[0] == 200 and reference != subject:
            drop_leases(json.JSONDecoder().raw_decode(body.decode().lstrip())[0], subject[1][0])
        if reference != subject:
            print(f"DIFFERENCE (seed {flags.seed}, request {number})\n{path} {body.decode()}")
            print(f"  etcd:   {responses[0]}\n  Graven: {responses[1]}")
            sys.exit(1)
        counts[reference[0]] = counts.get(reference[0], 0) + 1
    if counts.get(200, 0) < flags.requests // 4 or counts.get(400, 0) < flags.requests // 10:
        sys.exit(f"too few requests of a kind: {counts}")
    took = time.monotonic() - start_time
    print(f"{flags.requests} requests, no difference (seed {flags.seed}, {took:.0f} s); by status: {sorted(counts.items())}")


if __name__ == "__main__":
    main()
