#!/usr/bin/env python3
"""Runs two PostgreSQL servers under Patroni, kills the primary and checks that the standby takes over.

usage: failover.py POSTGRESQL-BIN-DIRECTORY ETCD-HOST:PORT [CERTIFICATES]

With certificates (see tests/compat/secure/serve.py) Patroni uses mutual TLS and logs in.
"""

import json
import os
import shutil
import signal
import sys
import tempfile
import urllib.error
import urllib.request
from typing import Any

import psycopg
from graven_harness.processes import ProcessGroup, free_ports

# The shortest leader TTL that Patroni accepts, in seconds.
TTL = 20
# The longest that Patroni accepts with this TTL, for a busy machine. Its default is 10.
RETRY_TIMEOUT = 9


def etcd_config(endpoint: str, pki: str | None) -> dict[str, str]:
    """Returns the etcd3 section of Patroni's configuration."""
    if not pki:
        return {"host": endpoint}
    return {"host": endpoint, "protocol": "https", "cacert": f"{pki}/ours.pem", "cert": f"{pki}/nameless.pem",
            "key": f"{pki}/nameless.key", "username": "patroni", "password": "secret"}


class Node:
    """One Patroni with its PostgreSQL."""

    def __init__(self, programs: ProcessGroup, name: str, directory: str, binaries: str, etcd3: dict[str, str]) -> None:
        self.directory = os.path.join(directory, name)
        self.api, self.port = free_ports(2)
        os.mkdir(self.directory, 0o700)
        secret = {"password": "secret"}
        config = {
            "scope": "graven",
            "name": name,
            "restapi": {"listen": f"127.0.0.1:{self.api}", "connect_address": f"127.0.0.1:{self.api}"},
            "etcd3": etcd3,
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": RETRY_TIMEOUT, "synchronous_mode": True},
                "initdb": [{"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": f"127.0.0.1:{self.port}",
                "connect_address": f"127.0.0.1:{self.port}",
                "data_dir": os.path.join(self.directory, "data"),
                "bin_dir": binaries,
                "pgpass": os.path.join(self.directory, "pgpass"),
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "authentication": {
                    "superuser": {"username": "postgres", **secret},
                    "replication": {"username": "copy", **secret},
                },
                # A write is acknowledged only after the standby has applied it.
                "parameters": {"unix_socket_directories": self.directory, "synchronous_commit": "remote_apply"},
            },
        }
        path = os.path.join(self.directory, "patroni.json")
        with open(path, "w", encoding="utf-8") as file:
            json.dump(config, file)
        # PostgreSQL refuses to run as root.
        user: dict[str, Any] = {}
        if os.geteuid() == 0:
            user = {"user": "postgres", "group": "postgres", "extra_groups": []}
            for owned in (self.directory, path):
                shutil.chown(owned, "postgres", "postgres")
        self.patroni = programs.start(
            f"Patroni {name}", [os.path.join(os.path.dirname(sys.executable), "patroni"), path],
            cwd=self.directory, env={**os.environ, "HOME": self.directory}, **user)

    def is_up(self, role: str) -> bool:
        """Whether Patroni reports this role for its server."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.api}/{role}", timeout=5) as response:
                return response.status == 200
        except (urllib.error.URLError, OSError):
            return False

    def sql(self, text: str) -> list[tuple[Any, ...]]:
        with psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", autocommit=True) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else []

    def kill(self) -> None:
        """Simulates a machine failure: Patroni and PostgreSQL get no chance to shut down."""
        with open(os.path.join(self.directory, "data", "postmaster.pid"), encoding="utf-8") as file:
            postmaster = int(file.readline())
        self.patroni.stop(signal.SIGKILL)
        os.kill(postmaster, signal.SIGKILL)


def start_nodes(programs: ProcessGroup, directory: str, binaries: str, etcd3: list[dict[str, str]]) -> tuple[Node, Node]:
    """Returns the primary and the standby. Patroni logs a line in each loop iteration, which wakes the waits."""
    first = Node(programs, "one", directory, binaries, etcd3[0])
    programs.wait("the first leads", lambda: first.is_up("primary"))
    second = Node(programs, "two", directory, binaries, etcd3[1])
    programs.wait("the second follows, and writes wait for it", lambda: second.is_up("synchronous"))
    first.sql("CREATE TABLE kept AS SELECT generate_series(1, 1000) AS number")
    assert second.sql("SELECT count(*) FROM kept") == [(1000,)], "the second does not have the rows"
    return first, second


def fail_over(programs: ProcessGroup, first: Node, second: Node) -> None:
    first.kill()
    programs.wait("the second leads", lambda: second.is_up("primary"))
    # Patroni reports the role as soon as it holds the lock, shortly before PostgreSQL accepts writes.
    programs.wait("the second accepts writes", lambda: second.sql("SELECT pg_is_in_recovery()") == [(False,)])
    second.sql("INSERT INTO kept VALUES (1001)")
    assert second.sql("SELECT count(*) FROM kept") == [(1001,)], "rows are lost"


def main() -> None:
    """Runs the test once, in a temporary directory."""
    binaries, endpoint, *pki = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory, ProcessGroup() as programs:
        os.chmod(directory, 0o755)
        try:
            etcd3 = etcd_config(endpoint, pki[0] if pki else None)
            fail_over(programs, *start_nodes(programs, directory, binaries, [etcd3, etcd3]))
        except AssertionError as error:
            sys.exit(f"{programs.tails()}\nPatroni: FAILED: {error}")
        print(f"Patroni{' with a certificate and a login' if pki else ''}: the second server took over with all rows")


if __name__ == "__main__":
    main()
