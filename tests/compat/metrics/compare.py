#!/usr/bin/env python3
"""Sends the same requests to etcd and Graven and compares their /metrics: family names, types, help texts, labels and
buckets. The differences must be exactly those in differences.txt.

Series with a zero value are ignored: Graven exports them from the start, etcd only after their first event.

usage: compare.py ETCDCTL ETCD-ENDPOINT GRAVEN-ENDPOINT
"""

import fnmatch
import os
import re
import subprocess
import sys
import urllib.request

HERE = os.path.dirname(os.path.abspath(__file__))
SERIES = re.compile(r'^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (.*)')
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')

# Command line, standard input, and whether it succeeds.
TRAFFIC = [
    ("put a 1", "", True),
    ("put b 2 --prev-kv", "", True),
    ("put c 3 --lease=7", "", False),
    ("get a", "", True),
    ("get a --consistency=s", "", True),
    ("get a --rev 99", "", False),
    ("txn", 'value("a") = "1"\n\nput a 2\nget a\n\nget b\n\n', True),
    ("txn", "\nget a\nget b\n\n\n", True),
    ("del a", "", True),
    ("lease grant 60", "", True),
    ("lease revoke 1", "", False),
    ("watch a --rev 1 --progress-notify", None, True),
    ("member list", "", True),
    ("endpoint status", "", True),
    ("endpoint hashkv", "", True),
    ("endpoint health", "", True),
    ("alarm list", "", True),
    ("compact 3", "", True),
    ("compact 3", "", False),
    ("defrag", "", True),
]


def send(etcdctl, endpoint):
    for line, stdin, succeeds in TRAFFIC:
        words = [etcdctl, "--endpoints", endpoint, "--dial-timeout=60s", "--command-timeout=60s", *line.split()]
        if stdin is None:
            # A watch never exits by itself, so stop it after the first event.
            with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as watch:
                watch.stdout.readline()
                watch.terminate()
            continue
        done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=120, check=False)
        if (done.returncode == 0) != succeeds:
            sys.exit(f"etcdctl {line} through {endpoint}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    for path in ["/health", "/readyz", "/livez", "/version"]:
        get(endpoint, path)


def get(endpoint, path):
    with urllib.request.urlopen(f"{endpoint}{path}", timeout=120) as response:
        return response.read().decode()


def describe(text):
    """Describes the metrics as a set of lines without values or member ids. Also returns the series whose value is
    zero."""
    lines, zeros, kinds, bounds = set(), set(), {}, {}
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            kinds[name] = kind
            lines.add(f"{name} is a {kind}")
        elif line.startswith("# HELP "):
            _, _, name, words = line.split(" ", 3)
            lines.add(f"{name} means: {words}")
        elif found := SERIES.match(line):
            name, labels = found[1], dict(LABEL.findall(found[2] or ""))
            base = re.sub("_(bucket|sum|count)$", "", name)
            if name not in kinds and kinds.get(base) == "histogram":
                if name.endswith("_bucket"):
                    bounds.setdefault(base, set()).add(labels["le"])
                if not name.endswith("_count"):
                    continue
                name = base
            for label in ["server_id", "Local", "Remote"]:
                if labels.get(label, "0") != "0":
                    labels[label] = "ID"
            shown = ",".join(f'{label}="{value}"' for label, value in sorted(labels.items()))
            lines.add(f"{name}{{{shown}}}")
            if float(found[3]) == 0:
                zeros.add(f"{name}{{{shown}}}")
    lines |= {f"{name} has buckets up to {' '.join(sorted(ends, key=float))}" for name, ends in bounds.items()}
    return lines, zeros


def family(line):
    return re.split("[ {]", line)[0]


def grouped(lines, other):
    """Returns the lines that `other` lacks. A missing family counts as one difference."""
    families = {family(line) for line in other}
    return {line if family(line) in families else family(line) for line in lines - other}


def expected():
    with open(os.path.join(HERE, "differences.txt"), encoding="utf-8") as file:
        return [line.rstrip("\n") for line in file if line.strip() and not line.startswith("#")]


def main():
    etcdctl, *endpoints = sys.argv[1:]
    endpoints = [endpoint if "://" in endpoint else f"http://{endpoint}" for endpoint in endpoints]
    shapes = []
    for endpoint in endpoints:
        send(etcdctl, endpoint)
        shapes.append(describe(get(endpoint, "/metrics")))
    (etcd, _), (graven, zeros) = shapes
    counted = {family(line) for line in graven - zeros if "{" in line}
    shown = {line for line in graven - zeros if family(line) in counted}
    found = [f"- {line}" for line in grouped(etcd, graven)] + [f"+ {line}" for line in grouped(shown, etcd)]
    patterns = expected()
    escaped = [pattern.replace("[", "[[]") for pattern in patterns]
    unlisted = sorted(line for line in found if not any(fnmatch.fnmatchcase(line, one) for one in escaped))
    stale = [pattern for pattern, one in zip(patterns, escaped, strict=True) if not fnmatch.filter(found, one)]
    for line in unlisted:
        print(f"DIFFERENCE not listed: {line}")
    for pattern in stale:
        print(f"DIFFERENCE listed but not found: {pattern}")
    print(f"{len(etcd)} facts of etcd's metrics, {len(found)} differences, {len(unlisted)} not listed")
    sys.exit(1 if unlisted or stale else 0)


if __name__ == "__main__":
    main()
