#!/usr/bin/env python3
"""Scrapes a member with Prometheus and evaluates the expressions of etcd's dashboard and alerts (contrib/mixin).

Every expression must be valid and every series it selects must exist, because an alert on a missing series never fires.

usage: mixin.py PROMETHEUS MIXIN-DIRECTORY ENDPOINT
"""

import contextlib
import json
import os
import re
import sys
import urllib.error
import urllib.parse
import urllib.request

from graven_harness.processes import TIMEOUT, ProcessGroup, free_ports, temp_dir, wait_until

CONFIG = """
global: {{scrape_interval: 500ms, scrape_timeout: 400ms}}
scrape_configs:
- job_name: etcd
  static_configs: [{{targets: ['{}']}}]
"""


def expressions(directory):
    """Extracts the expressions from the jsonnet sources. Python's % operator substitutes their settings as jsonnet's does."""
    with open(os.path.join(directory, "config.libsonnet"), encoding="utf-8") as file:
        config = dict(re.findall(r"^\s*(\w+): '?(.*?)'?,$", file.read(), re.M))
    config = {name: int(value) if value.isdigit() else value for name, value in config.items()}
    # The alert computes this value itself.
    config["network_failure_range"] = 4 * config["scrape_interval_seconds"]
    found = []
    for name in ["alerts/alerts.libsonnet", "dashboards/targets.libsonnet", "dashboards/etcd-grafana7x.libsonnet"]:
        with open(os.path.join(directory, name), encoding="utf-8") as file:
            text = file.read()
        blocks = re.findall(r"expr: \|\|\|\n(.*?)\|\|\|( %)?", text, re.S)
        lines = re.findall(r"^\s*(?:expr: )?'([^'\n]*\{%.*?)' % (\[?)", text, re.M)
        found += [block % config if formats else block for block, formats in blocks]
        both = (config["etcd_selector"], config["clusterLabel"])
        found += [line % (both if listed else config) for line, listed in lines]
        if not blocks and not lines:
            sys.exit(f"no expressions in {name}")
    found = [one.replace("$cluster", "etcd").replace("$__rate_interval", "5s") for one in found]
    return sorted({" ".join(one.split()) for one in found})


def query(address, expression):
    url = f"http://{address}/api/v1/query?" + urllib.parse.urlencode({"query": expression})
    with urllib.request.urlopen(url, timeout=TIMEOUT) as response:
        return json.load(response)["data"]["result"]


def selectors(expression):
    """Returns the metric names and label selectors in an expression, except Prometheus's own `up`."""
    return re.findall(r"\b((?:etcd|grpc|process)_\w+)(\{[^}]*\})", expression)


def check(address, directory):
    missing, count = set(), 0
    for expression in expressions(directory):
        try:
            query(address, expression)
        except urllib.error.HTTPError as error:
            sys.exit(f"DIFFERENCE: {expression}\n{error.read().decode()}")
        count += 1
        for name, labels in selectors(expression):
            # Error counters must exist even at zero. Query a range, because one slow scrape marks all series as stale.
            if not query(address, f"count_over_time({name}{labels}[5m])"):
                missing.add(f"{name}{labels}")
    print(f"{count} expressions evaluated")
    for name in sorted(missing):
        print(f"DIFFERENCE: no series for {name}")
    return not missing and count > 30


@contextlib.contextmanager
def scraping(prometheus, member):
    """Runs a Prometheus, and yields its address once it has scraped the member a few times."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with temp_dir() as home, ProcessGroup() as group:
        (home / "config.yml").write_text(CONFIG.format(member))
        group.start("Prometheus", [prometheus, f"--config.file={home}/config.yml", f"--storage.tsdb.path={home}/data",
                                   f"--web.listen-address={address}"])
        is_scraped = "count_over_time(up[10s]) > 2 and up == 1"
        wait_until("Prometheus scrapes the member", lambda: query(address, is_scraped),
                   lambda error: isinstance(error, OSError))
        yield address


def main():
    prometheus, directory, endpoint = sys.argv[1:]
    with scraping(prometheus, endpoint.removeprefix("http://")) as address:
        sys.exit(0 if check(address, directory) else 1)


if __name__ == "__main__":
    main()
