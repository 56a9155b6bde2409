#!/usr/bin/env python3
"""Tests Graven's alert rules with promtool, then the rules and the dashboard in a Prometheus that scrapes a member.

Every series that they select must exist, because an alert on a missing series never fires. The member has a
certificate that expires tomorrow and a peer that only tells a wrong time, and only the conditions of those alerts may
hold.

usage: GRAVEN_PEERS=<where tests/compat/install put them> own_alerts.py DIRECTORY-OF-PROGRAMS
"""

import datetime
import http.server
import json
import re
import subprocess
import sys
import tempfile
import threading
import urllib.request
from pathlib import Path

from graven_harness.certificates import openssl
from graven_harness.member import Member, metric_values
from graven_harness.paths import REPOSITORY
from graven_harness.processes import TIMEOUT, ProcessGroup, free_ports, wait_until
from mixin import query, scraping

HERE = Path(__file__).resolve().parent
MONITORING = REPOSITORY / "tools/package/monitoring"

DRIFT_SECONDS = -3600
VARIABLES = {"$namespace": ".*", "$job": "etcd", "$instance": ".*", "$__rate_interval": "5m"}


class PeerWithWrongClock(http.server.BaseHTTPRequestHandler):
    """Responds to the probes of etcd's peer protocol, and to nothing else."""

    def do_GET(self):
        now = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=DRIFT_SECONDS)
        body = json.dumps({"OK": True, "Now": now.isoformat()}).encode()
        self.send_response(200 if self.path == "/raft/probing" else 404)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def alerts():
    """The expression of each alert, by name."""
    text = (MONITORING / "alerts.yaml").read_text()
    found = dict(re.findall(r"- alert: (\w+)\n(?: *#.*\n)* *expr: (.*)", text))
    assert len(found) == text.count("- alert:")
    return found


def dashboard_expressions():
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    found = [target["expr"] for panel in panels if panel["type"] != "row" for target in panel["targets"]]
    return [re.sub(r"\$\w+", lambda variable: VARIABLES[variable[0]], expression) for expression in found]


def check_rules(promtool):
    subprocess.run([promtool, "check", "rules", "--lint-fatal", MONITORING / "alerts.yaml"], check=True)
    subprocess.run([promtool, "test", "rules", HERE / "alerts_test.yaml"], check=True)
    for path in [HERE / "alerts_test.yaml", REPOSITORY / "docs/reference/ALERTS.md"]:
        named = set(re.findall(r"\bGraven(?!Version)[A-Z]\w+", path.read_text()))
        assert named == set(alerts()), f"{path} and the rules differ in {named ^ set(alerts())}"


def start_member(group, graven, home):
    """Returns the addresses for clients and for metrics."""
    openssl(home, "req", "-x509", "-newkey", "ed25519", "-nodes", "-days", "1", "-subj", "/CN=member",
            "-keyout", "key.pem", "-out", "cert.pem")
    metrics = f"127.0.0.1:{free_ports(1)[0]}"
    member = Member(graven, Path(home, "data"), more_urls=["https://127.0.0.1:0"], group=group, options={"cwd": home})
    member.start(f"--listen-metrics-urls=http://{metrics}", "--cert-file=cert.pem", "--key-file=key.pem",
                 "--backup-url=backup", "--election-timeout=15000", "--disk-stall-warning=0")
    member.wait_until_ready()
    # Without a limit, its metrics have no series.
    member.request("graven/limits/set", target={"name": "bA=="}, bounds=[{"max": 1}])
    return member.endpoint, metrics


def check_series(address):
    expressions = [*alerts().values(), *dashboard_expressions()]
    for expression in expressions:
        query(address, expression)
        for selector in re.findall(r"\b(?:graven|etcd|grpc_server|process)_\w+(?:\{[^}]*\})?", expression):
            # The peer never connects, and its alert must hold without this series.
            if selector == "etcd_network_active_peers":
                continue
            # This member has no witness and is no replica. tests/system/ctl checks these series.
            if selector.startswith(("graven_witness_", "graven_replica_")):
                continue
            wait_until(selector, lambda selector=selector: query(address, f"count_over_time({selector}[5m])"))
    print(f"{len(expressions)} expressions evaluated")

    def holding():
        # How far the peer is behind depends on how long this test takes.
        return {name for name, expression in alerts().items() if query(address, expression)} - {"GravenLearnerBehind"}

    expected = {"GravenBackupAtRisk", "GravenCertificateExpires", "GravenClockDrift", "GravenPeerUnreachable"}
    try:
        wait_until("the expected alerts", lambda: holding() == expected)
    except AssertionError:
        sys.exit(f"DIFFERENCE: the conditions of {holding()} hold, instead of {expected}")


def main():
    programs = Path(sys.argv[1]).resolve()
    tools = Path(subprocess.check_output([HERE / "install-prometheus"], text=True).strip())
    check_rules(tools / "promtool")
    peer = http.server.ThreadingHTTPServer(("127.0.0.1", 0), PeerWithWrongClock)
    threading.Thread(target=peer.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory() as home, ProcessGroup() as group:
        client, metrics = start_member(group, programs / "graven", home)

        def member_command(*words):
            flags = [f"--endpoints={client}", "--dial-timeout=60s", "--command-timeout=60s", "--write-out=json"]
            return json.loads(subprocess.check_output([programs / "gravenctl", *flags, "member", *words]))

        def drifts():
            with urllib.request.urlopen(f"http://{metrics}/metrics", timeout=TIMEOUT) as response:
                return metric_values(response.read().decode(), "graven_peer_clock_drift_seconds")

        added = member_command("add", "late", "--learner", f"--peer-urls=http://127.0.0.1:{peer.server_port}")
        peer_id = f"{added['member']['ID']:x}"
        with scraping(tools / "prometheus", metrics) as address:
            check_series(address)
        [(labels, seconds)] = wait_until("the peer's drift", drifts).items()
        # The round trip hides a part of the drift.
        assert labels == f'To="{peer_id}"' and DRIFT_SECONDS - 1 < seconds < DRIFT_SECONDS + TIMEOUT, (labels, seconds)
        member_command("remove", peer_id)
        wait_until("a removed peer has no drift", lambda: not drifts())


if __name__ == "__main__":
    main()
